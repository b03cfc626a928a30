"""Iterators over the rows of a store. They are compiled (native/compile.py), since each row costs several calls.

A cursor that hits a damaged block or many deletion markers only looks exhausted, so every iteration ends with `resume`.
rocksdict's value iterator is slightly faster, but it cannot report a disk error and would end a scan silently.

RocksDB keeps a *deletion marker* for each deleted row until it compacts that row's files. A cursor can be set to *stop*
after many markers in a row, so that its handle can find a faster way past them.

An iterator advances only when the next row is requested, because very many markers can follow the last row that is
needed. A row can hold a *reference* to a large value in another row (storage.engine.references). `targets` looks that
value up, as of the cursor's creation. Without it, values are returned as they are stored. With `brief`, a reference
yields only its KeyValue's metadata. `handle` owns the cursor (storage/engine/rocks_handles.py). Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NoReturn, Protocol

from storage import key_values
from storage.engine.references import Lookup, briefly, is_reference, resolved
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

    def has_stopped(self) -> bool:
        """Whether the cursor has no row because it met too many deletion markers.
        Raises OSError if an error ended the iteration."""
        try:
            self.raw.status()
        except Exception as error:
            if "Too many internal keys skipped" in str(error):
                return True
            raise translated(error) from error
        return False

    def check(self) -> None:
        """Raise OSError if an error ended the iteration. Call it only for a cursor that cannot have stopped at deletion
        markers."""
        stopped = self.has_stopped()
        assert not stopped

    def release(self) -> None:
        """Destroy the iterator. `key`, `value` and `step` raise OSError from now on."""
        self.raw = None
        self.key = closed
        self.value = closed
        self.step = closed


class Handle(Protocol):
    def seek(self, key: bytes) -> None: ...

    def resume(self, last: bytes | None) -> bool:
        """Move a cursor that has no row past the deletion markers that stopped it, and return whether it is at a row
        now. `last` is the last key that the cursor had since its seek. Raises OSError if an error ended the iteration.
        """
        ...


class Pairs:
    """Iterates over the (key, value) pairs from the cursor's position on. Implements storage.engine.base.Rows."""

    def __init__(self, cursor: Cursor, handle: Handle, targets: Lookup | None, brief: bool = False) -> None:
        self._cursor = cursor
        self._handle = handle
        self._targets = targets
        self._brief = brief
        self._last: bytes | None = None  # the key at the cursor, if it was returned already

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self

    def seek(self, key: bytes) -> None:
        self._handle.seek(key)
        self._last = None

    def __next__(self) -> tuple[bytes, bytes]:
        cursor = self._cursor
        last = self._last
        if last is not None:
            cursor.step()
        key = cursor.key()
        if key is None:
            self._last = None
            if not self._handle.resume(last):
                raise StopIteration
            key = cursor.key()
        value = cursor.value()
        targets = self._targets
        assert key is not None
        assert value is not None
        self._last = key
        if targets is None or not is_reference(value):
            return key, value
        return key, briefly(key, value, targets) if self._brief else resolved(key, value, targets)


class Keys:
    """Iterates over the keys from the cursor's position on."""

    def __init__(self, cursor: Cursor, handle: Handle) -> None:
        self._cursor = cursor
        self._handle = handle
        self._last: bytes | None = None

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        cursor = self._cursor
        last = self._last
        if last is not None:
            cursor.step()
        key = cursor.key()
        if key is None:
            self._last = None
            if not self._handle.resume(last):
                raise StopIteration
            key = cursor.key()
            assert key is not None
        self._last = key
        return key


class RowProbe:
    """A cursor that reports a stop at deletion markers to its caller instead of resuming. It starts at the position of
    `cursor`. Implements storage.engine.base.Probe."""

    def __init__(self, cursor: Cursor, handle: Handle) -> None:
        self._cursor = cursor
        self._handle = handle
        self._was_returned = False  # whether next_row has returned the row at the cursor
        self.has_stopped = False

    def seek(self, key: bytes) -> None:
        self._handle.seek(key)
        self._was_returned = False
        self.has_stopped = False

    def next_row(self) -> tuple[bytes, bytes] | None:
        cursor = self._cursor
        if self._was_returned:
            cursor.step()
        key = cursor.key()
        self._was_returned = key is not None
        if key is None:
            self.has_stopped = cursor.has_stopped()
            return None
        value = cursor.value()
        assert value is not None
        return key, value


class RowValues:
    """Returns the values from the cursor's position on, in batches. Implements storage.engine.base.Values.

    Fetching the keys too would take a third longer. But resuming after a stop at deletion markers needs the last key.
    So pass a cursor that can stop only for `k` rows (each key's latest KeyValue), whose values contain their keys.
    """

    def __init__(self, cursor: Cursor, handle: Handle, targets: Lookup | None) -> None:
        self._cursor = cursor
        self._handle = handle
        self._targets = targets
        self._last: bytes | None = None  # the value at the cursor, if it was returned already

    def next_batch(self, count_max: int, bytes_max: int) -> list[bytes]:
        cursor = self._cursor
        values: list[bytes] = []
        size = 0
        while len(values) < count_max and size < bytes_max:
            last = self._last
            if last is not None:
                cursor.step()
            value = cursor.value()
            if value is None:
                self._last = None
                if not cursor.has_stopped():
                    break
                if not self._handle.resume(None if last is None else b"k" + key_values.key_of(last)):
                    break
                value = cursor.value()
                assert value is not None
            if self._targets is not None and is_reference(value):
                value = resolved(cursor.key(), value, self._targets)
            self._last = value
            values.append(value)
            size += len(value)
        return values
