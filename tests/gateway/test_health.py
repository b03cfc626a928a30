"""grpc.health.v1, as etcd serves it."""

from __future__ import annotations

from cluster.ipc.message_types import Tick
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from native import edge
from tests.gateway.harness import CALL, Said, World, local

SERVING = pb.HealthCheckResponse(status=pb.HealthCheckResponse.SERVING)


def without_leader(method: str, service: str = "") -> list[Said]:
    world = World()
    world.link.reports.raft = {"leader": 0, "leaderless": 1000}
    request = pb.HealthCheckRequest(service=service).SerializeToString()
    world.event(edge.CALL, CALL, method=local(f"/grpc.health.v1.Health/{method}"), payload=request)
    for _ in range(40):
        world.arrives(Tick())
    return world.front.said[CALL]


def test_check_says_serving_without_a_leader_and_knows_no_named_service() -> None:
    assert without_leader("Check") == [Said(edge.REPLY, 0, SERVING.SerializeToString())]
    assert without_leader("Check", "etcdserverpb.KV") == [Said(edge.END, Code.NOT_FOUND, b"unknown service")]


def test_watch_sends_the_status_and_stays_open() -> None:
    unknown = pb.HealthCheckResponse(status=pb.HealthCheckResponse.SERVICE_UNKNOWN)
    assert without_leader("Watch") == [Said(edge.SEND, 0, SERVING.SerializeToString())]
    assert without_leader("Watch", "other") == [Said(edge.SEND, 0, unknown.SerializeToString())]


def test_list_has_the_unnamed_service() -> None:
    (said,) = without_leader("List")
    assert said.kind == edge.REPLY
    assert dict(pb.HealthListResponse.FromString(said.payload).statuses) == {"": SERVING}
