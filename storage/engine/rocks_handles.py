"""Tracks the iterators and snapshots of an open store, so that closing it can destroy them.

Each of them keeps RocksDB running after rocksdict's `close`: it holds its lock and continues to compact. When the last
one is destroyed, RocksDB deletes every data file in its directory that it does not know. If another store has been
moved there meanwhile, these are the files of that store.

So a rocksdict iterator or snapshot is referenced only by a handle. A reader keeps its handle alive, and `Handles` knows
all that are alive. A reader whose handle was released gets an OSError.
"""

from __future__ import annotations

from collections.abc import Iterator
from weakref import WeakSet

from rocksdict import Rdict, ReadOptions, Snapshot

from storage.engine.cursors import Cursor, closed
from storage.engine.rocks_errors import translated


class CursorHandle:
    """A compiled class such as Cursor cannot have weak references."""

    __slots__ = ("__weakref__", "cursor")

    def __init__(self, cursor: Cursor) -> None:
        self.cursor = cursor

    def get(self, key: bytes) -> bytes | None:
        """Look up a row as of the cursor's creation."""
        cursor = self.cursor
        if cursor.raw is None:
            closed()
        cursor.raw.seek(key)
        cursor.check()
        return cursor.value() if cursor.key() == key else None

    def backwards(self, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The rows from the cursor's position down to `start`."""
        cursor = self.cursor
        while (key := cursor.key()) is not None and key >= start:
            yield key, cursor.value() or b""
            if cursor.raw is not None:
                cursor.raw.prev()
        cursor.check()

    def release(self) -> None:
        self.cursor.release()


class SnapshotHandle:
    __slots__ = ("__weakref__", "_raw")

    def __init__(self, raw: Snapshot) -> None:
        self._raw: Snapshot | None = raw

    def get(self, key: bytes) -> bytes | None:
        if self._raw is None:
            closed()
        try:
            value: bytes = self._raw[key]
        except Exception as error:
            if str(error) == "key not found":
                return None
            raise translated(error) from error
        return value

    def release(self) -> None:
        self._raw = None


class Handles:
    """Creates all iterators and snapshots of a store. Each sees the store as it is at its creation."""

    def __init__(self, db: Rdict) -> None:
        self._db = db
        self._alive: WeakSet[CursorHandle | SnapshotHandle] = WeakSet()

    def cursor(self, start: bytes | None, end: bytes, options: ReadOptions | None = None) -> CursorHandle:
        """A cursor over the rows below `end`. It is at the first row from `start` on, or at the last row for None.

        The bound keeps it from scanning tombstones beyond its end. rocksdict's lower bound sets the upper one, too, so
        it is not used.
        """
        options = options or ReadOptions()
        options.set_iterate_upper_bound(end)
        handle = CursorHandle(Cursor(self._db.iter(options), options))
        self._alive.add(handle)
        if start is None:
            handle.cursor.raw.seek_to_last()
        else:
            handle.cursor.raw.seek(start)
        return handle

    def snapshot(self) -> SnapshotHandle:
        handle = SnapshotHandle(self._db.snapshot())
        self._alive.add(handle)
        return handle

    def release(self) -> None:
        for handle in self._alive:
            handle.release()
