"""HTTP/1.1 at the JSON gateway: pieces, pipelining, bounds, the end of connections. No sockets."""

from __future__ import annotations

import json
from itertools import zip_longest

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.gateway.gateway_link import Disconnected
from cluster.gateway.http import http1
from cluster.gateway.http.http1 import HEAD_BYTES_MAX, PIPELINED_BYTES_MAX
from cluster.ipc.message_types import Tick
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind
from native import edge
from storage.sizes.memory import SIZES
from tests.gateway.harness import World
from tests.gateway.http.jsonclient import CONNECTION, OTHER, Client, said


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def client(world: World) -> Client:
    return Client(world)


@pytest.mark.parametrize("size", [1, 3, 50])
def test_bytes_may_arrive_in_any_pieces(world: World, client: Client, size: int) -> None:
    request = (
        b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
        b'9\r\n{"key":"Z\r\n14\r\nm9v","value":"YmFy"}\r\n0\r\n\r\n'
    )
    for at in range(0, len(request), size):
        client.send(request[at : at + size])
    (call,) = world.link.apply
    assert pb.PutRequest.FromString(call.payload) == pb.PutRequest(key=b"foo", value=b"bar")


def test_pipelined_requests_are_answered_in_order(world: World, client: Client) -> None:
    one = b"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: 14\r\n\r\n" + b'{"key":"Zm9v"}'
    client.send(one + b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n" + one)
    assert len(world.link.apply) == 1
    assert client.got() == b""
    world.applied(world.link.apply[0], pb.RangeResponse(count=1).SerializeToString())
    got = client.got()
    assert got.index(b'{"count":"1"}') < got.index(b'"etcdserver"')
    assert len(world.link.apply) == 2
    world.applied(world.link.apply[1], pb.RangeResponse(count=2).SerializeToString())
    assert said(client.got()) == (200, b'{"count":"2"}')


def test_a_connection_with_too_many_pipelined_bytes_is_paused(world: World, client: Client) -> None:
    client.post("/v3/kv/range", b'{"key":"Zm9v"}')
    many = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n" * 2000
    assert len(many) > PIPELINED_BYTES_MAX
    client.send(many)
    assert (client.told(edge.PAUSE), client.told(edge.RESUME)) == (1, 0)
    world.applied(world.link.apply[0], b"")
    assert (client.told(edge.PAUSE), client.told(edge.RESUME)) == (1, 1)
    assert client.got().count(b"HTTP/1.1 200 OK") == 2001
    assert world.gateway.json.held == 0


RANGE = b"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n\r\n" + b"{}".ljust(1000)


def test_a_client_that_pipelines_without_end_is_not_read_faster_than_it_is_served(world: World, client: Client) -> None:
    for _ in range(300):
        if client.told(edge.PAUSE) == client.told(edge.RESUME):
            client.send(RANGE * 50)
        else:
            world.applied(world.link.apply.pop(), b"")
        assert world.gateway.json.held <= PIPELINED_BYTES_MAX + 51 * len(RANGE)
    assert client.told(edge.RESUME) > 2


def test_a_paused_connection_is_read_again_for_the_rest_of_a_large_request(world: World, client: Client) -> None:
    head = b"GET /version HTTP/1.1\r\nHost: a\r\nLarge: " + b"x" * 2 * PIPELINED_BYTES_MAX
    client.send(RANGE + head)
    assert (client.told(edge.PAUSE), client.told(edge.RESUME)) == (1, 0)
    world.applied(world.link.apply.pop(), b"")
    assert client.told(edge.RESUME) == 1
    client.send(b"\r\n\r\n")
    assert client.got().count(b"HTTP/1.1 200 OK") == 2


def test_a_write_that_has_reached_apply_never_ends_with_408(world: World, client: Client) -> None:
    """408 says that the request was not complete, so HTTP libraries resend it."""
    client.get("/version")
    world.event(edge.BLOCKED, CONNECTION)
    client.post("/v3/kv/put", b'{"key":"Zm9v"}')
    world.event(edge.WRITABLE, CONNECTION)
    put = world.link.apply.pop()
    client.got()
    for _ in range(2 * int(http1.HEAD_SECONDS / 0.1)):
        world.arrives(Tick())
    world.applied(put, b"")
    assert said(client.got()) == (200, b"{}")


def test_each_pipelined_request_has_a_deadline_of_its_own(world: World, client: Client) -> None:
    request = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n"
    client.send(request[:5])
    for _ in range(2 * int(http1.HEAD_SECONDS / 0.1)):
        client.send(request[5:] + request[:5])
        world.arrives(Tick())
    assert not client.closed


def test_the_edge_is_told_when_a_connection_waits_for_a_request(world: World, client: Client) -> None:
    client.post("/v3/kv/range", b'{"key":"Zm9v"}')
    client.send(b"GET /version HTTP/1.1\r\n")
    assert client.told(edge.IDLE) == 0
    world.applied(world.link.apply[0], b"")
    assert client.told(edge.IDLE) == 0, "the next request has begun"
    client.send(b"Host: a\r\n\r\n")
    (told,) = [one for one in world.front.said[client.id] if one.kind == edge.IDLE]
    assert told.status == 3
    client.get("/version")
    assert client.told(edge.IDLE) == 2


def test_no_request_is_begun_while_the_client_does_not_read(world: World, client: Client) -> None:
    world.event(edge.BYTES, CONNECTION, payload=b"GET /version HTTP/1.1\r\nHost: a\r\n")
    world.event(edge.BLOCKED, CONNECTION)
    client.send(b"\r\nGET /version HTTP/1.1\r\nHost: a\r\n\r\n")
    assert client.got() == b""
    world.event(edge.WRITABLE, CONNECTION)
    assert client.got().count(b"HTTP/1.1 200 OK") == 2


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"garbage\r\n\r\n", b"400"),
        (b"GET /version HTTP/1.1\r\n\r\n", b"400"),
        (b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: x\r\n\r\n", b"400"),
        (b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip\r\n\r\n", b"501"),
        (b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", b"400"),
        (b"GET /version HTTP/1.1\r\nHost: a\r\nX: " + b"y" * (HEAD_BYTES_MAX + 1), b"431"),
    ],
    ids=["garbage", "no host", "no length", "encoding", "chunk", "head"],
)
def test_invalid_http_gets_an_error_and_closes_the_connection(
    world: World, client: Client, sent: bytes, status: bytes
) -> None:
    other = Client(world, OTHER)
    other.post("/v3/kv/range", b'{"key":"Zm9v"}')
    client.send(sent)
    assert client.got().startswith(b"HTTP/1.1 " + status)
    assert client.closed
    assert world.gateway.json.held == 14 + len(b"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: 14\r\n\r\n")
    client.send(b"more of it")
    assert client.got() == b""
    world.event(edge.CLOSED, CONNECTION)
    world.applied(world.link.apply[0], b"")
    assert said(other.got()) == (200, b"{}")


PIECES = st.lists(
    st.binary(max_size=30)
    | st.sampled_from(
        [
            *(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n", b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\n", b"\r\n"),
            *(b"Content-Length: 2\r\n\r\n", b"{}", b"Transfer-Encoding: chunked\r\n\r\n", b"2\r\n{}\r\n", b"0\r\n\r\n"),
            *(b"POST /v3/watch HTTP/1.1\r\nHost: a\r\n", b"Expect: 100-continue\r\n", b"Upgrade: websocket\r\n"),
            *(b"CONNECT a:1 HTTP/1.1\r\nHost: a\r\n\r\n", b"Connection: close\r\n", b"HEAD /health HTTP/1.0\r\n\r\n"),
            *(b"OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n", b"GET /readyz?%ff=&&=x HTTP/1.1\r\nHost: a\r\n\r\n"),
        ]
    ),
    max_size=12,
)


@settings(max_examples=150, deadline=None)
@given(PIECES, st.lists(st.sampled_from(["tick", "answer", "blocked", "writable", "half", "lost"]), max_size=12))
def test_other_connections_are_served_whatever_one_sends(pieces: list[bytes], between: list[str]) -> None:
    world = World()
    client, other = Client(world), Client(world, OTHER)
    half = False
    for piece, then in zip_longest(pieces, between):
        if piece and not half:
            client.send(piece)
        if then == "tick":
            world.arrives(Tick())
        elif then == "answer" and world.link.apply:
            world.applied(world.link.apply[-1], b"")
        elif then in ("blocked", "writable", "half"):
            kind = {"blocked": edge.BLOCKED, "writable": edge.WRITABLE, "half": edge.HALF_CLOSED}[then]
            world.event(kind, CONNECTION)
            half |= then == "half"
        elif then == "lost":
            world.arrives(Disconnected("apply"))
            world.arrives(Disconnected("watch"))
    other.get("/version")
    assert said(other.got())[0] == 200
    world.event(edge.CLOSED, CONNECTION)
    assert world.gateway.json.held == 0
    assert len(world.gateway.json) == 1
    opened = [record.kind for record in world.link.watch]
    assert opened.count(Kind.STREAM_OPEN) - opened.count(Kind.STREAM_CLOSE) in (0, between.count("lost"))


def test_an_incomplete_request_times_out(world: World, client: Client) -> None:
    """However slowly it is sent. An idle connection, and one with a complete request, stay open."""
    world.link.reports.raft = {"others_can_serve": 0}  # apply never responds here, which would send clients away
    body, idle, waiting = Client(world, OTHER), Client(world, 7 << 32), Client(world, 8 << 32)
    body.send(b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 9000\r\n\r\n{")
    client.send(b"GET /ver")
    idle.get("/version")
    waiting.post("/v3/kv/range", b'{"key":"Zm9v"}')
    for owing, seconds in ((client, http1.HEAD_SECONDS), (body, http1.BODY_SECONDS - http1.HEAD_SECONDS)):
        for tick in range(int(seconds / 0.1)):
            assert not owing.closed, tick
            world.arrives(Tick())
            owing.send(b"s")
        assert owing.closed
        assert owing.got().startswith(b"HTTP/1.1 408")
    assert not idle.closed
    assert not waiting.closed


def test_the_bytes_of_all_requests_together_are_bounded(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SIZES, "arriving", 100_000)
    clients = [Client(world, number << 32) for number in range(1, 6)]
    for client in clients:
        client.send(b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n")
    for client in clients:
        client.send(bytes(30_000))
    assert world.gateway.json.held <= 100_000
    assert [client.got()[:12] for client in clients if client.closed] == [b"HTTP/1.1 503"] * 2
    whole, new = Client(world, 8 << 32), Client(world, 9 << 32)
    new.send(b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n" + bytes(30_000))
    assert new.got()[:12] == b"HTTP/1.1 503"
    whole.get("/version?" + "x" * 30_000)
    assert said(whole.got())[0] == 200, "who asks for nothing that is kept is served"
    less = Client(world, 10 << 32)
    less.send(b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n" + bytes(20_000))
    assert not less.closed, "whoever holds more makes room"
    assert sum(client.closed for client in clients) == 3
    assert world.gateway.json.dispatcher.metrics.refused.value == 4


def test_half_closed_connections(world: World, client: Client) -> None:
    """A complete request is answered, an incomplete one gets an error, and an idle connection is closed."""
    client.post("/v3/kv/range", b'{"key":"Zm9v"}')
    world.event(edge.HALF_CLOSED, CONNECTION)
    assert not client.closed
    world.applied(world.link.apply[0], b"")
    assert said(client.got()) == (200, b"{}")
    assert client.closed
    broken = Client(world, OTHER)
    broken.send(b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n{")
    world.event(edge.HALF_CLOSED, OTHER)
    assert broken.got().startswith(b"HTTP/1.1 400")
    assert broken.closed


def test_http_1_0_and_close(client: Client, world: World) -> None:
    client.send(b"GET /version HTTP/1.0\r\n\r\n")
    assert b"200 OK" in client.got()
    assert client.closed
    other = Client(world, OTHER)
    other.send(b"GET /version HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
    assert b"Connection: close" in other.got()
    assert other.closed


def test_expect_continue(world: World, client: Client) -> None:
    client.send(b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n")
    assert client.got() == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.send(b"{}")
    assert world.link.apply


def test_requests_fail_when_apply_ends(world: World, client: Client) -> None:
    one = b"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}"
    client.send(one)
    world.arrives(Disconnected("apply"))
    status, body = said(client.got())
    assert (status, json.loads(body)["code"]) == (503, 14)


def test_draining_closes_connections_after_their_answer(world: World, client: Client) -> None:
    idle, watching = Client(world, OTHER), Client(world, 7 << 32)
    idle.get("/version")
    watching.post("/v3/watch", b'{"create_request":{"key":"Zm9v"}}')
    client.post("/v3/kv/range", b'{"key":"Zm9v"}')
    world.gateway.drain()
    world.run()
    assert (client.closed, idle.closed, watching.closed) == (False, True, True)
    world.applied(world.link.apply[0], b"")
    assert said(client.got()) == (200, b"{}")
    assert client.closed


def test_a_client_that_disconnects_gets_no_answer(world: World, client: Client) -> None:
    client.post("/v3/kv/put", b'{"key":"Zm9v"}')
    other = Client(world, OTHER)
    other.get("/health")
    for id in (CONNECTION, OTHER):
        world.event(edge.CLOSED, id)
    for call in list(world.link.apply):
        world.applied(call, b"")
    assert client.got() == other.got() == b""
    assert len(world.gateway.json) == 0
    assert world.gateway.json.held == 0
