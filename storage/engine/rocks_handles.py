"""Tracks the iterators and snapshots of an open store, so that closing it can destroy them.

Each of them keeps RocksDB running after rocksdict's `close`: it holds its lock and continues to compact. When the last
one is destroyed, RocksDB deletes every data file in its directory that it does not know. If another store has been
moved there meanwhile, these are the files of that store.

So a rocksdict iterator or snapshot is referenced only by a handle. A reader keeps its handle alive, and `Handles` knows
all that are alive. A reader whose handle was released gets an OSError.

A forward scan *stops* after MARKERS_MAX deletion markers in a row. Its handle then finds the next row with other
iterators, which avoid the *gaps*: the ranges that are known to have no rows (storage/engine/gaps.py). These iterators
must see the same state as the scan, and rocksdict cannot open an iterator on a snapshot. So before a write, each open
scan gets a *twin*, a second iterator that never stops. From then on, only the twin finds the next row after a stop.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from weakref import WeakSet

from rocksdict import Rdict, ReadOptions, Snapshot

from storage.engine.cursors import Cursor, closed
from storage.engine.gaps import Gaps
from storage.engine.rocks_errors import translated

MARKERS_MAX = 32
"""The number of consecutive deletion markers after which a scan stops. A stop costs as much as about 64 markers.
RocksDB also counts up to 9 old versions of a row as markers."""
FREE_SECONDS = 0.0001
"""The time that a scan may spend on skipping deletion markers before the rest counts as wasted. The scan of a queue,
which only joins known gaps, takes less."""


class CursorHandle:
    """Owns a cursor, and resumes it after a stop at deletion markers. Handles refers weakly to this wrapper, because a
    compiled class such as Cursor cannot have weak references."""

    __slots__ = ("__weakref__", "_free", "_handles", "_position", "cursor", "end", "may_stop", "twin")

    def __init__(self, handles: Handles, cursor: Cursor, end: bytes, may_stop: bool) -> None:
        self._handles = handles
        self.cursor = cursor
        self.end = end
        self.may_stop = may_stop
        self.twin: Cursor | None = None
        self._position = b""  # the key of the last seek
        self._free = FREE_SECONDS

    def seek(self, key: bytes) -> None:
        if self.cursor.raw is None:
            closed()
        # The gaps describe the latest state. A scan with a twin began before a write, and sees an older one.
        self._position = self._handles.gaps.skip(key) if self.may_stop and self.twin is None else key
        self.cursor.raw.seek(self._position)

    def resume(self, last: bytes | None) -> bool:
        """Move a cursor that has stopped at deletion markers to the next row. The range that it skips is recorded as
        empty, and the time that this took as wasted. Returns False if the scan has no more rows. `last` is the last key
        that the cursor had since its seek."""
        if not self.cursor.has_stopped():
            return False
        start = self._position if last is None else last + b"\0"
        began = time.thread_time()
        next_key = self._handles.first_key(start, self.end) if self.twin is None else _first_key(self.twin, start)
        self._position = self.end if next_key is None else next_key
        self.cursor.raw.seek(self._position)
        self.cursor.check()
        seconds = time.thread_time() - began
        if self.twin is None:
            self._handles.gaps.add(start, self._position, seconds)
        if seconds > self._free:
            self._handles.on_waste(start, self._position, self.end, seconds - self._free)
        self._free = max(0.0, self._free - seconds)
        return next_key is not None

    def backwards(self, first: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The rows from the cursor's position down to `first`, which must be the key of a row. A cursor has no lower
        bound, so one more step would cross all deletion markers before that row."""
        cursor = self.cursor
        while (key := cursor.key()) is not None:
            yield key, cursor.value() or b""
            if key <= first:
                return
            if cursor.raw is not None:
                cursor.raw.prev()
        cursor.check()

    def release(self) -> None:
        self.cursor.release()
        if self.twin is not None:
            self.twin.release()


def _first_key(cursor: Cursor, start: bytes) -> bytes | None:
    cursor.raw.seek(start)
    cursor.check()
    return cursor.key()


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
        self._needs_twins = False
        self.gaps = Gaps()
        self.on_waste: Callable[[bytes, bytes, bytes, float], None] = lambda start, end, bound, seconds: None
        """Called with a range and the seconds that its deletion markers have cost a scan. `bound` is the end of the
        scan's range."""

    @property
    def idle(self) -> bool:
        return not self._alive

    def attach(self, db: Rdict) -> None:
        """Switch to `db`, the new handle of the reopened store."""
        assert self.idle
        self._db = db

    def cursor(
        self, start: bytes | None, end: bytes, options: ReadOptions | None = None, *, may_stop: bool = False
    ) -> CursorHandle:
        """A cursor over the rows below `end`. It is at the first row from `start` on, or at the last row for None. With
        `may_stop`, it stops after MARKERS_MAX deletion markers in a row, and the reader must then call the handle's
        `resume`."""
        options = options or ReadOptions()
        if may_stop:
            options.set_max_skippable_internal_keys(MARKERS_MAX)
            self._needs_twins = True
        handle = CursorHandle(self, self._opened(end, options), end, may_stop)
        self._alive.add(handle)
        if start is None:
            handle.cursor.raw.seek_to_last()
        else:
            handle.seek(start)
        return handle

    def probe(self, start: bytes, end: bytes) -> CursorHandle:
        """A cursor that stops after MARKERS_MAX deletion markers and is never resumed. It therefore needs no twin, and
        does not use the known gaps."""
        options = ReadOptions()
        options.set_max_skippable_internal_keys(MARKERS_MAX)
        return self.cursor(start, end, options)

    def _opened(self, end: bytes, options: ReadOptions) -> Cursor:
        """Open a cursor whose upper bound is `end`, which keeps it from scanning markers beyond that. rocksdict's lower
        bound sets the upper one too, so it is not used."""
        options.set_iterate_upper_bound(end)
        return Cursor(self._db.iter(options), options)

    def first_key(self, start: bytes, end: bytes) -> bytes | None:
        """The first key in [start, end) in the store's current state, or None. The gaps, which are known to have no
        rows, are skipped."""
        while (start := self.gaps.skip(start)) < end:
            stop = self.gaps.next_start(start, end)
            handle = self.cursor(start, stop)
            handle.cursor.check()
            if (key := handle.cursor.key()) is not None:
                return key
            start = stop
        return None

    def before_write(self) -> None:
        """Give each open scan that may stop its twin, while a new iterator still sees the same state as the scan."""
        if self._needs_twins:
            for handle in self._alive:
                if isinstance(handle, CursorHandle) and handle.may_stop and handle.twin is None:
                    handle.twin = self._opened(handle.end, ReadOptions())
            self._needs_twins = False

    def snapshot(self) -> SnapshotHandle:
        handle = SnapshotHandle(self._db.snapshot())
        self._alive.add(handle)
        return handle

    def release(self) -> None:
        for handle in self._alive:
            handle.release()
