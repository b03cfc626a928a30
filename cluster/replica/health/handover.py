"""Decides whether this member is eligible to lead, and when a leader transfers the leadership.

    its apply process is silent, or its store lacks entries ──▶ it never campaigns. As the leader it hands over,
    a WAL write has been in flight for too long             ──▶ preferably to a member that can lead
    its log's disk is nearly full                           ──▶ as the leader it hands over, if another member can lead
    its store is damaged, or that disk is full              ──▶ the same
    it is stopping                                          ──▶ the same
    none of these                                           ──▶ as the leader it yields to a higher --leader-priority

cluster/raft/succession.py chooses the successor. The *core* is the Raft state machine, and the *apply process* applies
the committed entries to the store.

Members send each other their eligibility periodically, and immediately when it changes. A stop is not reported: a
member with a full disk would conclude that the others cannot serve, and would refuse writes instead of redirecting.

A leader refuses writes while its WAL has no free space, so it transfers the leadership a little earlier, and clients
notice nothing. If no other member is eligible, it stays the leader and serves reads. So the leadership does not move
around when all disks are full, and does not return to a member that can't use it. Pure.
"""

from __future__ import annotations

from cluster.raft.core import Raft, Role
from cluster.replica.peers import Peers
from storage.sizes.disk import HANDOVER_BYTES


class Handover:
    """Tracks which members can lead, and transfers the leadership when this one should not. If a WAL write takes longer
    than `hang_ticks`, the disk is considered hung."""

    def __init__(self, core: Raft, peers: Peers, hang_ticks: int) -> None:
        self._core = core
        self._peers = peers
        self._hang_ticks = hang_ticks
        self._succession = core.succession
        self._former_leaders: set[int] = set()  # the leaders seen since this member began to stop
        self.is_stopping = False
        self.problem = ""
        """Why this member should not lead; "" if it can."""

    def others_can_serve(self) -> bool:
        """Whether the other voters that have not reported a problem are a majority, or the voters are not known yet."""
        voters = self._peers.newest.voters
        able = [voter for voter in voters if voter != self._core.id and voter not in self._succession.unable]
        return not voters or 2 * len(able) > len(voters)

    def can_lead(self, member: int) -> bool:
        """Whether this other member has reported no problem."""
        return member not in self._succession.unable

    def record_eligibility(self, member: int, can_lead: bool) -> None:
        """Record whether `member` has reported that it can lead."""
        if can_lead:
            self._succession.unable.discard(member)
        else:
            self._succession.unable.add(member)

    def update_eligibility(
        self, *, participates: bool, serves: bool, is_impaired: bool, write_ticks: int, free_bytes: int
    ) -> bool:
        """Determine whether this member can lead, and set `problem` and the core's `eligible`. A nearly full disk or an
        impaired store is a problem, but the member may still campaign. Returns whether `problem` has changed.

        Args:
          participates: it has been admitted to its cluster.
          serves: its apply process is serving clients.
          is_impaired: its store is damaged, or the store's disk is full.
          write_ticks: how long the oldest WAL write has been in flight.
          free_bytes: the WAL's guaranteed free space, in bytes.
        """
        before = self.problem
        if not serves:
            self.problem = "its apply process does not respond, or its store lacks entries or cannot apply them"
        elif write_ticks > self._hang_ticks:
            self.problem = "a write to its WAL has been pending for too long"
        else:
            self.problem = ""
        self._core.eligible = participates and not self.problem
        if not self.problem and free_bytes < HANDOVER_BYTES:
            self.problem = "the disk of its log is nearly full"
        elif not self.problem and is_impaired:
            self.problem = "its store is damaged, or that disk is full"
        return self.problem != before

    def on_handed_over(self, leader: int) -> None:
        self._succession.on_handed_over(leader)

    def note_leader(self) -> None:
        """Remember the current leader, so that it is not chosen as the successor: a member that gives up the leadership
        may be stopping, too. While this member is stopping, call this before each peer message."""
        self._former_leaders.add(self._core.leader)

    def cancel_stop(self) -> None:
        self.is_stopping = False
        self._former_leaders.clear()

    def on_disconnected(self, member: int) -> None:
        progress = self._core.other_voters().get(member)
        if progress is not None:
            self._succession.on_disconnected(progress)

    def transfer_if_due(self) -> int:
        """Begin a leadership transfer if this member leads, and has a problem, is stopping, or should yield to a voter
        of higher priority. Returns the successor; 0 if no transfer is due, or no voter is suitable."""
        core = self._core
        if core.role is not Role.LEADER:
            return 0
        if self.problem and not core.eligible:
            # This member cannot lead at all, so even an unhealthy successor will do.
            successor = core.best_successor()
        elif self.problem or self.is_stopping:
            # This member can still lead, so it hands over only to a voter that can take over at once.
            voters = {id: progress for id, progress in core.other_voters().items() if id not in self._former_leaders}
            successor = self._succession.ready(voters, core.transferee)
        elif core.transferee:
            return 0
        else:
            successor = self._succession.preferred(core.other_voters())
            if successor:
                self._succession.record_attempt(successor)
        if successor:
            core.transfer_leadership(successor)
        return successor
