"""Which ends of a call count as failures, and which time counts as latency, for gRPC (the real edge) and for JSON."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest
from h2.errors import ErrorCodes

from cluster.gateway.call_counter import CallCounter
from cluster.gateway.gateway_link import ResponseFrame
from cluster.gateway.gatewayd import Gateway
from cluster.gateway.methods import methods
from cluster.ipc.message_types import Tick
from cluster.runtime.call_counts import ENDED, LASTED, LASTED_MS, Counts
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from native import edge
from tests.gateway.harness import Link, World
from tests.gateway.http import jsonclient
from tests.gateway.real_edge import Client, Node, running

PATHS = {one.path.rpartition("/")[2]: one.path for one in methods() if "Health" not in one.path}
LOCK = pb.LockRequest(name=b"l", lease=7).SerializeToString()
JSON_LOCK = b'{"name":"bA==","lease":7}'
ONE_SECOND = "Grpc-Timeout: 1S\r\n"


def row_in(counts: Counts | None, name: str) -> list[int]:
    assert counts is not None
    return next(row for key, row in counts.items() if key[-1] == PATHS[name])


def row_of(at: Node | World, name: str) -> list[int]:
    front = at.edge if isinstance(at, Node) else at.front
    return row_in(CallCounter(front, at.gateway.dispatcher.json_calls).changed_counts(), name)


def codes(row: list[int]) -> dict[int, int]:
    return {code: count for code, count in enumerate(row[ENDED]) if count}


def queue_behind_a_holder(gateway: Gateway, link: Link, until: Callable[[Callable[[], object]], None]) -> None:
    """Respond as apply to a Lock or Campaign, until it watches the key of the holder."""
    holder = pb.RangeResponse(kvs=[pb.KeyValue(key=b"l/1", create_revision=2)])
    responses = [pb.ResponseOp(), pb.ResponseOp(response_range=holder)]
    joined = pb.TxnResponse(header=pb.ResponseHeader(revision=3), succeeded=True, responses=responses)
    for method, response in ((Method.TXN, joined), (Method.RANGE, holder)):
        until(lambda: link.apply)
        request = link.apply.pop(0)
        assert request.method == method
        link.arriving.append(
            ResponseFrame(wire.encode(method, Kind.REPLY, 0, request.id, response.SerializeToString()))
        )
        gateway.turn()
    until(lambda: link.watch)


# ---- gRPC


@pytest.fixture
def node() -> Iterator[Node]:
    with running() as started:
        yield started


@pytest.fixture
def client(node: Node) -> Iterator[Client]:
    with closing(Client(node)) as connected:
        yield connected


def ended(client: Client, name: str) -> dict[int, int]:
    client.until(lambda: codes(row_of(client.node, name)))
    return codes(row_of(client.node, name))


def reset(client: Client, stream: int) -> None:
    client.h2.reset_stream(stream, ErrorCodes.CANCEL)
    client.flush()


def reset_with_an_error(client: Client, stream: int) -> None:
    client.h2.reset_stream(stream, ErrorCodes.INTERNAL_ERROR)
    client.flush()


def disconnect(client: Client, stream: int) -> None:
    client.socket.shutdown(socket.SHUT_RDWR)


LEAVING = [reset, reset_with_an_error, disconnect]


@pytest.mark.parametrize("leave", LEAVING)
@pytest.mark.parametrize("name", ["Put", "Range", "Lock"])
def test_a_call_abandoned_early_is_canceled(client: Client, name: str, leave: Callable[[Client, int], None]) -> None:
    stream = client.call(LOCK if name == "Lock" else b"", PATHS[name], grpc_timeout="1H")
    client.at_apply()
    leave(client, stream)
    assert ended(client, name) == {Code.CANCELLED: 1}


@pytest.mark.integration
@pytest.mark.parametrize("leave", [reset, disconnect])
@pytest.mark.parametrize("name", ["Put", "Range", "Lock"])
def test_a_call_abandoned_just_before_its_deadline_has_failed(
    client: Client, name: str, leave: Callable[[Client, int], None]
) -> None:
    """On a slow machine the edge's own timer comes first, which has other codes for writes."""
    stream = client.call(LOCK if name == "Lock" else b"", PATHS[name], grpc_timeout="500m")
    client.at_apply()
    time.sleep(0.46)
    leave(client, stream)
    assert ended(client, name).keys() <= {Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE, Code.UNKNOWN}


