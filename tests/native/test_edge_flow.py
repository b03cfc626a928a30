"""Flow control with small thresholds, against a model: every call of a client that keeps HTTP/2's rules succeeds, a
write is passed on once and a read at most twice, and the edge's memory stays within its bounds."""

from __future__ import annotations

import gzip
import random
import socket
import struct
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace

import hpack
import pytest

from native import edge
from native.edge import Edge, Limits, Method, record

from .edges import WAIT, frame, framed, records

WRITE, READ, CHAT = 1, 2, 3
METHODS = [
    Method("/t/1", WRITE, edge.PIPE | edge.MUTATES),
    Method("/t/2", READ, edge.PIPE | edge.REPEATABLE),
    Method("/t/3", CHAT, edge.STREAM),
]
LIMITS = Limits(
    message_max=40_000,
    stream_window=66_000,
    stream_window_min=32,
    connection_window=66_000,
    passed_max=50_000,
    inbound_connection_max=400_000,
    inbound_max=1_200_000,
    outbound_max=100_000,
    stall_ms=60_000,
)
DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
REQUEST = struct.Struct("<II")
"""How a request begins: its number, and the size of its response."""


def response_to(request: bytes) -> bytes:
    number, size = REQUEST.unpack_from(request)
    return bytes([number % 251]) * size


@dataclass
class Call:
    unsent: bytes
    expected: bytes
    credit: int = 0  # window updates minus what was sent
    received: bytearray = field(default_factory=bytearray)
    status: str = ""


class Client:
    """Sends a piece of each of its calls in turn, as gRPC's libraries do, and whatever its windows allow."""

    def __init__(self, to: Edge, piece: int, family: int = socket.AF_UNIX) -> None:
        if family == socket.AF_UNIX:
            self.socket, theirs = socket.socketpair()
        else:
            with socket.create_server(("127.0.0.1", 0)) as listener:
                self.socket = socket.create_connection(listener.getsockname())
                theirs = listener.accept()[0]
        to.adopt(theirs.detach())
        self.socket.setblocking(False)
        self.piece, self.reads = piece, True
        self.calls: dict[int, Call] = {}
        self.sending: list[int] = []
        self.window = self.stream_window = 65_535
        self.encoder, self.decoder = hpack.Encoder(), hpack.Decoder()
        self.output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 30))
        self.output += frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))
        self.input = b""

    def call(self, method: int, requests: list[bytes], *, token: bool = False, packed: bool = False) -> Call:
        stream = 2 * len(self.calls) + 1
        headers = {":method": "POST", ":scheme": "http", ":path": f"/t/{method}", "content-type": "application/grpc"}
        headers |= ({"token": "secret"} if token else {}) | ({"grpc-encoding": "gzip"} if packed else {})
        self.output += frame(HEADERS, 4, stream, self.encoder.encode(list(headers.items())))
        body = b"".join(b"\1" + framed(gzip.compress(one))[1:] if packed else framed(one) for one in requests)
        self.calls[stream] = Call(body, b"".join(framed(response_to(one)) for one in requests))
        self.sending.append(stream)
        return self.calls[stream]

    def cancel(self, stream: int) -> None:
        if not self.calls[stream].status:
            self.calls[stream].status, self.calls[stream].unsent = "cancelled", b""
            self.output += frame(RST_STREAM, 0, stream, struct.pack(">I", 8))

    def send(self) -> None:
        for _ in range(len(self.sending)):
            if len(self.output) > 60_000 or self.window <= 0:
                break
            stream = self.sending.pop(0)
            call = self.calls[stream]
            size = min(len(call.unsent), self.piece, self.window, self.stream_window + call.credit)
            if size > 0:
                self.output += frame(DATA, size == len(call.unsent), stream, call.unsent[:size])
                call.unsent, call.credit, self.window = call.unsent[size:], call.credit - size, self.window - size
            if call.unsent:
                self.sending.append(stream)
        try:
            self.output = self.output[self.socket.send(self.output) :]
        except BlockingIOError:
            return

    def receive(self, most: int = 1 << 16) -> None:
        try:
            got = self.socket.recv(most)
        except BlockingIOError:
            return
        assert got, "the edge has closed the connection"
        self.input += got
        while len(self.input) >= (end := 9 + int.from_bytes(self.input[:3])):
            kind, flags, stream = struct.unpack_from(">BBI", self.input, 3)
            self.on_frame(kind, flags, stream, self.input[9:end])
            self.input = self.input[end:]

    def on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        assert kind not in (GOAWAY, RST_STREAM), (kind, payload)
        if kind == SETTINGS and not flags:
            self.stream_window = dict(struct.iter_unpack(">HI", payload)).get(4, self.stream_window)
            self.output += frame(SETTINGS, 1, 0)
        elif kind == WINDOW_UPDATE and stream:
            self.calls[stream].credit += int.from_bytes(payload)
        elif kind == WINDOW_UPDATE:
            self.window += int.from_bytes(payload)
        elif kind == DATA:
            self.calls[stream].received += payload
        elif kind == HEADERS:
            status = dict(self.decoder.decode(payload)).get("grpc-status", "")
            assert status in ("", "0"), status
            self.calls[stream].status = self.calls[stream].status or status


