"""Keeps the rows of a few small ranges that are scanned again and again, such as the waiters of a lock.

Each hand-over of a lock sorts its waiters six times on three members, and RocksDB takes longer to supply a row than the
sort needs for it. A range of `k` rows is loaded at its second scan for briefs or keys, and every write then updates it.
So it always equals the store, and dropping it only costs time.

A `k` row holds a key's latest KeyValue or, if that is large, a *reference* to it (storage.engine.references). A *brief*
is such a KeyValue's metadata without the value (storage.key_values).

A program with many locks scans each of them too rarely for that. But they usually share a *parent*, the prefix up to
the preceding slash, which has few rows at any time. That is then loaded, and serves every range within it. Pure.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Final

from storage.engine.base import Batch
from storage.engine.references import Lookup, briefly

RANGES_MAX = 8
RANGE_BYTES = 1 << 20
"""The memory limit of one cached range. It allows at most about 5,000 rows."""
PARENT_SCANS = 16
"""The number of scans within a parent range after which it is loaded."""
PARENT_BYTES = 128 << 10
"""The memory limit of a cached parent range. It is low, so that a failed attempt to load one is cheap."""
RETRY_SCANS = 10_000
"""The number of scans after which a range that was too large is tried again."""
IDLE_ROWS = 20_000
"""How many rows can be written to the store after the last scan of a cached range before that range is dropped. An
unused range is not free, because every written row is compared with its bounds."""
_ROW_BYTES: Final = 160
_BOUND_BYTES_MAX: Final = 4096

Bounds = tuple[bytes, bytes]
Scan = Callable[[bytes, bytes], Iterator[tuple[bytes, bytes]]]
"""A function that returns the stored rows of a range."""


class CachedRange:
    """The rows of one range in key order, as they are stored: references are not resolved."""

    def __init__(self, start: bytes, end: bytes) -> None:
        self.start, self.end = start, end
        self.keys: list[bytes] = []
        self.values: list[bytes] = []
        self.size = 0
        self.idle = 0

    def set(self, key: bytes, value: bytes | None) -> None:
        at = bisect_left(self.keys, key)
        if at < len(self.keys) and self.keys[at] == key:
            self.size -= _ROW_BYTES + len(self.keys.pop(at)) + len(self.values.pop(at))
        if value is not None:
            self.keys.insert(at, key)
            self.values.insert(at, value)
            self.size += _ROW_BYTES + len(key) + len(value)

    def part(self, start: bytes, end: bytes) -> CachedRange:
        """The rows of [start, end), which must lie within this range. The result must not be modified."""
        if start == self.start and end == self.end:
            return self
        part = CachedRange(start, end)
        first = bisect_left(self.keys, start)
        last = bisect_left(self.keys, end)
        part.keys, part.values = self.keys[first:last], self.values[first:last]
        return part


class RangeCache:
    def __init__(self) -> None:
        self._ranges: dict[Bounds, CachedRange] = {}  # least recently used first
        self._misses: dict[Bounds, int] = {}  # of recent ranges and parents; negative if one was too large

    def get(self, start: bytes, end: bytes, scan: Scan) -> CachedRange | None:
        """The rows of [start, end) from the cache, or None. Loads the range or its parent with `scan` once it has been
        missed often enough. The next write may change the result."""
        cached = self._containing(start, end)
        if cached is None and len(start) + len(end) <= _BOUND_BYTES_MAX:
            cached = self._missed((start, end), 2, RANGE_BYTES, scan)
            if cached is None and (parent := _parent(start, end)) is not None:
                cached = self._missed(parent, PARENT_SCANS, PARENT_BYTES, scan)
        if cached is None:
            return None
        cached.idle = 0
        self._ranges[cached.start, cached.end] = cached
        if len(self._ranges) > RANGES_MAX:
            del self._ranges[next(iter(self._ranges))]
        return cached.part(start, end)

    def _containing(self, start: bytes, end: bytes) -> CachedRange | None:
        """Remove and return the cached range that contains [start, end), so that the caller can add it again as the
        most recently used one."""
        for cached in self._ranges.values():
            if cached.start <= start and end <= cached.end:
                return self._ranges.pop((cached.start, cached.end))
        return None

    def _missed(self, bounds: Bounds, scans: int, bytes_max: int, scan: Scan) -> CachedRange | None:
        """Count a scan that the range `bounds` would have served. After `scans` of them, load the range and return it,
        if it fits."""
        misses = self._misses.pop(bounds, 0) + 1
        if misses >= scans:
            cached = _loaded(bounds[0], bounds[1], scan(bounds[0], bounds[1]), bytes_max)
            if cached is not None:
                return cached
            misses = -RETRY_SCANS
        self._misses[bounds] = misses
        if len(self._misses) > 2 * RANGES_MAX:
            del self._misses[next(iter(self._misses))]
        return None

    def written(self, batch: Batch) -> None:
        """Apply a written batch to the cached ranges, and drop those that have become too large or idle. A batch that
        deletes a range drops all of them."""
        if batch.ranges:
            self._ranges.clear()
        for bounds, cached in list(self._ranges.items()):
            start, end = cached.start, cached.end
            for key, value in batch.rows.items():
                if start <= key < end:
                    cached.set(key, value)
                    if cached.size > RANGE_BYTES:
                        break
            cached.idle += len(batch.rows)
            if cached.size > RANGE_BYTES or cached.idle > IDLE_ROWS:
                del self._ranges[bounds]


def _parent(start: bytes, end: bytes) -> Bounds | None:
    """The bounds of the parent prefix, such as locks/ for locks/a/. None if no such prefix contains the whole range."""
    at = start.rfind(b"/", 0, len(start) - 1)
    # "0" is the byte after "/", so it ends the range of the prefix.
    if at < 0 or end > start[:at] + b"0":
        return None
    return start[: at + 1], start[:at] + b"0"


def _loaded(start: bytes, end: bytes, rows: Iterator[tuple[bytes, bytes]], bytes_max: int) -> CachedRange | None:
    cached = CachedRange(start, end)
    for key, value in rows:
        cached.keys.append(key)
        cached.values.append(value)
        cached.size += _ROW_BYTES + len(key) + len(value)
        if cached.size > bytes_max:
            return None
    return cached


class CachedRows:
    """Iterates over a cached range as it was at the iterator's creation, with briefs in place of references. Implements
    storage.engine.base.Rows."""

    def __init__(self, cached: CachedRange, targets: Lookup | None) -> None:
        self._keys = cached.keys.copy()
        self._values = cached.values.copy()
        self._targets = targets
        self._at = 0

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self

    def seek(self, key: bytes) -> None:
        self._at = bisect_left(self._keys, key)

    def __next__(self) -> tuple[bytes, bytes]:
        at = self._at
        targets = self._targets
        if at == len(self._keys):
            raise StopIteration
        self._at = at + 1
        key, value = self._keys[at], self._values[at]
        return key, value if targets is None else briefly(key, value, targets)
