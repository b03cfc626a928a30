"""Where each entry of the log is on disk, and its term: the WAL's index of its files.

    prev   extents: [ segment 7: 96 120 152 ... ][ segment 8: 512 544 ... ][ segment 9: 512 ... ]   last
    (40,2) runs:    41 term 2 ............ 78 term 3 ................... 130 term 5 ...

An extent holds the offsets of one segment's current entries, four bytes each. So the index of a log of millions of
entries takes a few megabytes, and releasing a segment drops one object. Extents ascend both in index and in segment,
because a *cut* (a truncation of the log) drops everything above it, and the replacement is always written later. A
*run* is the consecutive entries of one term. A segment's *sequence* is its number. Pure.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right


class Extent:
    """Entries with consecutive indexes from `first` in one segment: their offsets, and where the last one ends."""

    __slots__ = ("end", "first", "offsets", "sequence")

    def __init__(self, first: int, sequence: int) -> None:
        self.first = first
        self.sequence = sequence
        self.end = 0
        self.offsets: array[int] = array("I")

    @property
    def last(self) -> int:
        return self.first + len(self.offsets) - 1


class Positions:
    """The in-memory index of the WAL: the segment, offset and term of each retained entry.

    Args:
      prev: (index, term) of the entry before the first one, (0, 0) for a log from its beginning.
    """

    def __init__(self, prev: tuple[int, int]) -> None:
        self.prev = prev
        self.last_index = prev[0]
        self.extents: list[Extent] = []
        self._run_first: list[int] = []
        self._run_term: list[int] = []

    @property
    def terms(self) -> list[tuple[int, int]]:
        return list(zip(self._run_first, self._run_term, strict=True))

    def term(self, index: int) -> int:
        """The term of entry `index`, which must be `prev` or a retained entry."""
        if self._run_first and index >= self._run_first[-1]:
            return self._run_term[-1]
        run = bisect_right(self._run_first, index) - 1
        return self._run_term[run] if run >= 0 else self.prev[1]

    def cut(self, index: int, term: int) -> None:
        """Drop the entries above `index`. `term` is the term of entry `index`.

        If that entry is older than all retained ones, the log becomes empty and begins after it.
        """
        while self.extents and self.extents[-1].first > index:
            self.extents.pop()
        if self.extents and self.extents[-1].last > index:
            extent = self.extents[-1]
            keep = index + 1 - extent.first
            extent.end = extent.offsets[keep]  # the entry ends there or earlier
            del extent.offsets[keep:]
        while self._run_first and self._run_first[-1] > index:
            self._run_first.pop()
            self._run_term.pop()
        self.last_index = index
        if index < self.prev[0]:
            self.prev = (index, term)

    def add(self, index: int, term: int, sequence: int, offset: int, end: int) -> None:
        extent = self._extent(index, sequence)
        extent.offsets.append(offset)
        extent.end = end
        self._grown(index, index, term)

    def add_many(self, first: int, term: int, sequence: int, offsets: array[int], end: int) -> None:
        """Add consecutive entries of one term, from index `first` on, which are at `offsets` in the segment `sequence`.

        `end` is an offset at or after the end of the last entry.
        """
        extent = self._extent(first, sequence)
        extent.offsets.extend(offsets)
        extent.end = end
        self._grown(first, first + len(offsets) - 1, term)

    def _extent(self, index: int, sequence: int) -> Extent:
        assert index == self.last_index + 1, (index, self.last_index)
        if not self.extents or self.extents[-1].sequence != sequence:
            self.extents.append(Extent(index, sequence))
        return self.extents[-1]

    def _grown(self, first: int, last: int, term: int) -> None:
        """Update the last index and the runs of terms, after entries `first` to `last` of `term` were appended."""
        if not self._run_term or self._run_term[-1] != term:
            self._run_first.append(first)
            self._run_term.append(term)
        self.last_index = last

    def find(self, index: int) -> Extent:
        return self.extents[bisect_right(self.extents, index, key=lambda extent: extent.first) - 1]

    def needed_from(self, index: int) -> int | None:
        """The sequence number of the oldest segment that holds an entry above `index`; None if there is none."""
        return next((extent.sequence for extent in self.extents if extent.last > index), None)

    def last_before(self, sequence: int) -> int:
        """The index of the newest entry in the segments before `sequence`; 0 if they hold none."""
        return next((extent.last for extent in reversed(self.extents) if extent.sequence < sequence), 0)

    def forget_before(self, sequence: int) -> None:
        """Drop the segments before `sequence`, and their entries."""
        keep = 0
        while keep < len(self.extents) and self.extents[keep].sequence < sequence:
            keep += 1
        if not keep:
            return
        first = self.extents[keep].first if keep < len(self.extents) else self.last_index + 1
        self.prev = (first - 1, self.term(first - 1))
        del self.extents[:keep]
        # Drop the runs of terms before the first remaining entry, and let the run that contains it begin there.
        run = bisect_right(self._run_first, first) - 1
        del self._run_first[:run]
        del self._run_term[:run]
        if first > self.last_index:
            self._run_first = []
            self._run_term = []
        else:
            self._run_first[0] = first
