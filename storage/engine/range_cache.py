"""Keeps the rows of a few small ranges that are scanned again and again, such as the waiters of a lock.

Each hand-over of a lock sorts its waiters six times on three members, and RocksDB takes longer to supply a row than the
sort needs for it. A range of `k` rows is loaded at its second scan for briefs or keys, and every write then updates it.
So it always equals the store, and dropping it only costs time. Pure.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Final

from storage.engine.base import Batch
from storage.engine.references import Lookup, briefly

RANGES_MAX = 8
RANGE_BYTES = 1 << 20
"""The memory of one range: at most about 5,000 rows."""
IDLE_ROWS = 20_000
"""A range is dropped after this many written rows without a scan, because each write must be compared with it."""
_ROW_BYTES: Final = 160
_BOUND_BYTES_MAX: Final = 4096

Bounds = tuple[bytes, bytes]


class CachedRange:
    """The rows as they are stored."""

    def __init__(self, start: bytes, end: bytes) -> None:
        self.start, self.end = start, end
        self.keys: list[bytes] = []
        self.values: list[bytes] = []
        self.size = self.idle = 0

    def set(self, key: bytes, value: bytes | None) -> None:
        at = bisect_left(self.keys, key)
        if at < len(self.keys) and self.keys[at] == key:
            self.size -= _ROW_BYTES + len(self.keys.pop(at)) + len(self.values.pop(at))
        if value is not None:
            self.keys.insert(at, key)
            self.values.insert(at, value)
            self.size += _ROW_BYTES + len(key) + len(value)


class RangeCache:
    def __init__(self) -> None:
        self._ranges: dict[Bounds, CachedRange] = {}  # least recently used first
        self._seen: dict[Bounds, bool] = {}  # the last ranges that were not cached, and whether each might fit

    def get(
        self, start: bytes, end: bytes, scan: Callable[[bytes, bytes], Iterator[tuple[bytes, bytes]]]
    ) -> CachedRange | None:
        """The range, if it is cached or should be now. It changes with the next write. `scan` supplies stored rows."""
        bounds = (start, end)
        found = self._ranges.pop(bounds, None)
        if found is None:
            fits = self._seen.pop(bounds, None)
            found = _loaded(start, end, scan(start, end)) if fits else None
            if found is None:
                self._remember(bounds, fits is None)
                return None
        found.idle = 0
        self._ranges[bounds] = found
        if len(self._ranges) > RANGES_MAX:
            del self._ranges[next(iter(self._ranges))]
        return found

    def _remember(self, bounds: Bounds, might_fit: bool) -> None:
        if len(bounds[0]) + len(bounds[1]) <= _BOUND_BYTES_MAX:
            self._seen[bounds] = might_fit
            if len(self._seen) > RANGES_MAX:
                del self._seen[next(iter(self._seen))]

    def written(self, batch: Batch) -> None:
        """Account for a batch that was written."""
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


def _loaded(start: bytes, end: bytes, rows: Iterator[tuple[bytes, bytes]]) -> CachedRange | None:
    found = CachedRange(start, end)
    for key, value in rows:
        found.keys.append(key)
        found.values.append(value)
        found.size += _ROW_BYTES + len(key) + len(value)
        if found.size > RANGE_BYTES:
            return None
    return found


class CachedRows:
    """storage.engine.base.Rows of a cached range as it is now, with briefs for references."""

    def __init__(self, cached: CachedRange, targets: Lookup | None) -> None:
        self._keys, self._values, self._targets = cached.keys.copy(), cached.values.copy(), targets
        self._at = 0

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self

    def seek(self, key: bytes) -> None:
        self._at = bisect_left(self._keys, key)

    def __next__(self) -> tuple[bytes, bytes]:
        at, targets = self._at, self._targets
        if at == len(self._keys):
            raise StopIteration
        self._at = at + 1
        key, value = self._keys[at], self._values[at]
        return key, value if targets is None else briefly(key, value, targets)
