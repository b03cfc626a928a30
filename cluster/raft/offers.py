"""Offers: with three voters, a follower commits by itself, one round trip before the leader could tell it to.

    leader     append ─────▶ own sync ──▶ OFFER(index) ─┐
    follower          └────▶ own sync ──────────────────┴──▶ commits what both have on disk

The leader and one follower are a majority, so the follower counts as the leader would:

- The leader offers only what is on its disk, and the follower takes only what is on its own.
- The offer, the follower and the entry have the same term. Only then is the entry the leader's, and may be committed by
  counting (paper, figure 8).
- There is no offer to a learner, or while a change of the membership is pending. A later change follows all offered
  entries in the log.

Nothing is stored. A crash forgets an offer, or a commit, whose entry is on two disks like any other committed entry.

**Reads.** An offer is *open* until the leader has committed its index. Meanwhile a follower may have acknowledged a
write that the leader's commit index lacks, but none beyond the highest offer. That index is a read's *bound*. The read
goes on when its bound is committed, or when each member with an open offer has responded to the read's *round* (the
heartbeats that confirm the leadership for it) with a REPORT of how far its log is on disk. The leader commits what they
report, so its commit index then covers theirs, and reads continue while both followers' disks stall. A follower's
commit index would not do as a report, because a crash lowers it.

If one follower is gone with an open offer, and the other's disk stalls, nobody can know whether the entry is committed,
and reads wait. Lease renewals do not: they preview the entries up to the bound (cluster/apply/leases/lookahead.py).

**Recipients.** An offer saves the round trip to the nearest follower. It can cost a read the further distance to its
recipient, so it goes only to members that are less than twice as far. There are no offers while a voter is being
probed or has a full window: reads would wait for it if the other one vanished. Nor are there any while both have a
backlog: the leader's link may be full, and each offer would take the place of entries. Releases before 0.7.0 respond to
a request for a report with a plain response, which ends all offers. After a new connection, a member gets none until it
reports again.

tests/raft/offers.pml is a model of these rules. Pure.
"""

from __future__ import annotations

from collections.abc import Mapping


class Offers:
    """The offers of one leader in one term."""

    def __init__(self) -> None:
        self.highest = 0
        self.near: list[int] = []
        """The followers that are close enough to the leader to gain from offers."""
        self._offered: dict[int, int] = {}
        self._reported: dict[int, int] = {}  # by member: the newest round reported on its present connection
        self._old_members: set[int] = set()

    def choose(self, distances: Mapping[int, float]) -> None:
        """Select the `near` followers: those less than twice as far as the nearest. `distances` has the round trips to
        the members that respond, and that make a majority with the leader."""
        limit = 2 * min(distances.values(), default=0.0)
        self.near = [member for member, distance in distances.items() if distance < limit]

    def recipients(self) -> list[int]:
        return [] if self._old_members else [member for member in self.near if member in self._reported]

    def has_reported(self, member: int) -> bool:
        return member in self._reported

    def on_report(self, member: int, round: int) -> None:
        self._old_members.discard(member)
        self._reported[member] = max(round, self._reported.get(member, 0))

    def on_old_member(self, member: int) -> None:
        """Stop the offers to all followers, because `member` runs a release before 0.7.0, which sends no REPORT. They
        resume when it sends one, or is removed."""
        self._old_members.add(member)
        self.on_reconnected(member)

    def on_reconnected(self, member: int) -> None:
        """Stop the offers to `member` until its next REPORT, because it may have restarted with a release that does not
        know offers."""
        self._reported.pop(member, None)

    def on_removed(self, member: int) -> None:
        self._old_members.discard(member)

    def record(self, member: int, index: int) -> None:
        self._offered[member] = index
        self.highest = index

    def offered_to(self, member: int) -> int:
        return self._offered.get(member, 0)

    def reported_round(self, committed: int, newest: int) -> int:
        """The newest round of reads, at most `newest`, to which every member with an open offer has responded with a
        REPORT. `committed` is the leader's commit index."""
        for member, index in self._offered.items():
            if index > committed:
                newest = min(newest, self._reported.get(member, 0))
        return newest
