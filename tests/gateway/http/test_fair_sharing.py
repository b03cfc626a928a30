"""Noisy HTTP clients beside a short call. The clock counts work: converted bytes, decoded values, parsed events."""

from __future__ import annotations

import base64
import json
import random
from collections import Counter
from collections.abc import Callable, Iterator

import h11
import pytest
from google.protobuf.message import Message

from cluster import scheduler
from cluster.gateway import backlogs
from cluster.gateway.gateway_link import Disconnected, ResponseFrame, WatchFrame
from cluster.gateway.http import http1, json_codec, json_exchange, json_output, json_text
from cluster.ipc.message_types import Tick
from cluster.scheduler import TURN_SECONDS
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native import edge
from native.edge import Batch
from tests.gateway.harness import CALL, World
from tests.gateway.http.jsonclient import Client, said

LARGE = 300_000
STEP_SECONDS_MAX = 0.001


class Noisy(World):
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__()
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
        return self.gateway.dispatcher.backlogs.json_bytes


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


def test_concurrent_bulk_transactions_are_passed_on_one_by_one(world: Noisy) -> None:
    put = {"request_put": {"key": "a2V5", "value": "dmFsdWU="}}
    body = json.dumps({"success": [put] * 128}).encode()
    data = request("kv/txn", body)
    events = [(world.client().id, 0, 0, len(data), 0, edge.BYTES, 0, 0) for _ in range(100)]
    world.front.batches.append(Batch(b"", 0, events, data))
    passed_on = []
    while sum(passed_on) < 100:
        world.gateway.turn()
        passed_on.append(sum(call.method == Method.TXN for call in world.link.apply) - sum(passed_on))
    assert max(passed_on) <= 10


