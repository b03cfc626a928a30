"""Clients that write in sessions, and resend by the table in docs/internals/protocol.md, "Exactly-once writes".

A write is one operation of the history, however many attempts it takes. So the checkers of histories show that it is
applied at most once, exactly once if it has a result, and never if it was reported as refused.

These clients add their own faults. A connection breaks just after a batch has left. A batch is held up, and arrives
after later attempts or after its acknowledgement. A client naps until its session has expired.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import groupby
from typing import Any

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.checkers.history import Operation, Request, brief, pairs_seen
from tests.simulation.clients import METHOD_OF, Client
from tests.simulation.lease_clients import LeaseClient
from tests.simulation.world import MILLISECOND, SECOND

COVERED = frozenset((Method.PUT, Method.DELETE_RANGE, Method.TXN, Method.LEASE_GRANT, Method.LEASE_REVOKE))
COUNTER = b"counter"
"""An increment is a put of this key, so its version is the count."""
HOLD_MAX = 8 * SECOND
NAP_MAX = 6 * SECOND
_OPEN_ID, _CLOSE_ID = 1 << 59, (1 << 59) + 1
_NO_LEASE = 1 << 58


@dataclass(slots=True)
class _Call:
    """An unfinished operation. `session` is empty until its first attempt, and for a call that no session covers."""

    op: Operation
    method: Method
    session: bytes = b""
    in_flight: bool = False
    in_doubt: bool = False


class SessionClient(Client):
    kind = b"session client"

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.healed = False
        """It adds no more faults."""
        self._calls: dict[int, _Call] = {}
        self._session = b""
        self._opening = False
        self._held = 0
        self._naps_until = 0

    @property
    def finished(self) -> bool:
        """Every operation has an outcome, and every attempt has arrived."""
        return not self._calls and not self._held

    def _fault(self, probability: float) -> bool:
        return not self.healed and self.world.happens(probability)

    # ---- sending

    def _ask(self) -> None:
        world, habits = self.world, self.habits
        if world.now >= self._naps_until:
            for call in [call for call in self._calls.values() if world.now > call.op.called + habits.deadline]:
                self._finish(call, errors.DeadlineExceeded() if call.in_flight or call.in_doubt else errors.NoLeader())
            if self._session and not self._calls and self._fault(0.05):
                self._transmit(_call(Method.SESSION_CLOSE, _CLOSE_ID, pb.SessionCloseRequest(session=self._session)))
                self._session = b""
            if not self.stopped and len(self._calls) <= habits.batch_max:
                for kind in world.rng.choices(self._wanted, self._weights, k=world.rng.randint(1, habits.batch_max)):
                    for request in self._requests(kind):
                        self._begin(request)
            self._send()
        if not self.stopped or self._calls:
            world.after(world.between(10 * MILLISECOND, habits.think_max), self._ask)

    def _begin(self, request: Request) -> None:
        op = Operation(len(self.history) + self.first_id, self.id, self.member, self.world.now, request)
        self.history.append(op)
        self._calls[op.id] = _Call(op, METHOD_OF[type(request)])
        self.world.tell(lambda: f"{self.kind.decode()} {op.client} begins #{op.id} {brief(op.request)}")

    def _send(self) -> None:
        """Make the next attempt of all calls that have none in flight."""
        due = [call for call in self._calls.values() if not call.in_flight]
        if due and not self._session:
            if not self._opening:
                self._opening = True
                self._transmit(_call(Method.SESSION_OPEN, _OPEN_ID, pb.SessionOpenRequest()))
            return
        for call in due:
            call.in_flight = True
            call.session = call.session or (self._session if call.method in COVERED else b"")
        records = []
        for session, calls in groupby(due, key=lambda call: call.session or self._session):
            needed = [id for id, call in self._calls.items() if call.session == session]
            if needed:
                records.append(wire.encode(0, Kind.SESSION, 0, min(needed), session))
            records += [_call(call.method, call.op.id, call.op.request) for call in calls]
        if records:
            self.world.tell(lambda: f"{self._name.decode()} to {self.member}: {[call.op.id for call in due]}")
            self._transmit(b"".join(records))

    def _transmit(self, batch: bytes) -> None:
        world, member, name = self.world, self.member, self._name
        ids = {record.id for record in wire.decode(batch) if record.kind == Kind.CALL}

        def arrive() -> None:
            self._held -= 1
            if not self.hub.to_member(member, name, batch) and name == self._name:
                self.lost()

        def time_out() -> None:
            waits = any(call.in_flight for id, call in self._calls.items() if id in ids)
            if name == self._name and (waits or (self._opening and _OPEN_ID in ids)):
                self.lost()

        def break_connection() -> None:
            if name == self._name:
                self.lost()
                if self._fault(self.habits.naps):
                    self._naps_until = world.now + world.rng.randrange(NAP_MAX)

        self._held += 1
        world.after(world.rng.randrange(HOLD_MAX) if self._fault(0.1) else world.between(50, MILLISECOND), arrive)
        world.after(world.between(self.habits.patience_max // 4, self.habits.patience_max), time_out)
        if self._fault(0.25):
            world.after(world.between(50, 20 * MILLISECOND), break_connection)

    # ---- outcomes

    def lost(self) -> None:
        self._opening = False
        for call in [call for call in self._calls.values() if call.in_flight]:
            call.in_flight, call.in_doubt = False, True
            if not call.session:
                self._finish(call, errors.ConnectionLost())
        self._reconnect()

    def receive(self, frame: bytes) -> None:
        for record in wire.decode(frame):
            call = self._calls.get(record.id)
            if record.id == _OPEN_ID:
                self._opening = False
                if not record.status:
                    self._session = pb.SessionOpenResponse.FromString(record.payload).session
            elif call is not None and record.status:
                self._failed(call, errors.from_wire(record.status, record.payload.decode()), record.kind)
            elif call is not None:
                self._succeeded(call, record.payload)

    def _succeeded(self, call: _Call, payload: bytes) -> None:
        op = call.op
        op.answer = wire.METHODS[call.method].response.FromString(payload)  # type: ignore[assignment]
        assert op.answer is not None
        self._seen.update((kv.key, kv) for kv in pairs_seen(op.answer))
        self._revision = max(self._revision, op.answer.header.revision)
        self.world.seen["write in doubt got its result"] += call.in_doubt
        self._answered(op)
        self._finish(call, None)

    def _failed(self, call: _Call, error: errors.KvorumError, kind: int) -> None:
        seen = self.world.seen
        call.in_flight = False
        if kind == Kind.RECORDED_ERROR or not call.session:
            # The response to a put is lost only for its size.
            seen["result evicted"] += isinstance(error, errors.ResultNotKept) and call.method == Method.PUT
            self._finish(call, error)
        elif isinstance(error, errors.Ambiguous) and error.code == errors.Code.UNAVAILABLE:
            seen["resent after an ambiguous error"] += 1
            call.in_doubt = True
            self._reconnect_if_idle()
        elif isinstance(error, errors.NoLeader | errors.TooManyRequests):
            if not call.in_doubt and self.world.happens(self.habits.gives_up):
                seen["write reported as unavailable"] += 1
                self._finish(call, error)
            self._reconnect_if_idle()
        elif isinstance(error, errors.SessionNotFound):
            seen["session lost with a write in doubt" if call.in_doubt else "write moved to a new session"] += 1
            self._session = b"" if call.session == self._session else self._session
            self._finish(call, errors.ResultNotKept() if call.in_doubt else error)
            if not call.in_doubt:
                self._begin(call.op.request)
        else:
            self._finish(call, errors.ResultNotKept() if call.in_doubt else error)

    def _reconnect_if_idle(self) -> None:
        if not any(call.in_flight for call in self._calls.values()):
            self.lost()

    def _finish(self, call: _Call, error: errors.KvorumError | None) -> None:
        op = self._calls.pop(call.op.id).op
        op.returned, op.error = self.world.now, error
        self.world.tell(lambda: f"{self.kind.decode()} {op.client} reports {op}")

    # ---- the requests

    def _request(self, kind: str) -> Request:
        if kind == "increment":
            return pb.PutRequest(key=COUNTER, value=self._value(), prev_kv=self.world.happens(0.5))
        if kind == "fail":
            return pb.PutRequest(key=COUNTER + b"/never", value=self._value(), lease=_NO_LEASE)
        return super()._request(kind)


class SessionLeaseClient(SessionClient, LeaseClient):
    """The requests of a lease client, in a session."""

    kind = b"session lease client"


def _call(method: Method, id: int, request: Request | pb.SessionOpenRequest | pb.SessionCloseRequest) -> bytes:
    return wire.encode(method, Kind.CALL, 0, id, request.SerializeToString())