class World:
    """An edge, its clients, and a backend that answers late and out of order."""

    def __init__(self, limits: Limits, seed: int) -> None:
        self.limits, self.edge, self.random = limits, Edge(METHODS, limits), random.Random(seed)
        self.clients: list[Client] = []
        self.pending: list[tuple[int, bytes]] = []
        self.passed: Counter[tuple[int, int]] = Counter()
        self.peak: Counter[str] = Counter()
        self.numbers = 0

    def client(self, piece: int = 16_384) -> Client:
        self.clients.append(Client(self.edge, piece))
        return self.clients[-1]

    def request(self, size: int, response_size: int = 1) -> bytes:
        self.numbers += 1
        return REQUEST.pack(self.numbers, response_size).ljust(size, b"x")

    def poll(self) -> None:
        batch = self.edge.poll(0)
        calls = [(method, id, payload) for method, _, id, payload in records(batch.calls)]
        for id, _, at, length, extra, kind, method, status in batch.events:
            payload = batch.data[at : at + length]
            if kind == edge.CALL:
                assert batch.data[at + length : at + length + extra] == (b"secret" if status else b"")
                calls.append((method, id, payload))
            elif kind == edge.MESSAGE:
                self.edge.deliver(record(edge.SEND, id, response_to(payload)))
            elif kind == edge.HALF_CLOSED:
                self.edge.deliver(record(edge.END, id))
        for method, id, payload in calls:
            self.passed[method, id] += 1
            assert self.passed[method, id] <= (2 if method == READ else 1)
            self.pending.append((id, payload))
        small = 4 * self.limits.stream_window_min
        now = Counter(self.edge.stats(), pending=sum(len(one) for _, one in self.pending if len(one) > small))
        self.peak |= now

    def answer(self, count: int) -> None:
        for _ in range(min(count, len(self.pending))):
            id, request = self.pending.pop(self.random.randrange(len(self.pending)))
            whole = response_to(request)
            if len(whole) > 2 and self.random.random() < 0.5:
                self.edge.deliver(record(edge.PART, id, struct.pack("<I", len(whole)) + whole[:1], status=1))
                self.poll()
                self.edge.deliver(record(edge.PART, id, whole[1:-1]) + record(edge.PART, id, whole[-1:]))
            else:
                self.edge.deliver(record(edge.REPLY, id, whole))

    def step(self, answers: int) -> None:
        for client in self.clients:
            client.send()
        self.poll()
        self.answer(answers)
        for client in self.clients:
            if client.reads and self.random.random() < 0.7:
                client.receive()

    def finish(self, calls: list[Call] | None = None, answers: int = 3) -> None:
        """Run until these calls, or all, have ended, and check their responses."""
        calls = calls or [call for client in self.clients for call in client.calls.values()]
        end = time.monotonic() + WAIT
        while not all(call.status for call in calls):
            assert time.monotonic() < end, ("deadlock", self.edge.stats())
            self.step(answers)
        assert all(call.received == call.expected for call in calls if call.status == "0")
        assert not any(count for name, count in self.edge.stats().items() if name.startswith("over_"))

    def close(self) -> None:
        for client in self.clients:
            client.socket.close()
        self.edge.close()


@contextmanager
def world(limits: Limits = LIMITS, seed: int = 0) -> Iterator[World]:
    with closing(World(limits, seed)) as made:
        yield made


