"""Decides whether a member with an empty log can participate in Raft. It can only if it never had another log.

Raft relies on every member to remember its votes and acknowledgements. A member that has lost its disk doesn't.
Example: members 1 and 2 of three hold a committed entry. Member 2 loses its disk and comes back, and member 1 is down.
With the vote of 2, member 3 becomes the leader without the entry. So each log has a random id, and a member with an
empty log introduces itself to its peers before it votes or acknowledges anything:

    empty member ── "my log is L" ──▶ peer   records L durably, unless it has recorded another id before
                 ◀── EMPTY        recorded, and the peer's log is empty, too
                 ◀── STARTED      recorded, and the peer has voted or holds entries
                 ◀── REPLACED     this member had another log: it refuses to start

The member participates as soon as

  (a) more than half of the other voters have recorded its log, or
  (b) it belongs to a majority of empty members, and the others have been silent for a while.

Learners and removed members count for neither rule, but a REPLACED verdict from them is honored. A member that was
added knows the voters only when a peer has sent it the membership. Until then (a) needs all of its peers.

If all peers that have responded are empty, the member is about to bootstrap a new cluster. It must not do that if it
was added to a cluster, or knows of a membership change. It first listens for members that its --initial-cluster does
not list (cluster/replica/identity/listening.py), and founds nothing once one has contacted it
(cluster/replica/identity/lookout.py).

Rule (a) never admits a member that has lost a log. Two sets that each hold more than half of the voters have a peer in
common. That peer has recorded the first log and responds to the second with REPLACED.

Rule (a) also lets a member start for the first time long after the others have formed the cluster. If the cluster works
without it, more than half of its peers are running. If the cluster does not, the new member waits, because a peer that
is down may have recorded an earlier log.

Rule (b) lets a new cluster bootstrap while a minority is missing. A member that started under (b) has been recorded by
half of its peers, so (a) does not admit it again if it loses its log.

An old copy of a log has the same id as the log. But members exchange the durable indexes of their stores, and a peer's
response includes the last one that it received from this member. If the log ends before that index, the member stops.
This detects a copy that is older than the last flush of the store, provided that one peer's raft process has been
running since.

One loss can't be detected: a majority is empty, and all members with data are silent for longer than (b) waits. This
looks like a new cluster. To make it rarer, a member introduces itself until every peer has responded. If a REPLACED
verdict arrives after the member was admitted, the member logs an error. It also stops if that peer has never been a
member in its own history (participation.py and divergence.py in cluster/replica/).

A founder with --auto-join excludes that loss, because it counts on no silent peer being empty. It participates only if
all of its peers have recorded its log, or if more than half of them have done so and are STARTED.

A crash between any two steps is harmless. The id of a log is durable before it is sent, and a peer records it before it
responds. A repeated introduction with the same id gets the same response. If a recorded member loses its log before it
has voted or acknowledged anything, it is refused, although admitting it would be safe. Pure.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from cluster.ipc.peer_messages import Verdict


class Bootstrap:
    """Collects the verdicts of the peers of member `id`. `patience_ticks`: how long (b) waits for silent peers.
    `needs_all`: a new cluster begins only with all of them."""

    def __init__(self, id: int, peers: Iterable[int], patience_ticks: int, *, needs_all: bool = False) -> None:
        self._id, self._needs_all = id, needs_all
        self.peers = sorted(peers)
        self._voters = self.peers
        self._voters_known = True
        self.cluster_exists = False
        """This member was added to a cluster, or knows that its members have changed."""
        self.ticks = 0
        """How long this member has waited for responses."""
        self._patience_ticks = patience_ticks
        self._verdicts: dict[int, Verdict] = {}
        self._waited_ticks = 0

    def use_members(self, peers: Iterable[int], voters: Collection[int], *, changed: bool) -> None:
        """Use the newest known membership. `voters` is empty if they are unknown. `changed`: it is not the initial
        membership."""
        self.peers = sorted(peers)
        self._voters_known = bool(voters)
        self._voters = [peer for peer in self.peers if peer in voters or not voters]
        self.cluster_exists = changed or not voters

    @property
    def silent(self) -> list[int]:
        """The peers that have not responded."""
        return [peer for peer in self.peers if peer not in self._verdicts]

    @property
    def is_refused(self) -> bool:
        """Whether the last verdict of some peer is REPLACED."""
        return Verdict.REPLACED in self._verdicts.values()

    def record_verdict(self, peer: int, verdict: Verdict) -> None:
        self._verdicts[peer] = verdict

    def tick(self) -> None:
        self.ticks += 1
        self._waited_ticks = self._waited_ticks + 1 if self._among_empty_majority() else 0

    def admitted(self, *, may_bootstrap: bool = True) -> bool:
        """Whether a member with an empty log can participate. `may_bootstrap`: it has listened and detected no existing
        cluster."""
        if self._needs_all:
            started = sum(verdict is Verdict.STARTED for verdict in self._verdicts.values())
            return started > len(self.peers) // 2 or (not self.silent and (started > 0 or may_bootstrap))
        recorded = sum(self._verdicts.get(peer, Verdict.REPLACED) is not Verdict.REPLACED for peer in self._voters)
        known_enough = recorded > len(self._voters) // 2 if self._voters_known else 0 < recorded == len(self._voters)
        if Verdict.STARTED in self._verdicts.values():
            return known_enough
        if self.cluster_exists or not may_bootstrap:
            return False
        has_waited = self._among_empty_majority() and self._waited_ticks >= self._patience_ticks
        return not self.peers or known_enough or has_waited

    def first_of_new_cluster(self) -> bool:
        """Whether this member can campaign without waiting for a leader: all peers that responded are also empty and
        have higher ids."""
        return all(verdict is Verdict.EMPTY and peer > self._id for peer, verdict in self._verdicts.items())

    def _among_empty_majority(self) -> bool:
        empty = all(verdict is Verdict.EMPTY for verdict in self._verdicts.values())
        return empty and len(self._verdicts) + 1 > (len(self.peers) + 1) // 2
