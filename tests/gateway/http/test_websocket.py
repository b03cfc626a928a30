"""WebSockets at the gateway. Its edge, apply and watch only record what they get; the client is wsproto."""

from __future__ import annotations

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from wsproto import ConnectionType
from wsproto.connection import Connection
from wsproto.events import CloseConnection, Message, Ping, Pong, TextMessage

from cluster.gateway.gateway_link import Disconnected, WatchFrame
from cluster.gateway.http.handlers import Request
from cluster.gateway.http.websocket import _bridged
from cluster.ipc.message_types import Tick
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native import edge
from tests.gateway.harness import World
from tests.gateway.http.jsonclient import CONNECTION, Client, said
from tests.gateway.http.sockets import ASKING, CREATE, KEY, Socket


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def client(world: World) -> Client:
    return Client(world)


def watched(world: World, payload: pb.WatchResponse) -> None:
    stream = world.link.watch[0].id
    world.arrives(WatchFrame(wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, stream, payload.SerializeToString())))


def test_a_large_line_is_one_message_in_fragments(world: World, client: Client) -> None:
    """Its pieces end within characters."""
    socket, reason = Socket(client, "/v3/watch"), "\u20ac" * 30_000
    socket.say(CREATE)
    watched(world, pb.WatchResponse(cancel_reason=reason))
    fragments = [event for event in socket.told() if isinstance(event, TextMessage)]
    assert [one.message_finished for one in fragments] == [False, False, True]
    assert "".join(one.data for one in fragments) == f'{{"result":{{"cancel_reason":"{reason}"}}}}'


def test_a_watch(world: World, client: Client) -> None:
    """The key and its answer are those in RFC 6455, 1.3."""
    socket = Socket(client, "/v3/watch")
    assert socket.head == (
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        b"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
    )
    socket.say(CREATE, CREATE + CREATE)
    assert [record.kind for record in world.link.watch] == [Kind.STREAM_OPEN] + [Kind.STREAM_MESSAGE] * 3
    watched(world, pb.WatchResponse(created=True))
    watched(world, pb.WatchResponse(watch_id=1, created=True))
    assert socket.texts() == [{"result": {"created": True}}, {"result": {"watch_id": "1", "created": True}}]
    client.send(socket.frames.send(Ping(payload=b"there?")))
    assert socket.told() == [Pong(payload=b"there?")]
    client.send(socket.frames.send(CloseConnection(code=1001, reason="going")))
    assert socket.told() == [CloseConnection(code=1001, reason="going")]
    assert client.closed
    assert world.link.watch[-1].kind == Kind.STREAM_CLOSE
    assert world.gateway.json.held == 0


def test_messages_may_arrive_in_pieces_and_with_the_handshake(world: World, client: Client) -> None:
    frames = Connection(ConnectionType.CLIENT)
    parts = [CREATE[:9], CREATE[9:20], CREATE[20:]]
    sent = b"".join(frames.send(Message(data=part, message_finished=part is parts[-1])) for part in parts)
    Socket(client, "/v3/watch", ahead=sent[:20])
    for byte in sent[20:]:
        client.send(bytes([byte]))
    assert [record.kind for record in world.link.watch] == [Kind.STREAM_OPEN, Kind.STREAM_MESSAGE]
    assert pb.WatchRequest.FromString(world.link.watch[1].payload).create_request.key == b"foo"


def test_keep_alives(world: World, client: Client) -> None:
    socket = Socket(client, "/v3/lease/keepalive")
    client.send(socket.frames.send(Message(data=b'{"ID":"7"}')))
    (renewal,) = world.link.apply
    world.applied(renewal, pb.LeaseKeepAliveResponse(ID=7, TTL=9).SerializeToString())
    assert socket.texts() == [{"result": {"ID": "7", "TTL": "9"}}]


@pytest.mark.parametrize(
    ("path", "says", "told"),
    [
        ("/v3/watch", "x", '{"error":"invalid character \'x\' looking for beginning of value","code":2'),
        ("/v3/nothing", "", '{"code":5,"message":"Not Found"'),
    ],
)
def test_an_error_is_sent_and_closes_the_socket(world: World, client: Client, path: str, says: str, told: str) -> None:
    socket = Socket(client, path)
    if says:
        socket.say(says)
    message, end = socket.told()
    assert isinstance(message, TextMessage)
    assert message.data.startswith(told)
    assert isinstance(end, CloseConnection)
    assert end.code == 1000
    assert client.closed


