"""The pages on the client port, and CORS, host names and tokens there, byte for byte. No sockets."""

from __future__ import annotations

import json
import threading
import time

import pytest

from cluster import version
from cluster.gateway.http import client_pages
from cluster.gateway.http.access import Access
from cluster.ipc.message_types import Tick
from cluster.runtime.health_checks import HealthChecks
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from native import edge
from native.edge import Batch
from tests.gateway.harness import World
from tests.gateway.http.jsonclient import CONNECTION, OTHER, Client, said
from tests.timing import HANG_SECONDS


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def client(world: World) -> Client:
    return Client(world)


def test_version(world: World, client: Client) -> None:
    client.get("/version")
    assert json.loads(said(client.got())[1])["etcdcluster"] == "not_decided"
    world.gateway.dispatcher.poll_apply(lambda: None)
    world.gateway.turn()
    world.applied(world.link.apply[-1], pb.StatusResponse(cluster_version="3.5.0").SerializeToString())
    client.get("/version")
    status, body = said(client.got())
    assert status == 200
    expected = {"etcdserver": version.ETCD, "etcdcluster": "3.5.0", "storage": "3.5.0", "kvorum": version.KVORUM}
    assert json.loads(body) == expected
    client.get("/version", "POST")
    assert b"Allow: GET\r\n" in client.got()


NOSPACE, CORRUPT = "memberID:7 alarm:NOSPACE ", "memberID:8 alarm:CORRUPT "


def alarms(world: World, *alarms: str) -> None:
    """Answer the call for the active alarms, which comes first, as in etcd."""
    asked = world.link.apply[-1]
    assert asked.method == Method.STATUS
    world.applied(asked, pb.StatusResponse(errors=alarms).SerializeToString())


def test_health_reads(world: World, client: Client) -> None:
    client.get("/health")
    alarms(world)
    read = pb.RangeRequest.FromString(world.link.apply[-1].payload)
    assert not read.serializable
    world.applied(world.link.apply[-1], b"")
    assert said(client.got()) == (200, b'{"health":"true","reason":""}')
    client.get("/health?serializable=true")
    alarms(world)
    assert pb.RangeRequest.FromString(world.link.apply[-1].payload).serializable
    world.applied(world.link.apply[-1], b"etcdserver: request timed out", status=14)
    text = b'{"health":"false","reason":"RANGE ERROR:etcdserver: request timed out"}\n'
    assert said(client.got()) == (503, text)


@pytest.mark.parametrize(
    ("query", "stand", "reason"),
    [
        ("", [NOSPACE], b"ALARM NOSPACE"),
        ("?serializable=true", [NOSPACE], b"ALARM NOSPACE"),
        ("", ["etcdserver: no leader", CORRUPT], b"ALARM CORRUPT"),
        ("", ["alarm:7 "], b"ALARM UNKNOWN"),
        ("?exclude=NOSPACE", [NOSPACE, CORRUPT], b"ALARM CORRUPT"),
    ],
)
def test_health_says_which_alarm_stands(
    world: World, client: Client, query: str, stand: list[str], reason: bytes
) -> None:
    client.get("/health" + query)
    alarms(world, *stand)
    assert said(client.got()) == (503, b'{"health":"false","reason":"' + reason + b'"}\n')


def test_health_ignores_excluded_alarms(world: World, client: Client) -> None:
    client.get("/health?exclude=NOSPACE&exclude=CORRUPT")
    alarms(world, NOSPACE, CORRUPT)
    world.applied(world.link.apply[-1], b"")
    assert said(client.got()) == (200, b'{"health":"true","reason":""}')


def test_health_has_a_deadline(world: World, client: Client) -> None:
    client.get("/health")
    call = world.link.apply[0]
    for _ in range(51):
        world.arrives(Tick())
    text = b'{"health":"false","reason":"RANGE ERROR:context deadline exceeded"}\n'
    assert said(client.got()) == (503, text)
    world.applied(call, b"")
    assert client.got() == b""


def test_health_without_a_leader(world: World, client: Client) -> None:
    world.link.reports.raft = {"leader": 0}
    world.gateway.dispatcher.leader.known = False
    client.get("/health")
    alarms(world, "etcdserver: no leader")
    alarms(world)  # the answer has no leader either
    assert said(client.got()) == (503, b'{"health":"false","reason":"RAFT NO LEADER"}\n')
    client.get("/readyz")
    alarms(world)
    world.applied(world.link.apply[-1], b"")
    alarms(world)  # no leader
    alarms(world)  # no learner
    lines = b"[+]data_corruption ok\n[+]serializable_read ok\n[-]linearizable_read failed: etcdserver: no leader\n"
    assert said(client.got()) == (503, lines + b"[+]non_learner ok\n")


