"""Decides how far a member compacts its Raft log.

A log keeps the entries that the member's own store does not have on disk yet, so no member needs a snapshot because it
crashed. It also keeps older entries for other members, because entries are cheaper to send than a snapshot: `catch_up`
entries for members that are away for a short time, and all that an active member still lacks. Each member sends the
others its store's durable index. Entries kept for others never make the log exceed its size limit. A member that lacks
more gets a snapshot. Pure.
"""

from __future__ import annotations

from collections.abc import Collection


class LogRetention:
    """Tracks the durable indexes of all stores, to find the entries that the log can release. `catch_up` entries before
    this member's durable index are kept for members that are down."""

    def __init__(self, own: int, catch_up: int) -> None:
        self._own = own
        self._catch_up = catch_up
        self._durable: dict[int, int] = {}

    def durable(self, member: int) -> int:
        """The last known durable index of the store of `member`."""
        return self._durable.get(member, 0)

    def record_durable_index(self, member: int, index: int) -> bool:
        """Record the durable index of the store of `member`. Returns whether it has advanced."""
        if index <= self.durable(member):
            return False
        self._durable[member] = index
        return True

    def rewind(self, applied: int) -> None:
        """Lower this member's durable index to at most `applied`, the applied index of a newly opened store.
        A store that replaces a damaged one can be older than it."""
        self._durable[self._own] = min(self.durable(self._own), applied)

    def up_to(self, *, active: Collection[int], excess: int, keep: bool = False) -> int:
        """The highest index that can be released.

        Args:
          active: the other members that were recently active.
          excess: the index up to which entries must be released to meet the size limit; 0 if it is met.
          keep: release only the excess, because this member's store may be replaced by an older one.
        """
        durable = self.durable(self._own)
        kept_for_others = 0 if keep else min([durable - self._catch_up, *map(self.durable, active)])
        return min(durable, max(kept_for_others, excess))