def test_the_end_of_a_stream_closes_the_socket(world: World, client: Client) -> None:
    socket = Socket(client, "/v3/watch")
    socket.say(CREATE)
    world.arrives(Disconnected("watch"))
    message, end = socket.told()
    assert isinstance(message, TextMessage)
    assert json.loads(message.data)["error"]["grpc_code"] == 14
    assert isinstance(end, CloseConnection)
    assert client.closed


def test_a_closed_socket_ends_its_stream(world: World, client: Client) -> None:
    for how in (edge.CLOSED, edge.HALF_CLOSED):
        Socket(client, "/v3/watch").say(CREATE)
        world.event(how, client.id)
        assert world.link.watch[-1].kind == Kind.STREAM_CLOSE
        client = Client(world, client.id + (1 << 32))
    assert len(world.gateway.json) == 1  # until the edge reports that it is closed
    assert world.gateway.json.held == 0


def test_a_slow_reader_is_paused(world: World, client: Client) -> None:
    Socket(client, "/v3/watch").say(CREATE)
    world.event(edge.BLOCKED, client.id)
    world.event(edge.WRITABLE, client.id)
    assert [record.kind for record in world.link.watch[2:]] == [Kind.STREAM_PAUSE, Kind.STREAM_RESUME]


def test_a_message_without_an_end_has_a_bound(world: World, client: Client) -> None:
    socket = Socket(client, "/v3/watch")
    piece = socket.frames.send(Message(data='{"create_request":' + " " * 1_000_000, message_finished=False))
    for _ in range(5):
        client.send(piece)
        piece = socket.frames.send(Message(data=" " * 1_000_000, message_finished=False))
    assert client.closed
    assert world.gateway.json.held == 0


@pytest.mark.parametrize(
    ("method", "more", "status"),
    [
        ("POST", ASKING + KEY, 405),
        ("GET", ASKING, 400),
        ("GET", ASKING.replace("13", "8") + KEY, 400),
        ("GET", ASKING.replace("websocket", "h2c") + KEY, 501),
        ("GET", ASKING.replace("keep-alive, Upgrade", "keep-alive") + KEY, 501),
    ],
)
def test_handshakes_that_fail(world: World, client: Client, method: str, more: str, status: int) -> None:
    """The connection stays usable."""
    client.send(f"{method} /v3/watch HTTP/1.1\r\nHost: a\r\n{more}\r\n".encode())
    got = client.got()
    assert said(got)[0] == status
    assert (b"Sec-WebSocket-Version: 13\r\n" in got) == (status < 500)
    client.get("/version")
    assert said(client.got())[0] == 200


def test_only_the_gateways_paths_have_sockets(client: Client) -> None:
    client.send(f"GET /version HTTP/1.1\r\nHost: a\r\n{ASKING}{KEY}\r\n".encode())
    assert said(client.got())[0] == 200


def test_what_a_browser_can_set_comes_along() -> None:
    def bridged(**headers: str) -> dict[str, str]:
        named = {name.replace("_", "-"): text for name, text in headers.items()}
        return _bridged(Request("GET", "/v3/watch", named, False, 0)).headers

    assert bridged(origin="http://a", grpc_timeout="1S", grpc_metadata_hasleader="true") == {"origin": "http://a"}
    assert bridged(sec_websocket_protocol="Bearer, t.1") == {"authorization": "Bearer t.1"}
    assert bridged(sec_websocket_protocol="Bearer, t.1", cookie="a=b; token=t.2") == {"authorization": "Bearer t.2"}
    assert bridged(cookie="\x7f") == {}
    assert bridged(cookie='mytoken=a;token="t.3" ; token=t.4') == {"authorization": "Bearer t.3"}
    assert bridged(cookie='other={"a": 1}; token=t.5') == {"authorization": "Bearer t.5"}
    assert bridged(cookie="a=" * 400_000 + '"; token=t.6') == {"authorization": "Bearer t.6"}, "in linear time"


def test_a_token_is_a_subprotocol(client: Client) -> None:
    socket = Socket(client, "/v3/watch", "Sec-WebSocket-Protocol: Bearer, t.1\r\n")
    assert b"\r\nSec-WebSocket-Protocol: Bearer" in socket.head


@pytest.mark.integration
@settings(deadline=None, max_examples=300)
@given(st.lists(st.binary(max_size=40), max_size=8), st.booleans())
def test_any_bytes_are_answered_or_close_the_socket(pieces: list[bytes], masked: bool) -> None:
    world = World()
    client = Client(world, CONNECTION)
    socket = Socket(client, "/v3/watch")
    for piece in pieces:
        client.send(socket.frames.send(Message(data=piece)) if masked else piece)
        world.arrives(Tick())
    socket.told()
    other = Client(world, CONNECTION + (1 << 32))
    other.get("/version")
    assert said(other.got())[0] == 200
