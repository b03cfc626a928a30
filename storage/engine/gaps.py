"""Remembers ranges without rows in which RocksDB has many deletion markers, so that scans can seek past them.

RocksDB keeps a marker for each deleted row until a compaction reaches the last level, and a scan steps over each of
them. A queue leaves thousands a second before its first key. A *gap* is learned by the first scan that crosses them.

    rows    a . . . . . . . . b . . . .       a put inside a gap splits it
    gaps      [───────────────) [──────)      a scan that finds no row between two gaps joins them

A gap is always true of the latest state, so forgetting one only costs time. Pure.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right

from storage.engine.base import Batch

GAPS_MAX = 128
KEY_BYTES_MAX = 4096


class Gaps:
    """The known gaps: disjoint ranges [start, end) without rows, in order. The *weight* of a gap estimates the time
    that it saves."""

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []
        self._weights: list[float] = []

    def __len__(self) -> int:
        return len(self._starts)

    def skip(self, key: bytes) -> bytes:
        """The end of the gap that contains `key`, or `key` itself if it is in no gap."""
        at = bisect_right(self._starts, key)
        return self._ends[at - 1] if at and key < self._ends[at - 1] else key

    def next_start(self, key: bytes, end: bytes) -> bytes:
        """The start of the first gap after `key`, or `end` if that is smaller."""
        at = bisect_right(self._starts, key)
        return min(self._starts[at], end) if at < len(self._starts) else end

    def add(self, start: bytes, end: bytes, weight: float) -> None:
        """Record that [start, end) has no rows, and merge it with the gaps that it touches. `weight` is the time that
        crossing it took. A range with a very long bound is ignored."""
        if start >= end or max(len(start), len(end)) > KEY_BYTES_MAX:
            return
        low, high = bisect_left(self._ends, start), bisect_right(self._starts, end)  # the gaps that touch it
        if low < high:
            start, end = min(start, self._starts[low]), max(end, self._ends[high - 1])
        self._replace(low, high, [(start, end)], weight + sum(self._weights[low:high]))

    def written(self, batch: Batch) -> None:
        """Update the gaps after a batch was written: a deleted range adds a gap, and a put splits one."""
        for start, end in batch.ranges:
            self.add(start, end, 0.0)
        if not self._starts:
            return
        for key, value in batch.rows.items():
            if value is not None:
                at = bisect_right(self._starts, key) - 1
                if at >= 0 and key < self._ends[at]:
                    parts = [(self._starts[at], key), (key + b"\0", self._ends[at])]
                    # Keep the nonempty parts on either side of the key. A key that is too long for a bound drops the
                    # whole gap.
                    kept = [part for part in parts if part[0] < part[1] and len(key) < KEY_BYTES_MAX]
                    self._replace(at, at + 1, kept, self._weights[at] / 2)

    def _replace(self, low: int, high: int, gaps: list[tuple[bytes, bytes]], weight: float) -> None:
        """Replace the gaps at the indexes [low, high) by `gaps`, each with `weight`. If there are then too many, the
        one with the least weight is forgotten."""
        self._starts[low:high] = [gap[0] for gap in gaps]
        self._ends[low:high] = [gap[1] for gap in gaps]
        self._weights[low:high] = [weight] * len(gaps)
        if len(self._starts) > GAPS_MAX:
            at = self._weights.index(min(self._weights))
            del self._starts[at], self._ends[at], self._weights[at]