def test_health_with_a_leader_that_was_just_elected(world: World, client: Client) -> None:
    """The gateway asks apply before it says that there is no leader."""
    world.link.reports.raft = {"leader": 0}
    world.gateway.dispatcher.leader.known = False
    client.get("/readyz/linearizable_read")
    world.applied(world.link.apply[-1], pb.StatusResponse(leader=7).SerializeToString())
    world.applied(world.link.apply[-1], b"")
    assert said(client.got()) == (200, b"ok\n")


@pytest.mark.parametrize("path", ["/livez", "/health?exclude=NOSPACE&serializable=true"])
def test_a_member_that_catches_up_is_alive(client: Client, monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    monkeypatch.setattr(HealthChecks, "awaits_data", lambda self: True)
    client.get(path)
    assert said(client.got())[0] == 200
    client.get("/readyz/serializable_read")
    assert not client.got(), "it waits for the store"


def test_a_waiting_member_is_alive_and_says_why_it_is_not_ready(
    world: World, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(HealthChecks, "is_waiting", lambda self: True)
    monkeypatch.setattr(HealthChecks, "is_unready", lambda self: True)
    client.get("/livez")
    assert said(client.got()) == (200, b"ok\n")
    client.get("/readyz/serializable_read")
    for _ in range(10):
        world.arrives(Tick())
    assert Method.RANGE not in [call.method for call in world.link.apply], "the read would wait until its timeout"
    world.applied(world.link.apply[-1], pb.StatusResponse(not_ready="it waits").SerializeToString())
    assert said(client.got()) == (503, b"[-]serializable_read failed: kvorum: this member is not ready: it waits\n")


@pytest.mark.parametrize("path", ["/livez", "/readyz", "/health"])
def test_probes_name_a_crash_loop_of_apply_at_once(client: Client, monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    monkeypatch.setattr("cluster.runtime.crash_loops.read", lambda run_dir: ["apply"])
    client.get(path)
    status, body = said(client.got())
    assert (status, b"apply process keeps exiting" in body) == (503, True)


def test_readyz_gives_the_reason_why_a_member_is_not_ready(
    world: World, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(HealthChecks, "is_unready", lambda self: True)
    for path, expected in (("/readyz/linearizable_read", 503), ("/livez", 200)):
        client.get(path)
        world.applied(world.link.apply[-1], b"")
        for _ in range(10):
            world.arrives(Tick())
        if expected == 503:
            world.applied(world.link.apply[-1], pb.StatusResponse(not_ready="its disk is full").SerializeToString())
        status, body = said(client.got())
        assert (status, b"not ready: its disk is full" in body) == (expected, expected == 503)

    client.get("/readyz/linearizable_read")
    world.applied(world.link.apply[-1], b"")
    world.arrives(Tick())
    monkeypatch.setattr(HealthChecks, "is_unready", lambda self: False)
    world.arrives(Tick())
    assert said(client.got())[0] == 200, "a probe right after the first request waits a moment"


def test_an_endpoint_may_be_written_with_a_slash_at_its_end(world: World, client: Client) -> None:
    """Then paths begin with two. etcd redirects them."""
    client.get("//version")
    assert said(client.got())[0] == 200
    client.get("//v3/kv/range", "POST")
    assert world.link.apply[-1].method == Method.RANGE


def test_probes(world: World, client: Client) -> None:
    client.get("/livez")
    world.applied(world.link.apply[-1], b"")
    assert said(client.got()) == (200, b"ok\n")
    client.get("/readyz?verbose&exclude=linearizable_read&exclude=data_corruption&exclude=non_learner")
    world.applied(world.link.apply[-1], b"")
    assert said(client.got()) == (200, b"[+]serializable_read ok\nok\n")
    client.get("/readyz/linearizable_read")
    world.applied(world.link.apply[-1], b"")
    assert said(client.got()) == (200, b"ok\n")
    client.get("/readyz/data_corruption")
    alarms(world, CORRUPT)
    assert said(client.got()) == (503, b"[-]data_corruption failed: alarm activated: CORRUPT\n")
    client.get("/readyz/data_corruption")
    alarms(world, NOSPACE)
    assert said(client.got()) == (200, b"ok\n")
    client.get("/readyz/non_learner")
    world.applied(world.link.apply[-1], pb.StatusResponse(isLearner=True).SerializeToString())
    assert said(client.got()) == (503, b"[-]non_learner failed: not supported for learner\n")
    client.get("/readyz/nothing")
    assert said(client.got()) == (404, b"404 page not found\n")


def test_metrics_fail_without_a_supervisor(world: World, client: Client) -> None:
    client.get("/metrics")
    answer, deadline = b"", time.monotonic() + HANG_SECONDS
    while not answer and time.monotonic() < deadline:  # a thread fetches them
        world.arrives(Tick())
        answer = client.got()
    status, body = said(answer)
    assert (status, body.startswith(b"the supervisor of this node is not responding: ")) == (503, True)


def test_concurrent_scrapes_share_a_fetch(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    release, fetches = threading.Event(), []

    def page(_):
        fetches.append(release.wait(HANG_SECONDS))
        return 200, "text/plain", b"page"

    monkeypatch.setattr(client_pages.MetricsFetcher, "_page", page)
    monkeypatch.setattr(client_pages, "FETCHES_MAX", 50)
    for first in (1, 100):  # the slots become free again
        release.clear()
        fetches.clear()
        clients = [Client(world, number << 32) for number in range(first, first + 51)]
        for client in clients:
            client.get("/metrics")
        assert said(clients.pop().got()) == (503, b"too many pending metrics requests\n")
        release.set()
        deadline = time.monotonic() + HANG_SECONDS
        for client in clients:
            while not (answer := client.got()) and time.monotonic() < deadline:
                world.arrives(Tick())
            assert said(answer) == (200, b"page")
        assert len(fetches) <= 2
    assert world.gateway.json.dispatcher.metrics.refused.value == 2


def test_origins_that_may_ask() -> None:
    world = World(access=Access(origins=("http://a:1", "http://b")))
    client = Client(world)
    for origin, told in (("http://a:1", True), ("http://b", True), ("http://c", False), ("", False)):
        client.post("/v3/nothing", b"", f"Origin: {origin}\r\n" if origin else "")
        got = client.got()
        assert (f"Access-Control-Allow-Origin: {origin}\r\n".encode() in got) == told
        assert (b"Access-Control" in got) == told, "all of them or none"


def test_origins_over_http_2() -> None:
    """Browsers use HTTP/2 over TLS."""
    world = World(access=Access(origins=("http://a:1",)))
    for stream, origin in ((1, b"http://a:1"), (3, b"http://b")):
        head = b"GET /version\0authorization\0t.1\0origin\0" + origin
        event = (CONNECTION | stream, 0, 0, 0, len(head), edge.REQUEST, 0, 0)
        world.front.batches.append(Batch(b"", 0, [event], head))
        world.gateway.turn()
        (answer,) = world.front.said[CONNECTION | stream]
        assert (b"access-control-allow-origin: " + origin in answer.payload) == (stream == 1)


def test_only_whitelisted_host_names_are_accepted() -> None:
    """On every path; not over TLS."""
    world = World(access=Access(hosts=("a", "::1")))
    client = Client(world)
    client.get("/version")
    assert said(client.got())[0] == 200
    for host, status in (("a:99", 200), ("[::1]:2379", 200), ("b", 421), ("b:2379", 421), ("A", 421), ("a.", 421)):
        for path in ("/version", "/v3/kv/put", "/nothing"):
            client.send(f"OPTIONS {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            got = client.got()
            assert said(got)[0] == status, (host, path)
    assert b'request for the host "a."' in got
    client.send(b"GET /version HTTP/1.0\r\n\r\n")
    assert said(client.got())[0] == 421
    secure = Client(world, CONNECTION + (1 << 32))
    world.event(edge.OPENED, secure.id, method=1, status=edge.HTTP1)
    secure.send(b"GET /version HTTP/1.1\r\nHost: b\r\n\r\n")
    assert said(secure.got())[0] == 200


@pytest.mark.parametrize(
    ("headers", "flags", "token"),
    [
        ("", 0, b""),
        ("Authorization: Bearer t.1\r\n", edge.AUTHORIZATION, b"Bearer t.1"),
        ("Grpc-Metadata-Authorization: t.1\r\n", edge.AUTHORIZATION, b"t.1"),
        ("Grpc-Metadata-Token: t.1\r\nAuthorization: t.2\r\n", edge.TOKEN, b"t.1"),
        ("Authorization: t\r\nGrpc-Metadata-Hasleader: true\r\n", edge.AUTHORIZATION | edge.HAS_LEADER, b"t"),
    ],
)
def test_a_token_becomes_metadata(
    world: World, client: Client, monkeypatch: pytest.MonkeyPatch, headers: str, flags: int, token: bytes
) -> None:
    """The same metadata as with gRPC: of calls, of streams, and over HTTP/2."""
    seen: list[tuple[int, bytes]] = []
    dispatcher = world.gateway.dispatcher
    monkeypatch.setattr(dispatcher, "on_call", lambda id, method, payload, flags, token: seen.append((flags, token)))
    monkeypatch.setattr(dispatcher, "on_stream", lambda id, method, flags, token: seen.append((flags, token)))
    client.post("/v3/kv/range", b"{}", headers)
    Client(world, OTHER).post("/v3/watch", b"{}", headers)
    assert seen == [(flags, token)] * 2
    more = [part.encode() for line in headers.split("\r\n")[:-1] for part in line.lower().split(": ", 1)]
    head = b"\0".join([b"POST /v3/kv/range", *more])
    batch = Batch(b"", 0, [(7 << 32 | 1, 0, 0, 2, len(head), edge.REQUEST, 0, 0)], b"{}" + head)
    world.front.batches.append(batch)
    world.gateway.turn()
    assert seen[2:] == [(flags, token.lower())]
