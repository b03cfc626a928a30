"""May a member whose log is empty take part? Only if it never had another log.

Raft relies on every member to remember its votes and acknowledgements. A member that has lost its disk doesn't.
Example: members 1 and 2 of three hold a committed entry. Member 2 loses its disk and comes back, and member 1 is down.
With the vote of 2, member 3 becomes the leader without the entry. So each log has a random id, and a member with an
empty log introduces itself to its peers before it votes or acknowledges anything:

    empty member ── "my log is L" ──▶ peer   records L durably, unless it has recorded another id before
                 ◀── EMPTY        recorded, and the peer's log is empty, too
                 ◀── STARTED      recorded, and the peer has voted or holds entries
                 ◀── REPLACED     this member had another log: it refuses to start

The member takes part as soon as

  (a) more than half of the other voters have recorded its log, or
  (b) it belongs to a majority of empty members, and the others have been silent for a while.

Learners and removed members count for neither, but their REPLACED does. A member that was added knows the voters only
when a peer has sent it the membership. Until then (a) needs all of its peers.

If all peers that have responded are empty, the member is about to begin a new cluster. It must not do that if it was
added to a cluster, or has heard of a change of the membership. It first listens for members that its --initial-cluster
does not name (listening.py), and waits as long as it hears one.

By (a), no member takes part that has lost a log. Two sets that each hold more than half of the voters have a peer in
common. That peer has recorded the first log and answers REPLACED to the second.

By (a), a member can also start for the first time long after the others have formed the cluster. If the cluster works
without it, more than half of its peers run. If the cluster doesn't, the new member waits, because a peer that is down
may know it.

(b) lets a new cluster begin while a minority is missing. A member that began by (b) is known to half of its peers, so
(a) never admits it without its log either.

An old copy of a log has the log's id. But members tell each other what their stores have on disk, and a peer adds to
its answer what it has heard last. If the log ends before that, the member stops. This finds a copy that is older than
the last flush of the store, if one peer's raft process has run since.

One loss can't be detected: a majority is empty, and all members with data are silent for longer than (b) waits. This
looks like a new cluster. To make it rarer, a member introduces itself until every peer has answered. If one answers
REPLACED after the member began, the member reports an error in its log file. It stops if that peer is one that its own
history has never had (participation.py, divergence.py).

A crash between any two steps is harmless. The id of a log is durable before it is sent, and a peer records it before it
answers. A member that asks again with the same id gets the same answer. If a member was recorded and lost its log
before it had promised anything, it is refused without need. Pure.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import IntEnum


class Verdict(IntEnum):
    """A peer's answer to an introduction. The numbers never change."""

    EMPTY = 0
    STARTED = 1
    REPLACED = 2


class Bootstrap:
    """The answers of the peers of member `id`. `patience_ticks`: how long (b) waits for silent peers."""

    def __init__(self, id: int, peers: Iterable[int], patience_ticks: int) -> None:
        self._id = id
        self.peers = sorted(peers)
        self._voters = self.peers
        self._voters_known = True
        self.cluster_exists = False
        """This member was added to a cluster, or knows that its members have changed."""
        self.ticks = 0
        """How long this member has waited for answers."""
        self._patience_ticks = patience_ticks
        self._verdicts: dict[int, Verdict] = {}
        self._waited_ticks = 0

    def use_members(self, peers: Iterable[int], voters: Collection[int], *, changed: bool) -> None:
        """The newest known membership. `voters` is empty if they are unknown. `changed`: it is not the first one."""
        self.peers = sorted(peers)
        self._voters_known = bool(voters)
        self._voters = [peer for peer in self.peers if peer in voters or not voters]
        self.cluster_exists = changed or not voters

    @property
    def silent(self) -> list[int]:
        """The peers that have not answered."""
        return [peer for peer in self.peers if peer not in self._verdicts]

    def answered(self, peer: int, verdict: Verdict) -> None:
        self._verdicts[peer] = verdict

    def tick(self) -> None:
        self.ticks += 1
        self._waited_ticks = self._waited_ticks + 1 if self._among_empty_majority() else 0

    def admitted(self, *, may_found: bool = True) -> bool:
        """May a member with an empty log take part? `may_found`: it has listened, and heard no other cluster."""
        recorded = sum(self._verdicts.get(peer, Verdict.REPLACED) is not Verdict.REPLACED for peer in self._voters)
        known_enough = recorded > len(self._voters) // 2 if self._voters_known else 0 < recorded == len(self._voters)
        if Verdict.STARTED in self._verdicts.values():
            return known_enough
        if self.cluster_exists or not may_found:
            return False
        has_waited = self._among_empty_majority() and self._waited_ticks >= self._patience_ticks
        return not self.peers or known_enough or has_waited

    def first_of_new_cluster(self) -> bool:
        """May this member campaign without waiting for a leader? Only if all peers that answered are empty, too, and
        have higher ids."""
        return all(verdict is Verdict.EMPTY and peer > self._id for peer, verdict in self._verdicts.items())

    def _among_empty_majority(self) -> bool:
        empty = all(verdict is Verdict.EMPTY for verdict in self._verdicts.values())
        return empty and len(self._verdicts) + 1 > (len(self.peers) + 1) // 2
