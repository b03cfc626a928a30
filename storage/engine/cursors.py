"""Iterators over the rows of a store. They are compiled (native/compile.py), since each row costs several calls.

`bound` is the ReadOptions that a rocksdict cursor was created with. It must live as long as the cursor, which has a raw
pointer into it, and rocksdict (0.3.29) does not keep it alive: the cursor would read its bound from freed memory and
end early. A cursor that hits a damaged block only looks exhausted, so every iteration ends with `check`.
rocksdict's value iterator is slightly faster, but it cannot report a disk error and would end a scan silently.

An iterator advances only when the next row is requested, because very many tombstones can follow the last row that is
needed. `targets` looks up the target of a reference (storage.engine.references), as of the cursor's creation. Without
it, values are returned as they are stored. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from storage.engine.references import SIZE, Lookup, resolved
from storage.engine.rocks_errors import translated


class Cursor(Protocol):
    """A position in the store (rocksdict.RdictIter)."""

    def key(self) -> bytes | None: ...
    def value(self) -> bytes | None: ...
    def next(self) -> None: ...
    def status(self) -> None: ...


def check(cursor: Cursor) -> None:
    """Raises OSError if an error has ended the cursor."""
    try:
        cursor.status()
    except Exception as error:
        raise translated(error) from error


class Pairs:
    """The rows from the cursor's position on."""

    def __init__(self, cursor: Cursor, bound: object, targets: Lookup | None) -> None:
        self._cursor, self._bound, self._targets = cursor, bound, targets
        self._key, self._value, self._step = cursor.key, cursor.value, cursor.next
        self._consumed = False  # whether the row at the cursor was returned already

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self

    def __next__(self) -> tuple[bytes, bytes]:
        if self._consumed:
            self._step()
        self._consumed = True
        value = self._value()
        if value is None:
            self._consumed = False
            check(self._cursor)
            raise StopIteration
        key = self._key()
        assert key is not None
        return key, value if self._targets is None else resolved(key, value, self._targets)


class Keys:
    """The keys from the cursor's position on."""

    def __init__(self, cursor: Cursor, bound: object) -> None:
        self._cursor, self._bound = cursor, bound
        self._key, self._step = cursor.key, cursor.next
        self._consumed = False  # whether the row at the cursor was returned already

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        if self._consumed:
            self._step()
        self._consumed = True
        key = self._key()
        if key is None:
            self._consumed = False
            check(self._cursor)
            raise StopIteration
        return key


class RowValues:
    """storage.engine.base.Values of the rows from the cursor's position on."""

    def __init__(self, cursor: Cursor, bound: object, targets: Lookup | None) -> None:
        self._cursor, self._bound, self._targets = cursor, bound, targets
        self._value, self._step = cursor.value, cursor.next
        self._consumed = False

    def next_batch(self, count_max: int, bytes_max: int) -> list[bytes]:
        value_here, step = self._value, self._step
        found: list[bytes] = []
        size = 0
        while len(found) < count_max and size < bytes_max:
            if self._consumed:
                step()
            self._consumed = True
            value = value_here()
            if value is None:
                self._consumed = False
                check(self._cursor)
                break
            if len(value) == SIZE and self._targets is not None:
                value = resolved(self._cursor.key(), value, self._targets)
            found.append(value)
            size += len(value)
        return found
