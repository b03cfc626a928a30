"""Noisy HTTP clients beside a short call. The clock counts work: converted bytes, decoded values, parsed events."""

from __future__ import annotations

import base64
import json
from collections import Counter
from collections.abc import Callable, Iterator

import h11
import pytest
from google.protobuf.message import Message

from cluster.gateway.gateway_link import ResponseFrame, WatchFrame
from cluster.http import http1, json_exchange, json_output, json_room, json_text
from cluster.ipc.message_types import Tick
from cluster.scheduler import TURN_SECONDS
from kvorum import etcd_pb2 as pb
from kvorum import json_codec, wire
from kvorum.wire import Kind, Method
from native import edge
from native.edge import Batch
from tests.gateway.harness import CALL, World
from tests.http.jsonclient import Client, said

BUDGET = 2 << 20
STEP_SECONDS_MAX = 0.001


class Noisy(World):
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__(bytes_max=BUDGET)
        self.counts = Counter[str]()
        self._connections = 100
        next_event, in_c = h11.Connection.next_event, edge.json_key_values

        def text_of(message: Message) -> str:
            self.counts["conversions"] += 1
            self.cpu += STEP_SECONDS_MAX * message.ByteSize() / json_text.SLICE_BYTES
            return json_codec.text_of(message)

        def json_key_values(data: bytes, at: int, end: int, room: int) -> tuple[bytes, int]:
            self.cpu += STEP_SECONDS_MAX
            return in_c(data, at, end, room)

        def filling(message: Message, text: bytes) -> Iterator[None]:
            for _ in json_codec.filling(message, text):
                self.cpu += STEP_SECONDS_MAX / json_exchange.STEP_VALUES
                yield

        def parse(connection: h11.Connection) -> object:
            self.cpu += STEP_SECONDS_MAX / 2 / http1.STEP_EVENTS
            return next_event(connection)

        monkeypatch.setattr(json_text, "text_of", text_of)
        monkeypatch.setattr(edge, "json_key_values", json_key_values)
        monkeypatch.setattr(json_text, "KEY_VALUES_BYTES", json_text.SLICE_BYTES)
        monkeypatch.setattr(json_exchange, "filling", filling)
        monkeypatch.setattr(h11.Connection, "next_event", parse)

    def client(self, address: bytes = b"10.0.0.1") -> Client:
        self._connections += 1
        self.event(edge.OPENED, self._connections << 32, payload=address + b":1", status=edge.HTTP1)
        return Client(self, self._connections << 32)

    def turn(self) -> None:
        before = self.cpu
        self.gateway.turn()
        assert self.cpu - before < TURN_SECONDS + 2 * STEP_SECONDS_MAX

    def sends(self, client: Client, data: bytes) -> None:
        """The bytes arrive with the next turn."""
        self.front.batches.append(Batch(b"", 0, [(client.id, 0, 0, len(data), 0, edge.BYTES, 0, 0)], data))

    def responds(self, call: wire.Record, payload: bytes) -> None:
        self.link.arriving.append(ResponseFrame(wire.encode(call.method, Kind.REPLY, 0, call.id, payload)))

    def calls_of(self, client: Client) -> list[wire.Record]:
        return [call for call in self.link.apply if call.id >> 32 == client.id >> 32]

    def ticks(self, count: int) -> None:
        for _ in range(count):
            self.arrives(Tick())

    @property
    def held(self) -> int:
        return self.gateway.dispatcher.jobs.held


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Noisy:
    return Noisy(monkeypatch)


def request(path: str, body: bytes) -> bytes:
    return b"POST /v3/%s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s" % (path.encode(), len(body), body)


