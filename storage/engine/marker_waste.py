"""Decides when a range is compacted because its deletion markers slow down scans.

RocksDB keeps a *marker* for each deleted row, and a scan steps over each of them. Seeking past known empty ranges
(storage/engine/gaps.py) does not help where live rows and markers alternate. Only a compaction removes markers, and its
cost depends on the files around them. So a range is compacted once scans have wasted a fixed share of that cost in it.
Ranges that no one reads are left to RocksDB's own compactions. Pure.
"""

from __future__ import annotations

from typing import Final, NamedTuple

RANGES_MAX: Final = 32
SECONDS_MIN = 0.01
BYTES_PER_SECOND: Final = 1 << 30
"""How many bytes are worth rewriting for each second that scans have wasted. The rewrite takes about ten seconds, but
runs in the background."""


class Range(NamedTuple):
    seconds: float
    start: bytes
    end: bytes

    @property
    def bytes_max(self) -> float:
        """The largest total size of files that is worth rewriting for this range."""
        return self.seconds * BYTES_PER_SECOND


class MarkerWaste:
    def __init__(self) -> None:
        self._ranges: dict[bytes, Range] = {}  # by the end of the scans, which the pages of a list share
        self._has_grown = False

    def add(self, start: bytes, end: bytes, bound: bytes, seconds: float) -> None:
        """Record that deletion markers in [start, end) have cost a scan `seconds`. `bound` is the end of the whole
        range that the scan reads. The waste of all scans with the same `bound`, such as the pages of one list, is added
        up."""
        known = self._ranges.get(bound, Range(0.0, start, end))
        self._ranges[bound] = Range(known.seconds + seconds, min(known.start, start), max(known.end, end))
        self._has_grown = True
        if len(self._ranges) > RANGES_MAX:
            del self._ranges[min(self._ranges, key=self._ranges.__getitem__)]

    def candidates(self) -> list[Range]:
        """The ranges that may be worth a compaction, with the most waste first. Empty if no waste was added since the
        last call."""
        if not self._has_grown:
            return []
        self._has_grown = False
        return sorted([waste for waste in self._ranges.values() if waste.seconds >= SECONDS_MIN], reverse=True)

    def forget(self, start: bytes, end: bytes) -> None:
        """Forget the ranges that overlap [start, end], which is being compacted."""
        self._ranges = {bound: waste for bound, waste in self._ranges.items() if waste.end < start or end < waste.start}
