"""A simple second implementation of client sessions, computed only from the log.

It tells lease_model.py which records take effect. It knows acknowledgements and expiry but not eviction, so lease
clients use sessions only in runs that evict nothing (plan.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Method
from storage.state import client_sessions
from tests.simulation.world import World

_COVERED = (Method.PUT, Method.DELETE_RANGE, Method.TXN, Method.LEASE_GRANT, Method.LEASE_REVOKE)


@dataclass(slots=True)
class _Session:
    used_in: int
    acknowledged: int = 0
    applied: set[int] = field(default_factory=set)


class SessionModel:
    def __init__(self, world: World) -> None:
        self._seen = world.seen
        self._sessions: dict[bytes, _Session] = {}
        self._period = 1

    def effective(self, records: Iterable[wire.Record]) -> Iterator[wire.Record]:
        """The records of the next entry, without the writes that their session suppresses."""
        current = pb.InSession()
        for record in records:
            if record.method == Method.IN_SESSION:
                current = pb.InSession.FromString(record.payload)
            elif record.method == Method.SESSION_CREATE:
                self._seen["session evicted"] += len(self._sessions) == client_sessions.SESSIONS_MAX
                self._sessions[pb.SessionCreate.FromString(record.payload).session] = _Session(self._period)
            elif record.method == Method.SESSION_CLOSE:
                self._sessions.pop(pb.SessionCloseRequest.FromString(record.payload).session, None)
            elif record.method == Method.SESSION_TICK:
                self._end_period(pb.SessionTick.FromString(record.payload).period)
            elif not current.session or record.method not in _COVERED or self._is_new(current, record.id):
                yield record

    def _end_period(self, period: int) -> None:
        if period != self._period:
            return
        self._period += 1
        for name, session in list(self._sessions.items()):
            if session.used_in + client_sessions.IDLE_PERIODS <= period:
                self._seen["session expired"] += 1
                del self._sessions[name]

    def _is_new(self, current: pb.InSession, id: int) -> bool:
        session = self._sessions.get(current.session)
        if session is None:
            self._seen["attempt after the end of its session"] += 1
            return False
        session.used_in, session.acknowledged = self._period, max(session.acknowledged, current.acknowledged)
        if id < session.acknowledged:
            self._seen["attempt after its acknowledgement"] += 1
            return False
        if id in session.applied:
            return False
        self._seen["write overtaken by a later one"] += id < max(session.applied, default=0)
        session.applied.add(id)
        return True
