"""Finds this member's trouble, as far as apply can see it, and decides whether the member is ready.

A member is *ready* if it has applied a read index, and can write. /readyz, the log and systemd's notification report
that once the other processes' ports serve too (cluster/runtime/health_checks.py).

*Trouble* is whatever keeps the member from applying entries promptly. It is passed on as a code, such as BEHIND.

The read index must be applied within an election timeout of its request, because a long catch-up leaves a new backlog.
A member that has been out of touch (cluster/replica/health/leader_contact.py) needs another. A learner that promotes
itself (--auto-join) is ready only as a voter, because operators stop the next member once this one is ready.

cluster/serving/availability.py decides from the trouble whether clients should use other members. Native clients move
on after an error, so they get one if this member cannot apply their calls: it *refuses*. Status and serializable reads
are still served on the native port, where operators look for the cause.

A member *waits* until its peers have admitted it to Raft and its store has the entry that added it, and serves no data
meanwhile (cluster/apply/reads/recovery.py). A program may start a cluster and connect at once, so at first the clients
wait too.

    start ──▶ WAITING: calls wait ──the recovery and a request would have timed out, or it needs a new ID──▶
              WAITING_LONG: it *turns clients away*, as a stopped member would

Safety does not depend on any of this.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.apply.auth.root_password import CLOSED, RootPassword
from cluster.apply.proposer.builder import Session
from cluster.apply.reads.read_index import PendingReads
from cluster.apply.reads.recovery import RECOVERY_ELECTIONS
from cluster.apply.snapshots.catch_up import CatchUp
from cluster.apply.space.builder import Space
from cluster.ipc.message_types import AWAITS_NEW_ID, BEHIND, DISK_FULL, NO_TROUBLE, WAITING, WAITING_LONG
from cluster.runtime import log
from cluster.serving.availability import Availability, out_of_touch_ticks
from kvorum._shared.overview.not_ready import NOT_READY

CATCHING_UP = "it has not caught up with a leader"
NO_SPACE = "its disk is full"
UNPUBLISHED = "the member list does not have its name and URLs yet"
NOT_ADMITTED = "it has never participated in its cluster, and waits until enough of its peers admit it"
NEEDS_NEW_ID = "it is empty, and waits until a running cluster adds it (--auto-join); its log names the obstacle"
NO_DATA = "it was added to the cluster, and has not received the cluster's data yet"
NOT_PROMOTED = "it is a learner, and waits for its promotion (--auto-join)"
_STEPS_OF_A_START = (NOT_ADMITTED, NO_DATA, CATCHING_UP, NOT_PROMOTED, UNPUBLISHED, CLOSED)
GRACE_TICKS = 3
"""For how many ticks this member may be unable to apply calls, while others can, before it refuses calls."""


class Readiness:
    """Decides whether this member is ready, and whether it refuses calls. The attributes are as of the last update().

    Args:
      is_published: whether the member list has this member's present name and URLs.
      share_trouble: passes the trouble code to the other processes.
      promotes_itself: whether this member, as a learner, asks to become a voter.
    """

    def __init__(
        self,
        session: Session,
        reads: PendingReads,
        space: Space,
        catch_up: CatchUp,
        root: RootPassword,
        is_published: Callable[[], bool],
        share_trouble: Callable[[int], None],
        promotes_itself: bool,
    ) -> None:
        self._raft = session.raft
        self._metrics = session.metrics
        self._reads = reads
        self._space = space
        self._catch_up = catch_up
        self._health = catch_up.health
        self._root = root
        self._is_published = is_published
        self._share_trouble = share_trouble
        self._promotes_itself = promotes_itself
        self._waiting_ticks_max = RECOVERY_ELECTIONS * self._raft.election_ticks + session.timeout_ticks
        self._current_at = 0  # the tick of the last read index that counted
        self._served_at = 0  # the last tick at which this member could apply calls, or no other could
        self._was_ready = False
        self.problem = CATCHING_UP
        """Why this member is not ready; "" if it is."""
        self.refuses = False
        self.turns_away = False
        self.availability = Availability(self._raft.election_ticks)
        self._set_trouble(WAITING if self._waits else BEHIND)

    @property
    def is_impaired(self) -> bool:
        """Whether the disk is full or the store is damaged. This is reported to raft, for the other members."""
        return self._space.quota.disk_full or bool(self._health.damage)

    @property
    def refusal(self) -> str:
        return f"{NOT_READY}{self.problem}"

    @property
    def _waits(self) -> bool:
        return not self._raft.is_admitted or self._raft.lacks_own_addition

    def update(self) -> None:
        """Recompute the trouble code, `problem`, `refuses` and `turns_away`, and publish and log what has changed.

        Also ask for a new read index if the member has been out of touch. Call it at every tick, and when a read index
        has been applied.
        """
        raft = self._raft
        reads = self._reads
        availability = self.availability
        if availability.is_out_of_touch and raft.ticks - self._current_at >= out_of_touch_ticks(raft.election_ticks):
            reads.wants_index = True
        # The member has caught up once it has applied a read index that it requested within the last election timeout.
        if reads.wants_index and reads.applied_request_at >= raft.ticks - raft.election_ticks:
            reads.wants_index = False
            self._current_at = raft.ticks
        trouble, problem = self._trouble()
        if self._waits:
            trouble, reason = self._waiting_trouble()
            if not problem or problem in _STEPS_OF_A_START:  # a real fault, such as a full disk, takes precedence
                problem = reason
        self._set_trouble(trouble)
        # The member refuses calls after GRACE_TICKS in which it could not apply them while the others could.
        can_apply = not (reads.wants_index or raft.status.full or self._health.stalled)
        if can_apply or not (availability.redirects and availability.others_serve):
            self._served_at = raft.ticks
        self.refuses = trouble == WAITING_LONG or raft.ticks - self._served_at >= GRACE_TICKS
        self._report(problem, turns_away=trouble == WAITING_LONG)

    def _set_trouble(self, trouble: int) -> None:
        self._share_trouble(trouble)
        self.availability.update(self._raft.ticks, self._raft.status, trouble)
        has_leader = self._raft.status.leader != 0 and not self.availability.is_raft_silent
        self._metrics.catching_up.set(has_leader and (trouble == BEHIND or self.availability.waits))
        self._metrics.waiting.set(self.availability.waits)

    def _waiting_trouble(self) -> tuple[int, str]:
        """The trouble code of a member that waits for admission or data, and a text that says what it waits for."""
        raft = self._raft
        if raft.status.admission == AWAITS_NEW_ID:
            return WAITING_LONG, NEEDS_NEW_ID
        # `status.age` is the ticks since the raft process started. It does not count after the admission, because a
        # restarted apply process may only be replaying the entry that added the member.
        if raft.is_admitted:
            ticks = raft.ticks
            reason = NO_DATA
        else:
            ticks = max(raft.ticks, raft.status.age)
            reason = NOT_ADMITTED
        is_long = self.turns_away or ticks >= self._waiting_ticks_max
        return WAITING_LONG if is_long else WAITING, reason

    def _trouble(self) -> tuple[int, str]:
        """The trouble code of the apply process, and why the member is not ready ("" if it is)."""
        status = self._raft.status
        space = self._space
        if space.flushes.is_overdue or (status.trouble == DISK_FULL and space.quota.disk_full):
            return DISK_FULL, NO_SPACE
        if self._health.damage:
            return BEHIND, "its store is damaged"
        if self._catch_up.receiving:
            return BEHIND, "its store is being replaced"
        trouble = BEHIND if self._reads.wants_index else NO_TROUBLE
        if self.availability.is_raft_silent and self._raft.first_status is not None:
            return trouble, "its raft process does not respond"
        if status.trouble == DISK_FULL:
            return trouble, "the disk of its WAL is nearly full"
        if status.trouble:
            return trouble, "its store lacks entries, or its apply process or the disk of its WAL has stalled"
        if space.quota.disk_full and not status.others_can_serve:  # then it refuses writes (space/quota.py)
            return trouble, NO_SPACE
        if trouble:
            return trouble, CATCHING_UP
        if self._promotes_itself and self._raft.is_learner:
            return NO_TROUBLE, NOT_PROMOTED
        if self._root.is_closed:  # with --root-password-file, clients are refused until auth is enabled
            return NO_TROUBLE, CLOSED
        return NO_TROUBLE, "" if self._is_published() else UNPUBLISHED

    def _report(self, problem: str, *, turns_away: bool) -> None:
        """Record a change of `problem` or `turns_away`, and log it.

        The normal steps of a start cause no warning, unless the member turns clients away.
        """
        if problem == self.problem and turns_away == self.turns_away:
            return
        self.turns_away = turns_away
        if problem and (self._was_ready or turns_away or problem not in _STEPS_OF_A_START):
            log.warn(f"this member is not ready: {problem}")
        elif problem == NOT_PROMOTED:
            log.info(f"this member is not ready yet: {problem}")
        elif self._was_ready:
            log.info("this member is ready again")
        self.problem = problem
        self._was_ready |= not problem
        self._metrics.ready.set(not problem)
