"""The etcd API calls that the gateway serves itself: locks, elections, snapshots and health.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from google.protobuf.message import Message

from cluster.gateway import concurrency
from cluster.gateway.concurrency_calls import ConcurrencyCalls
from cluster.gateway.responses import Responses
from cluster.gateway.snapshot_streams import SnapshotStreams
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import Effect


class LocalServices(NamedTuple):
    """The components that the handlers of local calls use."""

    responses: Responses
    concurrency: ConcurrencyCalls
    snapshots: SnapshotStreams


LocalHandler = Callable[[LocalServices, int, Any, bytes], None]
"""A function that serves a local call. It gets the services, the call's id, the request and the client's token."""


class LocalMethod(NamedTuple):
    path: str
    request: type[Message]
    effect: Effect
    handler: LocalHandler

    @property
    def stream(self) -> bool:
        """Whether the method has a streaming response."""
        return self.path in STREAMS


_SERVING = pb.HealthCheckResponse(status=pb.HealthCheckResponse.SERVING)
"""The response of gRPC's health service for the whole server, whose service name is "".

As in etcd, it does not depend on having a leader. It never changes, because a node keeps serving during
defragmentation.
"""


def _health_check(services: LocalServices, id: int, request: pb.HealthCheckRequest, token: bytes) -> None:
    if request.service:
        raise errors.Refused("unknown service", Code.NOT_FOUND)
    services.responses.reply(id, _SERVING)


def _health_watch(services: LocalServices, id: int, request: pb.HealthCheckRequest, token: bytes) -> None:
    """Send the service's health status once. The stream then stays open, even for an unknown service."""
    unknown = pb.HealthCheckResponse(status=pb.HealthCheckResponse.SERVICE_UNKNOWN)
    services.responses.send(id, (unknown if request.service else _SERVING).SerializeToString())


def _health_list(services: LocalServices, id: int, request: pb.HealthListRequest, token: bytes) -> None:
    services.responses.reply(id, pb.HealthListResponse(statuses={"": _SERVING}))


def _snapshot(services: LocalServices, id: int, request: pb.SnapshotRequest, token: bytes) -> None:
    services.snapshots.begin(id, token)


def _concurrency(operation: Callable[[Any], concurrency.Steps[None]]) -> LocalHandler:
    return lambda services, id, request, token: services.concurrency.begin(id, operation(request), token)


_TABLE: list[tuple[str, type[Message], Effect, LocalHandler]] = [
    ("/etcdserverpb.Maintenance/Snapshot", pb.SnapshotRequest, Effect.READ, _snapshot),
    ("/v3lockpb.Lock/Lock", pb.LockRequest, Effect.RETRIED_WRITE, _concurrency(concurrency.lock)),
    ("/v3lockpb.Lock/Unlock", pb.UnlockRequest, Effect.RETRIED_WRITE, _concurrency(concurrency.unlock)),
    ("/v3electionpb.Election/Campaign", pb.CampaignRequest, Effect.RETRIED_WRITE, _concurrency(concurrency.campaign)),
    ("/v3electionpb.Election/Proclaim", pb.ProclaimRequest, Effect.RETRIED_WRITE, _concurrency(concurrency.proclaim)),
    ("/v3electionpb.Election/Leader", pb.LeaderRequest, Effect.READ, _concurrency(concurrency.leader)),
    ("/v3electionpb.Election/Observe", pb.LeaderRequest, Effect.READ, _concurrency(concurrency.observe)),
    ("/v3electionpb.Election/Resign", pb.ResignRequest, Effect.RETRIED_WRITE, _concurrency(concurrency.resign)),
    ("/grpc.health.v1.Health/Check", pb.HealthCheckRequest, Effect.READ, _health_check),
    ("/grpc.health.v1.Health/Watch", pb.HealthCheckRequest, Effect.READ, _health_watch),
    ("/grpc.health.v1.Health/List", pb.HealthListRequest, Effect.READ, _health_list),
]
"""The path, request type, effect and handler of each local method.

RETRIED_WRITE marks a write that client libraries would resend after the status UNAVAILABLE. The edge turns that status
into UNKNOWN, unless nothing was done. The writes of locks and elections have this mark, because their errors are
UNKNOWN in etcd.
"""

STREAMS = frozenset(
    {"/etcdserverpb.Maintenance/Snapshot", "/v3electionpb.Election/Observe", "/grpc.health.v1.Health/Watch"}
)
"""The server-streaming methods."""

LOCAL: dict[int, LocalMethod] = {128 + i: LocalMethod(*row) for i, row in enumerate(_TABLE)}
"""The local methods by number. These numbers are used only between the edge and this process."""
