"""This member's part in client sessions, which make writes exactly-once (storage/state/client_sessions.py).

It opens and closes sessions, keeps their records out of the log of a cluster with older members, and advances their
time. It also ends the wait of their writes when it has had no leader for an election timeout, because the client
can resend them to another member.

Sessions expire by a time that is counted in *periods*. A member's *feature level*, which it publishes in the log, says
whether it supports sessions.

Time advances by one period when the leader has seen the current one for PERIOD_SECONDS of its monotonic clock. The
entry names the period that it ends, so duplicates and former leaders have no effect. A step of any clock, or an outage
of any length, therefore costs a session at most one period. Without sessions, nothing is proposed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cluster.apply.calls.replies import Replies
from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.features import SESSIONS
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.state.client_sessions import NAME_BYTES

PERIOD_SECONDS = 60.0
PUBLICATION_ELECTIONS: Final = 2
"""How many election timeouts the cluster's first SessionOpen waits for members that have not published their feature
level (cluster/apply/proposer/features.py). They might run a release without sessions."""
WAITING_MAX: Final = 10_000
"""The most SessionOpen calls that may wait until it is known whether all members support sessions."""


class ClientSessions:
    """Opens and closes client sessions, and advances their time.

    `propose` proposes a write, given its caller, its payload, and the method to log it under (0 for the caller's own).
    """

    def __init__(self, session: Session, replies: Replies, propose: Callable[[Caller, bytes, int], None]) -> None:
        self._keyspace = session.keyspace
        self._raft = session.raft
        self._metrics = session.metrics
        self._clock = session.clock
        self._rng = session.rng
        self._timeout_ticks = session.timeout_ticks
        self._replies = replies
        self._propose = propose
        self._waiting: list[tuple[Caller, int]] = []
        self._supported_ticks = 0  # for how long all published levels have included sessions
        self._patience = session.timeout_ticks  # the ticks left without a leader; more at the start, for a bootstrap
        self._period = -1
        self._period_ends = 0.0
        self._is_refusing = False

    def _supported(self) -> bool | None:
        """Whether all members apply session records. None if that is not known yet."""
        features = self._raft.features
        if features.others_level() < SESSIONS:
            return False
        if self._keyspace.sessions.period:  # the log has such records already
            return True
        if features.level() < SESSIONS:
            return None
        waited = self._supported_ticks >= PUBLICATION_ELECTIONS * self._raft.election_ticks
        return True if waited or features.all_published() else None

    @property
    def cut_off(self) -> bool:
        """Whether this member refuses calls or has long had no leader, so that clients should resend to another."""
        return self._is_refusing or (self._patience <= 0 and not self._raft.status.leader)

    # ---- calls

    def open(self, caller: Caller, payload: bytes) -> None:
        parsed(pb.SessionOpenRequest, payload)
        if not self._try_open(caller):
            if len(self._waiting) >= WAITING_MAX:
                raise errors.TooManyRequests
            self._waiting.append((caller, self._raft.ticks))

    def _try_open(self, caller: Caller) -> bool:
        """Propose or refuse a SessionOpen. Returns False if it must wait."""
        supported = self._supported()
        if supported is False:
            self._replies.fail(caller, errors.SessionsUnsupported())
        elif self.cut_off:
            self._replies.fail(caller, errors.NoLeader())
        elif supported:
            caller.resendable = True  # a repeated SessionOpen is harmless: the unused session expires
            request = pb.SessionCreate(session=self._rng.randbytes(NAME_BYTES))
            self._propose(caller, request.SerializeToString(), Method.SESSION_CREATE)
        else:
            return False
        return True

    def close(self, caller: Caller, payload: bytes) -> None:
        request = pb.SessionCloseRequest(session=parsed(pb.SessionCloseRequest, payload).session)
        self.check(request.session)
        caller.resendable = True
        self._propose(caller, request.SerializeToString(), 0)

    def accepts(self, name: bytes) -> bool:
        """Whether records of this session can be proposed now."""
        return len(name) == NAME_BYTES and self._supported() is True and not self.cut_off

    def check(self, name: bytes) -> None:
        """Raise SessionNotFound or NoLeader unless records of the session `name` can be proposed now."""
        if not self.accepts(name):
            impossible = len(name) != NAME_BYTES or self._supported() is False
            raise errors.SessionNotFound if impossible else errors.NoLeader

    def has_applied(self, name: bytes, id: int) -> bool:
        """Whether the store has already applied write `id` of the session `name`, so that a retry adds no data."""
        session = self._keyspace.sessions.by_name.get(name)
        return session is not None and id <= session.highest and session.find(id) is not None

    # ---- time

    def tick(self, is_refusing: bool) -> None:
        """Retry the waiting SessionOpen calls, and advance the sessions' time.

        While this member is `cut_off`, also fail the proposed writes that their clients can safely resend to another
        member. `is_refusing` says whether this member refuses calls (cluster/apply/readiness.py).
        """
        raft = self._raft
        self._is_refusing = is_refusing
        self._supported_ticks = self._supported_ticks + 1 if raft.features.level() >= SESSIONS else 0
        self._patience = raft.election_ticks if raft.status.leader else self._patience - 1
        if self._waiting:
            self._waiting = [(caller, since) for caller, since in self._waiting if self._still_waits(caller, since)]
        if self.cut_off:
            for caller, may_apply in raft.proposals.release_resendable():
                self._metrics.proposals_failed.add()
                self._replies.fail(caller, errors.TimedOutLeaderFailure() if may_apply else errors.NoLeader())
        self._advance_period()

    def _still_waits(self, caller: Caller, since: int) -> bool:
        if self._raft.ticks - since < self._timeout_ticks:
            return not self._try_open(caller)
        self._replies.fail(caller, errors.NoLeader())
        return False

    def _advance_period(self) -> None:
        """On the leader, propose the end of the current period once it has lasted PERIOD_SECONDS."""
        raft = self._raft
        sessions = self._keyspace.sessions
        now = self._clock()
        if sessions.period != self._period or not sessions.by_name:
            self._period = sessions.period
            self._period_ends = now + PERIOD_SECONDS
        elif now >= self._period_ends and raft.status.leader == raft.member_id and self._supported():
            self._period_ends = now + PERIOD_SECONDS
            raft.propose(Method.SESSION_TICK, pb.SessionTick(period=sessions.period))
