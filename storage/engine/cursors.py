"""Iterators over the rows of a store. They are compiled (native/compile.py), since each row costs several calls.

A cursor that hits a damaged block only looks exhausted, so every iteration ends with `check`. rocksdict's value
iterator is slightly faster, but it cannot report a disk error and would end a scan silently.

An iterator advances only when the next row is requested, because very many tombstones can follow the last row that is
needed. `targets` looks up the target of a reference (storage.engine.references), as of the cursor's creation. Without
it, values are returned as they are stored. `handle` is only kept alive (storage/engine/rocks_handles.py). Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NoReturn

from storage.engine.references import SIZE, Lookup, resolved
from storage.engine.rocks_errors import translated


def closed() -> NoReturn:
    raise OSError("the store is closed")


class Cursor:
    """The only owner of a rocksdict.RdictIter. Do not copy an attribute into a variable, which a traceback could keep
    beyond `release`.

    `options` are the ReadOptions that the iterator was created with. It has a raw pointer into them, and rocksdict
    (0.3.29) does not keep them alive: the iterator would read its bound from freed memory and end early.
    """

    def __init__(self, raw: Any, options: object) -> None:
        self.raw = raw
        self.key: Callable[[], bytes | None] = raw.key
        self.value: Callable[[], bytes | None] = raw.value
        self.step: Callable[[], None] = raw.next
        self._options = options

    def check(self) -> None:
        """Raises OSError if an error has ended the cursor."""
        try:
            self.raw.status()
        except Exception as error:
            raise translated(error) from error

    def release(self) -> None:
        """Destroy the iterator. `key`, `value` and `step` raise OSError from now on."""
        self.raw = None
        self.key = closed
        self.value = closed
        self.step = closed


class Pairs:
    """The rows from the cursor's position on."""

    def __init__(self, cursor: Cursor, handle: object, targets: Lookup | None) -> None:
        self._cursor, self._handle, self._targets = cursor, handle, targets
        self._consumed = False  # whether the row at the cursor was returned already

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self

    def __next__(self) -> tuple[bytes, bytes]:
        cursor = self._cursor
        if self._consumed:
            cursor.step()
        self._consumed = True
        value = cursor.value()
        if value is None:
            self._consumed = False
            cursor.check()
            raise StopIteration
        key = cursor.key()
        assert key is not None
        return key, value if self._targets is None else resolved(key, value, self._targets)


class Keys:
    """The keys from the cursor's position on."""

    def __init__(self, cursor: Cursor, handle: object) -> None:
        self._cursor, self._handle = cursor, handle
        self._consumed = False  # whether the row at the cursor was returned already

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        cursor = self._cursor
        if self._consumed:
            cursor.step()
        self._consumed = True
        key = cursor.key()
        if key is None:
            self._consumed = False
            cursor.check()
            raise StopIteration
        return key


class RowValues:
    """storage.engine.base.Values of the rows from the cursor's position on."""

    def __init__(self, cursor: Cursor, handle: object, targets: Lookup | None) -> None:
        self._cursor, self._handle, self._targets = cursor, handle, targets
        self._consumed = False

    def next_batch(self, count_max: int, bytes_max: int) -> list[bytes]:
        cursor = self._cursor
        found: list[bytes] = []
        size = 0
        while len(found) < count_max and size < bytes_max:
            if self._consumed:
                cursor.step()
            self._consumed = True
            value = cursor.value()
            if value is None:
                self._consumed = False
                cursor.check()
                break
            if len(value) == SIZE and self._targets is not None:
                value = resolved(cursor.key(), value, self._targets)
            found.append(value)
            size += len(value)
        return found
