"""The newest changes, kept in memory, so that a watcher that is slightly behind needs no history from apply.

    a block = the changes that were delivered together, up to and including some revision

The ring holds all changes after `floor`, in whole revisions and without a gap. When it exceeds its bound in bytes it
drops the oldest blocks. Pure.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

from cluster.watch.broadcast import ParsedChange
from storage.mvcc.history import ROW_BYTES
from storage.mvcc.range_tombstones import RangeTombstone


class Ring:
    """A buffer of the newest changes, in blocks. `bytes_max` bounds their size, not counting Python's objects."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._blocks: list[Sequence[ParsedChange]] = []
        self._ends: list[int] = []  # the last revision that each block covers
        self._sizes: list[int] = []
        self._tombstones: list[RangeTombstone] = []
        self._bytes = 0
        self.floor = 0
        self.added = 0
        """The total size of all changes that were ever added, in bytes, with an overhead of ROW_BYTES for each.

        Its growth tells how much was written while a watcher was catching up.
        """

    def restart(self, floor: int) -> None:
        """Drop everything: the changes up to `floor` are unknown."""
        self._blocks.clear()
        self._ends.clear()
        self._sizes.clear()
        self._tombstones.clear()
        self._bytes = 0
        self.floor = floor

    def add(self, block: Sequence[ParsedChange], revision: int, tombstones: Sequence[RangeTombstone] = ()) -> None:
        """Add all changes and range tombstones (mass deletions) after the last block up to `revision`."""
        # Tombstones whose blocks were dropped are removed only here, when new ones arrive.
        if tombstones:
            self._tombstones = [*[kept for kept in self._tombstones if kept.main > self.floor], *tombstones]
        size = sum(len(change.event) + len(change.prev) for change in block)
        self._blocks.append(block)
        self._ends.append(revision)
        self._sizes.append(size)
        self._bytes += size
        self.added += self._weight(-1)
        dropped = 0
        # Drop many blocks at once, because each deletion moves all remaining ones.
        while self._bytes > self._bytes_max or 0 < dropped < len(self._blocks) // 128:
            self._bytes -= self._sizes[dropped]
            dropped += 1
        if dropped:
            self.floor = self._ends[dropped - 1]
            del self._blocks[:dropped], self._ends[:dropped], self._sizes[:dropped]

    def since(self, revision: int, bytes_max: int) -> tuple[list[ParsedChange], int]:
        """The changes from `revision` on, and the last revision that they cover.

        Returns the rest of a block, and further ones while they fit into `bytes_max`, with ROW_BYTES for each change.
        `revision` must be above the floor and not newer than the newest block.
        """
        assert self.floor < revision <= self._ends[-1], (self.floor, revision)
        at = bisect_left(self._ends, revision)
        changes = [change for change in self._blocks[at] if change.revision >= revision]
        size = self._weight(at)
        while at + 1 < len(self._ends) and size + self._weight(at + 1) <= bytes_max:
            at += 1
            changes += self._blocks[at]
            size += self._weight(at)
        return changes, self._ends[at]

    def _weight(self, at: int) -> int:
        return self._sizes[at] + ROW_BYTES * len(self._blocks[at])

    def tombstones(self, first: int, last: int) -> list[RangeTombstone]:
        """The range tombstones (mass deletions) of the revisions from `first` to `last`. `first` must be above
        `floor`."""
        return [tombstone for tombstone in self._tombstones if first <= tombstone.main <= last]
