"""Decides whether this member is ready, and whether its clients should use other members meanwhile.

A member is *ready* if it has applied a read index, and can write. /readyz, the log and systemd's notification report
that. The read index must be applied within an election timeout of its request, because a long catch-up leaves a new
backlog. A member that has been out of touch (cluster/replica/leader_contact.py) needs another.

A member that is not ready *redirects* its clients if the others can serve them: it is in contact with a leader, and the
other voters that report no problem of their own are a majority. Otherwise it serves what it can, so serializable reads,
Status and the calls that free space work without a quorum, and if all disks are full.

    etcd's clients    do not repeat a refused write, so the gateway keeps their connections from becoming usable
                      (edge_hold in native/src/edge/edge.h)
    native clients    move on after an error. They get one if this member cannot apply their calls: it *refuses*

Safety does not depend on any of this.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.store_health import StoreHealth
from cluster.apply.reads.read_index import PendingReads
from cluster.apply.reads.recovery import RECOVERY_ELECTIONS
from cluster.runtime import log

CATCHING_UP = "it has not caught up with a leader"
UNPUBLISHED = "the member list does not have its name and URLs yet"
GRACE_TICKS = 3
"""Calls wait this long for a member that catches up, before it refuses them."""


class Readiness:
    """The attributes are those of the last update().

    Args:
      is_disk_full: whether the store's disk has no space for writes.
      is_replacing: whether the store is about to be replaced or reopened.
      is_published: whether the member list has this member's present name and URLs.
    """

    def __init__(
        self,
        session: Session,
        reads: PendingReads,
        health: StoreHealth,
        is_disk_full: Callable[[], bool],
        is_replacing: Callable[[], bool],
        is_published: Callable[[], bool],
    ) -> None:
        self._raft, self._gauge, self._reads, self._health = session.raft, session.metrics.ready, reads, health
        self._is_disk_full, self._is_replacing, self._is_published = is_disk_full, is_replacing, is_published
        self._current_at = 0  # the tick of the last read index that counted
        self._served_at = 0  # the last tick at which this member could apply calls, or no other could
        self._session = self._attached_at = 0
        self._was_ready = False
        self.problem = CATCHING_UP
        """Why this member is not ready; "" if it is."""
        self.redirects = True
        self.refuses = False

    @property
    def is_impaired(self) -> bool:
        """Whether the store has a problem that the other members should know of."""
        return self._is_disk_full() or bool(self._health.damage)

    def update(self) -> None:
        """Call it at every tick, and when a read index has been applied."""
        raft, reads = self._raft, self._reads
        status, election = raft.status, raft.election_ticks
        if min(raft.out_of_touch, raft.ticks - self._current_at) >= 2 * election + election // 4:
            reads.wants_index = True
        if reads.wants_index and reads.applied_request_at >= raft.ticks - election:
            reads.wants_index, self._current_at = False, raft.ticks
        condition = self._condition()
        patience = RECOVERY_ELECTIONS * election if self.redirects else election  # an election changes nothing
        if not raft.session or raft.session != self._session:  # a raft process that starts has had no time for contact
            self._session, self._attached_at = raft.session, raft.ticks
        leaderless = min(status.leaderless, raft.ticks - self._attached_at)
        self.redirects = bool(condition and status.others_can_serve) and leaderless < patience
        can_apply = not (reads.wants_index or status.full or self._health.stalled)
        if can_apply or not (self.redirects and raft.others_serve):
            self._served_at = raft.ticks
        self.refuses = raft.ticks - self._served_at >= GRACE_TICKS
        self._report(condition or ("" if self._is_published() else UNPUBLISHED))

    def _condition(self) -> str:
        if self._health.damage:
            return "its store is damaged"
        if self._is_disk_full():
            return "its disk is full"
        if self._raft.status.wal_impaired:
            return "the disk of its WAL is nearly full, or hangs"
        if self._is_replacing():
            return "its store is being replaced or reopened"
        return CATCHING_UP if self._reads.wants_index else ""

    def _report(self, problem: str) -> None:
        if problem == self.problem:
            return
        if problem and (self._was_ready or problem not in (CATCHING_UP, UNPUBLISHED)):
            log.warn(f"this member is not ready: {problem}")
        elif self._was_ready:
            log.info("this member is ready again")
        self.problem = problem
        self._was_ready |= not problem
        self._gauge.set(not problem)
