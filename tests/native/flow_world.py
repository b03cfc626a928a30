"""An edge with small thresholds, its HTTP/2 clients and a backend, all driven by a seed."""

from __future__ import annotations

import gzip
import random
import socket
import struct
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

import hpack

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
