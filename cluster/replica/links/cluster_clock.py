"""The cluster's clock, which gives log entries their times: the median of the members' wall clocks.

A clock is represented by its *offset*, its Unix time minus this machine's monotonic time, so a reading stays valid
until that clock is stepped. A peer reads its clock between a ping and its pong, which bounds its offset on both sides.
The reading of a peer that is down is kept, and still counts.

An even number of clocks has two in the middle. The one nearer to the cluster's earlier choice wins, so in a cluster of
two a clock that steps, or a member that restarts with a wrong one, is outvoted. The member with the lowest ID that
knows such a choice decides, so that all agree. Without one the later clock wins, because a time that is too late never
puts a change before a point that it followed.

Nothing but the times of revisions depends on this clock. All values are nanoseconds. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

AGREEMENT: Final = 20_000_000
"""The largest distance from the median, in nanoseconds, at which a member still uses its own clock."""


class _Reading(NamedTuple):
    low: int
    high: int
    chosen: int | None
    """The offset of the cluster's clock that the peer has chosen; None if it has chosen none."""


class ClusterClock:
    def __init__(self, member_id: int) -> None:
        self._id = member_id
        self._peers: set[int] = set()
        self._readings: dict[int, _Reading] = {}
        self.chosen: int | None = None
        """The last result of `offset`. None while this member has peers, and has never compared its clock with one."""

    def set_peers(self, peers: Iterable[int]) -> None:
        self._peers = set(peers)
        self._readings = {id: reading for id, reading in self._readings.items() if id in self._peers}

    def observe(self, peer: int, sent: int, received: int, wall: int, cluster: int) -> None:
        """Record a reading of a peer's clocks, from a ping that was sent and answered at this machine's monotonic times
        `sent` and `received`. `wall` is the peer's wall clock, and `cluster` is the cluster's time according to the
        peer, or 0 if it has none."""
        low, high = wall - received, wall - sent
        known = self._readings.get(peer)
        if known is not None and known.low <= high and low <= known.high:  # a slow pong must not widen the bounds
            low, high = max(low, known.low), min(high, known.high)
        self._readings[peer] = _Reading(low, high, (low + high) // 2 + cluster - wall if cluster else None)

    def offset(self, own: int) -> int:
        """Choose and return the offset of the cluster's clock. `own` is the offset of this member's wall clock."""
        if self._peers and not self._readings:
            return own
        # Each peer's clock is known only within bounds. Take the value nearest to this member's own clock.
        clocks = sorted([own, *(min(max(own, low), high) for low, high, _ in self._readings.values())])
        earlier = clocks[(len(clocks) - 1) // 2]
        later = clocks[len(clocks) // 2]
        # Of the two middle clocks, take the one nearer to the previous choice of the lowest member ID that has one.
        choices = {self._id: self.chosen} | {id: reading.chosen for id, reading in self._readings.items()}
        previous = next((choice for _, choice in sorted(choices.items()) if choice is not None), later)
        median = earlier if abs(earlier - previous) < abs(later - previous) else later
        self.chosen = own if abs(median - own) <= AGREEMENT else median
        return self.chosen