@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(n, marks=pytest.mark.soak) for n in range(4, 100))])
def test_any_mix_of_calls_succeeds(seed: int) -> None:
    with world(seed=seed) as w:
        draw = w.random
        count = (1, 3, 12, 30)[seed % 4]
        for _ in range(count):
            client = w.client(draw.choice([1_000, 16_384]))
            for _ in range(240 // count):
                method = draw.choice([WRITE, WRITE, READ, CHAT])
                sizes = [draw.choice([8, 30, 130, 5_000, 40_000]) for _ in range(3 if method == CHAT else 1)]
                requests = [w.request(size, draw.choice([0, 10, 200, 30_000])) for size in sizes]
                client.call(method, requests, token=draw.random() < 0.3, packed=draw.random() < 0.2)
        for _ in range(30):
            w.step(draw.randrange(3))
            client = draw.choice(w.clients)
            client.cancel(draw.choice(list(client.calls)))
        w.finish()
        while w.edge.stats()["streams"]:
            w.step(3)
        assert w.edge.stats()["inbound"] == w.edge.stats()["outbound"] == w.edge.share(0) == 0


@pytest.mark.parametrize(("connections", "calls"), [(1, 150), (8, 20), (100, 1)])
@pytest.mark.parametrize("piece", [3_000, 16_384])
def test_large_writes_are_slowed_down(connections: int, calls: int, piece: int) -> None:
    """Together they are several times the limit. The backend answers nothing at first."""
    with world() as w:
        for _ in range(connections):
            client = w.client(piece)
            for _ in range(calls):
                client.call(WRITE, [w.request(40_000)])
        for _ in range(50):
            w.step(0)
        w.finish()
        assert w.peak["pending"] < LIMITS.passed_max + LIMITS.message_max
        for _ in range(20):
            w.step(0)
        assert {client.stream_window for client in w.clients} == {LIMITS.stream_window}


def test_compressed_writes_wait_compressed() -> None:
    with world() as w:
        client = w.client()
        for _ in range(100):
            client.call(WRITE, [w.request(40_000)], packed=True)
        w.finish()
        assert w.peak["pending"] < LIMITS.passed_max + LIMITS.message_max


def test_small_calls_and_streams_pass_large_writes_that_wait() -> None:
    with world() as w:
        client = w.client()
        for _ in range(40):
            client.call(WRITE, [w.request(40_000)])
        for _ in range(100):
            w.step(0)
        assert client.stream_window == LIMITS.stream_window_min
        unanswered, w.pending = w.pending, []
        w.finish([client.call(WRITE, [w.request(20)]), client.call(CHAT, [w.request(11) for _ in range(30)])])
        w.pending += unanswered
        w.finish()


@pytest.mark.soak
def test_waiting_for_the_edge_does_not_count_as_a_slow_request() -> None:
    with world(replace(LIMITS, assembly_ms=1_500)) as w:
        client = w.client()
        for _ in range(20):
            client.call(WRITE, [w.request(40_000)])
        for _ in range(100):
            w.step(0)
        time.sleep(1.6)
        w.finish()


@pytest.mark.parametrize("token", [False, True])
def test_large_responses_to_reads_are_bounded_while_the_client_pauses(token: bool) -> None:
    with world() as w:
        client = w.client()
        client.reads = False
        for _ in range(200):
            client.call(READ, [w.request(8, 30_000)], token=token)
        for _ in range(20):
            w.step(200)
        client.reads = True
        w.finish(answers=200)
        assert w.peak["outbound"] < LIMITS.outbound_max + 31_000


def test_writes_wait_while_the_responses_to_earlier_ones_are_unread() -> None:
    with world() as w:
        client = w.client()
        client.reads = False
        for _ in range(100):
            client.call(WRITE, [w.request(8, 30_000)])
            w.step(1)
        client.reads = True
        w.finish(answers=100)
        assert w.peak["outbound"] < LIMITS.outbound_max + 31_000


def test_only_a_client_that_reads_nothing_is_closed() -> None:
    """A quarter of stall_ms must exceed any time for which a busy machine interrupts a poll."""
    with world(replace(LIMITS, stall_ms=400)) as w:
        client = w.client()
        client.call(CHAT, [w.request(8, 200_000) for _ in range(20)])
        client.send()
        w.poll()
        for _ in range(4):
            time.sleep(0.42)
            client.receive(1 << 20)
            w.poll()
        assert w.edge.stats()["connections"] == 1
        assert w.edge.stats()["outbound"] > LIMITS.outbound_max
        end = time.monotonic() + WAIT
        while w.edge.stats()["connections"]:
            assert time.monotonic() < end
            w.edge.poll(0.01)
        assert w.edge.stats()["over_outbound_max"] == 1


def test_requests_that_never_end_keep_no_other_client_waiting() -> None:
    """They take more than half of inbound_max, and their connections are throttled before the other client's."""
    with world() as w:
        for _ in range(20):
            w.client().call(WRITE, [w.request(40_000)])
        for _ in range(2):
            w.step(0)
        for client in w.clients:
            client.piece = 1
        assert w.edge.stats()["inbound"] > LIMITS.inbound_max // 2
        for _ in range(3):
            w.step(0)
        for client in w.clients:
            client.piece = 0
        w.finish([w.client().call(WRITE, [w.request(40_000)])])


def test_a_request_within_the_stream_window_needs_no_round_trip() -> None:
    with world(Limits()) as w:
        client = w.client()
        for _ in range(10):
            w.step(0)
        for _ in range(6):
            assert min(client.window, client.stream_window) > 1_572_864
            w.finish([client.call(WRITE, [w.request(1_000_000)])])
