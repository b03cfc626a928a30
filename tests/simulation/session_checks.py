"""Checks of exactly-once writes beyond those of the history (session_clients.py).

same result   every attempt of a write gets the first result, or an error that is no result. This includes the
              responses that no client receives.
counter       N increments give N. Only those that were reported as ambiguous may be missing or not.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.checkers.history import Operation
from tests.simulation.node import Node, Store
from tests.simulation.session_clients import COUNTER, COVERED, SessionClient, SessionLeaseClient
from tests.simulation.world import World

_CLIENTS = (SessionClient.kind, SessionLeaseClient.kind)
_STATE_ERRORS = (errors.KeyNotFound, errors.LeaseNotFound, errors.LeaseExists)
"""Only the state machine can return these, so they are results."""


class _First(NamedTuple):
    member: int
    status: int
    payload: bytes


class _Opening(NamedTuple):
    """The store with which an apply process began."""

    engine: Store
    revision: int
    is_snapshot: bool


class Results:
    """`check(condition, text)` raises an error if the condition is false."""

    def __init__(self, world: World, check: Callable[[bool, str], None]) -> None:
        self._seen, self._check = world.seen, check
        self._first: dict[int, _First] = {}
        self._openings: dict[int, _Opening] = {}

    def opened(self, node: Node) -> None:
        assert node.applyd is not None
        before = self._openings.get(node.id)
        is_snapshot = before is not None and before.engine is not node.engine
        self._openings[node.id] = _Opening(node.engine, node.applyd.keyspace.revision, is_snapshot)

    def response(self, node: Node, connection: bytes, frame: bytes) -> None:
        """A member sends a frame."""
        if connection.startswith(_CLIENTS):
            for record in wire.decode(frame):
                if record.method in COVERED:
                    (self._error if record.status else self._success)(node, record)

    def _error(self, node: Node, record: wire.Record) -> None:
        error = errors.from_wire(record.status, record.payload.decode())
        if isinstance(error, errors.ResultNotKept):
            return
        if record.kind == Kind.RECORDED_ERROR:
            self._seen["error repeated"] += self._is_repeated(node, record, record.payload)
        else:
            self._check(not isinstance(error, _STATE_ERRORS), f"#{record.id} failed with {error!r}, as if not recorded")

    def _success(self, node: Node, record: wire.Record) -> None:
        response = wire.METHODS[Method(record.method)].response.FromString(record.payload)
        header: pb.ResponseHeader = response.header  # type: ignore[attr-defined]
        header.member_id = header.raft_term = 0
        if self._is_repeated(node, record, response.SerializeToString()):
            self._seen[f"result repeated: {Method(record.method).name}"] += 1
            self._seen["result repeated by another member"] += self._first[record.id].member != node.id
            opening = self._openings[node.id]
            if header.revision < opening.revision:
                self._seen["result from a snapshot" if opening.is_snapshot else "result from a reopened store"] += 1

    def _is_repeated(self, node: Node, record: wire.Record, payload: bytes) -> bool:
        this = _First(node.id, record.status, payload)
        first = self._first.setdefault(record.id, this)
        self._check(this[1:] == first[1:], f"an attempt of #{record.id} got {this}, the first result was {first}")
        return first is not this


def check_counter(history: Sequence[Operation], truth: Mapping[int, Sequence[pb.Event]], *, exact: bool) -> list[str]:
    """Returns the errors as sentences. `exact`: no deadline or limit could end an increment."""
    increments = [op for op in history if isinstance(op.request, pb.PutRequest) and op.request.key == COUNTER]
    done, unknown = sum(op.answer is not None for op in increments), sum(op.maybe for op in increments)
    versions = (event.kv.version for events in truth.values() for event in events if event.kv.key == COUNTER)
    count = max(versions, default=0)
    wrong = [f"an increment has no result: {op}" for op in increments if exact and op.answer is None]
    if not done <= count <= done + unknown:
        wrong.append(f"{done} increments and {unknown} ambiguous ones gave {count}")
    return wrong