@pytest.mark.integration
@pytest.mark.parametrize("leaves", [True, False])
@pytest.mark.parametrize("name", ["Lock", "Campaign"])
def test_a_wait_until_the_deadline_is_neither_failure_nor_latency(
    node: Node, client: Client, name: str, leaves: bool
) -> None:
    began = time.monotonic()
    stream = client.call(LOCK, PATHS[name], grpc_timeout="1S")
    queue_behind_a_holder(node.gateway, node.link, client.until)
    client.turn()
    queued_ms = 1000 * (time.monotonic() - began)
    if leaves:
        time.sleep(0.96)
        reset(client, stream)
    else:
        assert client.result(stream)[:2] == (Code.UNKNOWN, "etcdserver: request timed out")
    assert ended(client, name) == {Code.CANCELLED: 1}
    assert sum(row_of(node, name)[LASTED]) == 1
    assert row_of(node, name)[LASTED_MS] <= queued_ms + 1


@pytest.mark.parametrize("name", ["Watch", "LeaseKeepAlive", "Observe"])
def test_an_endless_stream_is_canceled_by_its_deadline(client: Client, name: str) -> None:
    stream = client.open(PATHS[name], grpc_timeout="1m")
    assert client.result(stream)[0] == Code.DEADLINE_EXCEEDED
    assert ended(client, name) == {Code.CANCELLED: 1}


def test_an_oversized_request_is_no_failure_of_the_server(client: Client) -> None:
    stream = client.open(PATHS["Put"])
    client.h2.send_data(stream, b"\0" + (1 << 30).to_bytes(4, "big"))
    assert client.result(stream)[0] == Code.RESOURCE_EXHAUSTED
    assert ended(client, "Put") == {Code.INVALID_ARGUMENT: 1}


@pytest.mark.parametrize("in_parts", [False, True])
@pytest.mark.parametrize(("size", "timed"), [(edge.BULK_BYTES, 1), (edge.BULK_BYTES + 1, 0)])
def test_a_bulk_response_is_not_timed(node: Node, client: Client, size: int, timed: int, in_parts: bool) -> None:
    client.call(b"", PATHS["Range"])
    if in_parts:
        node.respond(client.at_apply(), size.to_bytes(4, "little") + bytes(size), 1, Kind.PART)
    else:
        node.respond(client.at_apply(), bytes(size))
    assert ended(client, "Range") == {Code.OK: 1}
    assert sum(row_of(node, "Range")[LASTED]) == timed


# ---- JSON


@pytest.fixture
def world() -> World:
    return World()


def pass_the_deadline(world: World) -> None:
    for _ in range(11):
        world.now += 0.1
        world.arrives(Tick())


@pytest.mark.parametrize(
    ("path", "body", "name", "code"),
    [
        ("/v3/kv/put", b"{}", "Put", Code.DEADLINE_EXCEEDED),
        ("/v3/kv/range", b"{}", "Range", Code.DEADLINE_EXCEEDED),
        ("/v3/lock/lock", JSON_LOCK, "Lock", Code.DEADLINE_EXCEEDED),
        ("/v3/watch", b'{"create_request":{"key":"Zm9v"}}', "Watch", Code.CANCELLED),
    ],
)
def test_a_json_call_without_a_response_reaches_its_deadline(
    world: World, path: str, body: bytes, name: str, code: int
) -> None:
    jsonclient.Client(world).post(path, body, ONE_SECOND)
    pass_the_deadline(world)
    assert codes(row_of(world, name)) == {code: 1}


@pytest.mark.parametrize(
    ("headers", "seconds", "code"),
    [(ONE_SECOND, 0.9, Code.CANCELLED), (ONE_SECOND, 0.95, Code.DEADLINE_EXCEEDED), ("", 100, Code.CANCELLED)],
)
def test_a_json_client_disconnects(world: World, headers: str, seconds: float, code: int) -> None:
    client = jsonclient.Client(world)
    client.post("/v3/kv/put", b"{}", headers)
    counter = CallCounter(world.front, world.gateway.dispatcher.json_calls)
    assert codes(row_in(counter.changed_counts(), "Put")) == {}
    world.now += seconds
    world.event(edge.CLOSED, client.id)
    assert codes(row_in(counter.changed_counts(), "Put")) == {code: 1}


def test_a_json_lock_that_waits_until_its_deadline_is_neither_failure_nor_latency(world: World) -> None:
    client = jsonclient.Client(world)
    client.post("/v3/lock/lock", JSON_LOCK, ONE_SECOND)
    world.now += 0.02
    queue_behind_a_holder(world.gateway, world.link, lambda _: world.run())
    pass_the_deadline(world)
    assert jsonclient.said(client.got())[0] == 504
    assert codes(row_of(world, "Lock")) == {Code.CANCELLED: 1}
    assert row_of(world, "Lock")[LASTED_MS] == 20


def test_a_bulk_response_in_json_is_not_timed(world: World) -> None:
    jsonclient.Client(world).post("/v3/kv/range", b"{}")
    found = pb.RangeResponse(kvs=[pb.KeyValue(value=bytes(edge.BULK_BYTES))])
    world.applied(world.link.apply[0], found.SerializeToString())
    assert codes(row_of(world, "Range")) == {Code.OK: 1}
    assert sum(row_of(world, "Range")[LASTED]) == 0