def test_a_large_request_takes_short_steps(world: Noisy, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another client's call waits for the first step of each of them."""
    monkeypatch.setattr(scheduler, "TURN_SECONDS", STEP_SECONDS_MAX / 2)
    world.sends(world.client(), request("kv/txn", b'{"compare":[%s{}]}' % (b"{}," * 8000)))
    while not world.link.apply:
        before = world.cpu
        world.gateway.turn()
        assert world.cpu - before < 2 * STEP_SECONDS_MAX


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
        count += 1
    return count


def test_unread_lists_are_reported_and_are_all_served_without_another_read(world: Noisy) -> None:
    clients = lists(world, 4, LARGE, reads=False)
    world.run()
    memory = json_output.memory_of(listing(LARGE).ByteSize())
    assert world.link.unread == {client.id: memory for client in clients}
    (other,) = lists(world, 1, LARGE)
    world.ticks(100)
    text = json_codec.text_of(listing(LARGE)).encode()
    assert said(other.got()) == (200, text)
    for client in clients:
        world.event(edge.WRITABLE, client.id)
    assert {said(client.got()) for client in clients} == {(200, text)}
    assert (serve(world, LARGE), world.held, world.link.unread) == (0, 0, {})


def in_parts(call: wire.Record, whole: bytes) -> list[ResponseFrame]:
    parts = (1, len(whole).to_bytes(4, "little") + whole[:9]), (0, whole[9:-1]), (0, whole[-1:])
    return [ResponseFrame(wire.encode(call.method, Kind.PART, first, call.id, part)) for first, part in parts]


@pytest.mark.parametrize("end", ["complete", "closed", "deadline", "error"])
def test_a_response_in_parts_is_charged_from_its_first_until_it_ends(world: Noisy, end: str) -> None:
    client, whole = world.client(), listing(LARGE).SerializeToString()
    client.post("/v3/kv/range", b"{}", "Grpc-Timeout: 1S\r\n")
    call = world.link.apply.pop()
    first, *rest = in_parts(call, whole)
    world.arrives(first)
    assert world.link.unread == {client.id: json_output.memory_of(len(whole))}
    if end == "closed":
        world.event(edge.CLOSED, client.id)
    elif end == "deadline":
        world.ticks(20)
    elif end == "error":
        world.applied(call, b"lost", 14)
    for part in rest:
        world.arrives(part)
    if end == "complete":
        assert said(client.got()) == (200, json_codec.text_of(listing(LARGE)).encode())
    elif end != "closed":
        assert said(client.got())[0] == (504 if end == "deadline" else 503)
    assert (world.held, world.link.unread) == (0, {})


def test_the_response_to_a_write_does_not_wait_for_another_client(world: Noisy) -> None:
    lists(world, 1, LARGE, reads=False)
    client = world.client()
    client.post("/v3/kv/txn", b'{"success":[{"request_range":{}},{"request_put":{}}]}')
    response = pb.TxnResponse(responses=[pb.ResponseOp(response_range=listing(LARGE))])
    world.applied(world.link.apply.pop(), response.SerializeToString())
    assert (said(client.got())[0], world.link.apply) == (200, [])


def test_a_shared_line_is_charged_once_and_outlives_its_payer(world: Noisy) -> None:
    payer, other = watchers(world, 2)
    for client in (payer, other):
        world.event(edge.BLOCKED, client.id)
    response = publish(world, bytes(LARGE))
    world.run()
    assert sum(world.link.unread.values()) == world.held == json_output.memory_of(response.ByteSize())
    world.event(edge.CLOSED, payer.id)
    assert sum(world.link.unread.values()) == world.held == json_output.memory_of(response.ByteSize())
    world.event(edge.WRITABLE, other.id)
    assert json_codec.text_of(response).encode() in other.got()
    assert (world.held, world.link.unread) == (0, {})


@pytest.mark.parametrize("closes", [False, True])
def test_a_shared_line_is_charged_to_a_watcher_that_has_not_read_it(world: Noisy, closes: bool) -> None:
    first, deaf = watchers(world, 2)
    for client in (first, deaf):
        world.event(edge.BLOCKED, client.id)
    memory = json_output.memory_of(publish(world, bytes(LARGE)).ByteSize())
    world.run()
    world.event(edge.CLOSED if closes else edge.WRITABLE, first.id)
    assert world.link.unread == {deaf.id: memory}


def test_a_restarted_apply_is_told_the_backlogs_again(world: Noisy) -> None:
    lists(world, 2, LARGE, reads=False)
    world.run()
    before, world.link.unread = world.link.unread, {}
    world.arrives(Disconnected("apply"))
    assert world.link.unread == before != {}


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(n, marks=pytest.mark.soak) for n in range(2, 40))])
def test_the_backlogs_follow_any_mix_of_responses_and_end_at_0(
    world: Noisy, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """The model: a client that does not read holds its unary response, and the lines since then are held once."""
    step, draw, done = 4_000, random.Random(seed), Counter[str]()
    monkeypatch.setattr(backlogs, "STEP_BYTES", step)
    responses: dict[Client, int] = {}
    parts: dict[Client, list[ResponseFrame]] = {}
    lines: dict[Client, set[tuple[int, int]]] = {}  # of the watchers that do not read: number and memory
    watching: list[Client] = []
    for number in range(150):
        action = draw.choice(["whole", "parts", "watch", "publish", "publish", "stall", "read", "close"])
        size, holders = draw.choice([1_000, 3_000, 20_000]), [*responses, *lines]
        if action in ("whole", "parts"):
            client, whole = world.client(), listing(size).SerializeToString()
            client.post("/v3/kv/range", b"{}")
            world.event(edge.BLOCKED, client.id)
            call, responses[client] = world.link.apply.pop(), json_output.memory_of(len(whole))
            if action == "whole":
                world.applied(call, whole)
            else:
                parts[client] = in_parts(call, whole)
                world.arrives(parts[client].pop(0))
        elif action == "watch":
            watching += watchers(world, 1)
        elif action == "publish":
            memory = json_output.memory_of(publish(world, b"%03d" % number + bytes(size)).ByteSize())
            for queued in lines.values():
                queued.add((number, memory))
            done["shared"] += len(lines) > 1
        elif action == "stall" and watching:
            client = draw.choice(watching)
            world.event(edge.BLOCKED, client.id)
            lines.setdefault(client, set())
        elif action in ("read", "close") and holders:
            client = draw.choice(holders)
            world.event(edge.WRITABLE if action == "read" else edge.CLOSED, client.id)
            world.link.arriving += parts.pop(client, [])
            responses.pop(client, None)
            lines.pop(client, None)
            if action == "close" and client in watching:
                watching.remove(client)
            done[action] += 1
        world.run()
        shared = sum(memory for _, memory in set().union(*lines.values()))
        assert world.held == sum(responses.values()) + shared
        assert all(abs(world.link.unread.get(client.id, 0) - memory) < step for client, memory in responses.items())
    assert min(done[name] for name in ("shared", "read", "close"))
    for client in {*responses, *watching}:
        world.event(edge.CLOSED, client.id)
    assert (world.held, world.link.unread) == (0, {})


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


def test_unread_responses_over_http_2_add_up_with_those_in_the_edge(world: Noisy) -> None:
    head, connection = b"POST /v3/kv/range", CALL >> 32 << 32
    for id in (CALL, CALL + 2):
        world.front.batches.append(Batch(b"", 0, [(id, 0, 0, 0, len(head), edge.REQUEST, 0, 0)], head))
        world.event(edge.BLOCKED, id)
    world.run()
    assert serve(world, LARGE) == 2
    world.event(edge.UNREAD, connection, payload=LARGE.to_bytes(8, "little"))
    memory = json_output.memory_of(listing(LARGE).ByteSize())
    assert world.link.unread == {connection: LARGE + 2 * memory}
    world.event(edge.CANCELLED, CALL)
    assert world.link.unread == {connection: LARGE + memory}
    world.event(edge.CANCELLED, CALL + 2)
    world.event(edge.CLOSED, connection)
    assert (world.held, world.link.unread) == (0, {})
