"""A single lease call, for scenarios."""

from __future__ import annotations

from kvorum import errors, wire
from kvorum.wire import Kind, Method
from tests.checkers.history import Operation, Request
from tests.simulation.clients import METHOD_OF
from tests.simulation.lease_model import FIRST_ID
from tests.simulation.run import Run


class Call:
    """A call like those of the lease clients. It is checked with theirs."""

    def __init__(self, run: Run, member: int, request: Request) -> None:
        self.run, self.member = run, member
        self.op = Operation(FIRST_ID + len(run.lease_history), -member, member, run.world.now, request)
        run.lease_history.append(self.op)
        name = b"call %d" % self.op.id
        run.hub.clients[name] = self  # type: ignore[assignment]
        method = METHOD_OF[type(request)]
        run.hub.to_member(member, name, wire.encode(method, Kind.CALL, 0, self.op.id, request.SerializeToString()))

    def receive(self, frame: bytes) -> None:
        (record,) = wire.decode(frame)
        self.op.returned = self.run.world.now
        if record.status:
            self.op.error = errors.from_wire(record.status, record.payload.decode())
        else:
            self.op.answer = wire.METHODS[Method(record.method)].response.FromString(record.payload)  # type: ignore[assignment]

    def lost(self) -> None:
        """Nothing to do: the call is not repeated."""