def listing(size: int) -> pb.RangeResponse:
    return pb.RangeResponse(kvs=[pb.KeyValue(key=b"%06d" % i, value=bytes(988)) for i in range(size // 1000)])


def lists(world: Noisy, count: int, size: int, *, reads: bool = True) -> list[Client]:
    """The responses arrive with the next turn."""
    clients = [world.client() for _ in range(count)]
    for client in clients:
        client.post("/v3/kv/range", b'{"limit":%d}' % size)
        if not reads:
            world.event(edge.BLOCKED, client.id)
    for client in clients:
        for call in world.calls_of(client):
            world.link.apply.remove(call)
            world.responds(call, listing(size).SerializeToString())
    return clients


def watchers(world: Noisy, count: int) -> list[Client]:
    clients = [world.client() for _ in range(count)]
    for client in clients:
        client.post("/v3/watch", b'{"create_request":{"key":"Zm9v"}}')
    return clients


def publish(world: Noisy, value: bytes) -> pb.WatchResponse:
    response = pb.WatchResponse(events=[pb.Event(kv=pb.KeyValue(key=b"foo", value=value))])
    for opened in world.link.watch:
        if opened.kind == Kind.STREAM_OPEN:
            record = wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, opened.id, response.SerializeToString())
            world.link.arriving.append(WatchFrame(record))
    return response


def many_events(world: Noisy) -> None:
    watchers(world, 10)
    for number in range(200):
        publish(world, b"%d" % number * 700)


def large_requests(world: Noisy) -> None:
    for client in [world.client() for _ in range(2)]:
        world.sends(client, request("kv/txn", b'{"compare":[%s{}]}' % (b"{}," * 12_000)))


def pipelines(world: Noisy) -> None:
    world.sends(world.client(), b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n" * 500)


@pytest.mark.parametrize("noise", [lambda world: lists(world, 16, 50_000), many_events, large_requests, pipelines])
@pytest.mark.parametrize("address", [b"10.0.0.1", b"10.0.0.2"])
def test_turns_are_bounded_and_short_calls_wait_for_few(
    world: Noisy, noise: Callable[[Noisy], object], address: bytes
) -> None:
    polite = world.client(address)
    noise(world)
    for _ in range(6):
        world.turn()
    world.front.batches.append(Batch(wire.encode(Method.PUT, Kind.CALL, 0, CALL, b"put"), 1, [], b""))
    world.turn()
    assert CALL in [call.id for call in world.link.apply], "a gRPC call waits for no job"
    world.sends(polite, request("kv/range", b"{}"))
    turns = 0
    while not polite.got():
        turns += 1
        world.turn()
        for call in world.calls_of(polite):
            world.link.apply.remove(call)
            world.responds(call, b"")
    assert turns <= (2 if address == b"10.0.0.2" else 8)
    assert world.gateway.wait_ms == 0, "the noise has not ended yet"


def test_a_large_response_is_written_in_pieces_while_its_client_reads(world: Noisy) -> None:
    (client,) = lists(world, 1, 300_000)
    while not (got := client.got()):
        world.turn()
    world.event(edge.BLOCKED, client.id)
    got += client.got()
    assert len(got) < 2 * json_output.PIECE_BYTES
    world.event(edge.WRITABLE, client.id)
    text = json_codec.text_of(listing(300_000)).encode()
    assert said(got + client.got()) == (200, text)
    assert b"Content-Length: %d\r\n" % len(text) in got
    assert (world.held, client.closed) == (0, False)


@pytest.mark.parametrize("size", [10, 100_000])
def test_an_event_for_many_watchers_is_converted_once_and_is_one_chunk(world: Noisy, size: int) -> None:
    clients = watchers(world, 20)
    line = b'{"result":%s}\n' % json_codec.text_of(publish(world, bytes(size))).encode()
    world.gateway.turn()
    assert world.held <= json_output.memory_of(size + 20)
    world.run()
    assert {said(client.got())[1] for client in clients} == {b"%x\r\n%s\r\n" % (len(line), line)}
    assert world.counts["conversions"] == (1 if size == 10 else 2), "a large one: its key, and its value"
    assert world.held == 0


def test_a_stream_is_paused_while_its_queue_is_long(world: Noisy) -> None:
    (client,) = watchers(world, 1)
    for number in range(100):
        publish(world, b"%03d" % number * 500)
    world.turn()
    assert [record.kind for record in world.link.watch[2:]] == [Kind.STREAM_PAUSE]
    world.run()
    assert [record.kind for record in world.link.watch[2:]] == [Kind.STREAM_PAUSE, Kind.STREAM_RESUME]
    results = [json.loads(line)["result"] for line in client.got().split(b"\r\n") if line.startswith(b"{")]
    assert [int(base64.b64decode(one["events"][0]["kv"]["value"])[:3]) for one in results] == list(range(100))


def serve(world: Noisy, size: int) -> int:
    """Respond to reads until there are none. Returns their number."""
    count = 0
    while calls := [call for call in world.link.apply if call.method == Method.RANGE]:
        world.link.apply.remove(calls[0])
        world.applied(calls[0], listing(size).SerializeToString())
        assert world.held <= BUDGET
        count += 1
    return count


@pytest.mark.parametrize(("count", "size"), [(12, 150_000), (3, BUDGET // 2)])
def test_unread_lists_wait_within_the_budget_and_are_all_served(world: Noisy, count: int, size: int) -> None:
    clients = lists(world, count, size, reads=False)
    world.run()
    assert world.held <= BUDGET
    assert not world.link.apply
    (light,) = lists(world, 1, 60_000)
    (late,) = lists(world, 1, size)
    world.run()
    assert said(light.got())[0] == 200
    for client in clients:
        world.event(edge.WRITABLE, client.id)
    repeated = serve(world, size) - 1  # the late read has waited before its only attempt
    assert 1 < repeated == world.gateway.metrics.reads_repeated.value
    text = json_codec.text_of(listing(size)).encode()
    assert {said(client.got()) for client in (*clients, late)} == {(200, text)}
    assert world.held == 0


def test_a_response_in_parts_is_joined_or_cancelled_at_its_first(world: Noisy) -> None:
    (hog,) = lists(world, 1, BUDGET // 2, reads=False)
    client, whole = world.client(), listing(BUDGET // 2).SerializeToString()
    client.post("/v3/kv/range", b"{}")

    def respond_in_parts(call: wire.Record) -> None:
        for first, part in ((1, len(whole).to_bytes(4, "little") + whole[:9]), (0, whole[9:-1]), (0, whole[-1:])):
            world.arrives(ResponseFrame(wire.encode(Method.RANGE, Kind.PART, first, call.id, part)))

    call = world.link.apply.pop()
    respond_in_parts(call)
    assert (world.link.apply, client.got()) == ([(Method.RANGE, Kind.STREAM_CLOSE, 0, call.id, b"")], b"")
    world.event(edge.CLOSED, hog.id)
    respond_in_parts(world.link.apply.pop())
    assert said(client.got()) == (200, json_codec.text_of(listing(BUDGET // 2)).encode())


def test_the_response_to_a_write_is_never_dropped(world: Noisy) -> None:
    lists(world, 1, BUDGET // 2, reads=False)
    client = world.client()
    client.post("/v3/kv/txn", b'{"success":[{"request_range":{}},{"request_put":{}}]}')
    response = pb.TxnResponse(responses=[pb.ResponseOp(response_range=listing(BUDGET // 2))])
    world.applied(world.link.apply.pop(), response.SerializeToString())
    assert (said(client.got())[0], world.link.apply) == (200, [])


def test_a_client_that_reads_nothing_is_closed_only_when_another_needs_its_room(world: Noisy) -> None:
    (hog,) = lists(world, 1, BUDGET // 2, reads=False)
    world.ticks(2 * json_room.STALLED_TICKS)
    assert not hog.closed
    (other,) = lists(world, 1, BUDGET // 2)
    world.ticks(1)
    assert hog.closed
    assert serve(world, BUDGET // 2) == world.gateway.metrics.clients_dropped.value == 1
    assert said(other.got())[0] == 200


def test_the_account_that_holds_least_is_the_next_to_get_room(world: Noisy) -> None:
    hogs = lists(world, 8, 300_000, reads=False)
    other = world.client(b"10.0.0.2")
    other.post("/v3/kv/range", b"{}")
    world.applied(world.link.apply.pop(), listing(BUDGET // 2).SerializeToString())
    assert not world.link.apply
    world.event(edge.CLOSED, hogs[1].id)  # it has the unbounded response
    assert [call.id >> 32 << 32 for call in world.link.apply] == [other.id]


def test_a_read_that_waits_for_room_can_be_abandoned(world: Noisy) -> None:
    first, second = lists(world, 2, BUDGET // 2, reads=False)
    for client in (second, first):
        world.event(edge.CLOSED, client.id)
    assert (world.link.apply, world.held) == ([], 0)


def test_a_half_closed_client_is_probed_if_its_response_is_late(world: Noisy) -> None:
    client = world.client()
    client.post("/v3/kv/range", b"{}")
    world.event(edge.HALF_CLOSED, client.id)
    world.ticks(2)
    assert client.got() == b""
    world.ticks(10)
    assert client.got() == b"HTTP/1.1 100 Continue\r\n\r\n"
    world.applied(world.link.apply[0], b"")
    assert said(client.got()) == (200, b"{}")


def test_a_large_response_over_http_2_has_its_length_and_an_end(world: Noisy) -> None:
    head = b"POST /v3/kv/range"
    world.front.batches.append(Batch(b"", 0, [(CALL, 0, 0, 0, len(head), edge.REQUEST, 0, 0)], head))
    world.run()
    assert serve(world, 100_000) == 1
    begun, *pieces, end = world.front.said[CALL]
    text = json_codec.text_of(listing(100_000)).encode()
    fields, _, first = begun.payload.partition(b"\0")
    assert fields.endswith(b"content-length: %d" % len(text))
    assert first + b"".join(piece.payload for piece in pieces) == text
    assert (begun.kind, end.kind, world.gateway.json.unused) == (edge.RESPONSE_BEGUN, edge.END, True)


def test_a_request_over_http_2_that_is_not_read_is_reset_for_another(world: Noisy) -> None:
    head = b"POST /v3/kv/range"
    world.front.batches.append(Batch(b"", 0, [(CALL, 0, 0, 0, len(head), edge.REQUEST, 0, 0)], head))
    world.event(edge.BLOCKED, CALL)
    world.run()
    assert serve(world, BUDGET // 2) == 1
    lists(world, 1, BUDGET // 2)
    world.ticks(json_room.STALLED_TICKS + 1)
    assert [one.kind for one in world.front.said[CALL]] == [edge.RESET]
