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
from itertools import accumulate

import hpack

from cluster.ipc.origins import WITHHELD
from native import edge
from native.edge import Edge, Limits, Method, record

from .edges import WAIT, frame, framed, records

WRITE, READ, CHAT = 1, 2, 3
METHODS = [
    Method("/t/1", WRITE, edge.PIPE | edge.MUTATES),
    Method("/t/2", READ, edge.PIPE),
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
    outbound_high=8_000,
    outbound_max=16_000,
)
DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
REQUEST = struct.Struct("<II")
"""How a request begins: its number, and the size of its response."""
PIECE_BYTES_MAX = 128
"""The most that the edge needs for a queued piece of a response, besides its bytes."""


def response_to(request: bytes) -> bytes:
    number, size = REQUEST.unpack_from(request)
    return bytes([number % 251]) * size


@dataclass
class Call:
    unsent: bytes
    expected: bytes
    ends: bool  # whether the client half-closes after its last request
    credit: int = 0  # window updates minus what was sent
    received: bytearray = field(default_factory=bytearray)
    status: str = ""
    pieces: list[int] = field(default_factory=list)  # the sizes in which its unary response was given to the edge

    def unsent_pieces(self) -> list[int]:
        """The edge holds a piece until it has sent its last byte."""
        ends = [len(framed(b"")) + end for end in accumulate(self.pieces)]
        return [size for size, end in zip(self.pieces, ends, strict=True) if end > len(self.received)]


class Client:
    """Sends a piece of each of its calls in turn, as gRPC's libraries do, and whatever its windows allow."""

    def __init__(self, to: Edge, piece: int) -> None:
        self.socket, theirs = socket.socketpair()
        to.adopt(theirs.detach())
        self.socket.setblocking(False)
        self.piece, self.reads = piece, True
        self.calls: dict[int, Call] = {}
        self.numbers: set[int] = set()  # of its requests
        self.id = 0  # of its connection, once a call was passed on
        self.sending: list[int] = []
        self.window = self.stream_window = 65_535
        self.encoder, self.decoder = hpack.Encoder(), hpack.Decoder()
        self.output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 30))
        self.output += frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))
        self.input = b""

    def call(
        self, method: int, requests: list[bytes], *, token: bool = False, packed: bool = False, ends: bool = True
    ) -> Call:
        stream = 2 * len(self.calls) + 1
        headers = {":method": "POST", ":scheme": "http", ":path": f"/t/{method}", "content-type": "application/grpc"}
        headers |= ({"token": "secret"} if token else {}) | ({"grpc-encoding": "gzip"} if packed else {})
        self.output += frame(HEADERS, 4, stream, self.encoder.encode(list(headers.items())))
        body = b"".join(b"\1" + framed(gzip.compress(one))[1:] if packed else framed(one) for one in requests)
        self.calls[stream] = Call(body, b"".join(framed(response_to(one)) for one in requests), ends)
        self.numbers |= {REQUEST.unpack_from(one)[0] for one in requests}
        self.sending.append(stream)
        return self.calls[stream]

    def set_window(self, size: int) -> None:
        """Each stream takes so many bytes of responses in all."""
        self.output += frame(SETTINGS, 0, 0, struct.pack(">HI", 4, size))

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
                self.output += frame(DATA, call.ends and size == len(call.unsent), stream, call.unsent[:size])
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
    """An edge, its clients, and a backend that answers late and out of order. It does not answer a connection for
    which `unread_max` bytes are reported."""

    def __init__(self, limits: Limits, seed: int) -> None:
        self.limits, self.edge, self.random = limits, Edge(METHODS, limits), random.Random(seed)
        self.clients: list[Client] = []
        self.pending: list[tuple[int, bytes]] = []
        self.passed: list[int] = []
        self.unread: dict[int, int] = {}  # by connection: the last report
        self.withheld: dict[int, int] = {}
        self.unread_max = 1 << 40
        self.blocked: set[int] = set()
        self.ended: set[int] = set()  # streams
        self.closed: dict[int, int] = {}  # by connection: the reason
        self.counts: Counter[str] = Counter()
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
                self.ended.add(id)
                self.blocked.discard(id)
            elif kind == edge.UNREAD:
                before, (withheld, now) = self.unread.get(id, 0), divmod(int.from_bytes(payload, "little"), WITHHELD)
                if now == before:
                    assert withheld != self.withheld[id]
                else:
                    assert abs(now - before) >= self.limits.outbound_high or (before and not now)
                    self.counts["rises" if now > before else "falls" if now else "zeros"] += 1
                assert now or not withheld
                self.unread[id], self.withheld[id] = now, withheld
            elif kind == edge.BLOCKED:
                assert method == CHAT
                if id not in self.ended:
                    self.blocked.add(id)
            elif kind in (edge.WRITABLE, edge.CANCELLED):
                self.blocked.discard(id)
            elif kind == edge.CLOSED:
                self.closed[id] = status
                self.unread.pop(id, None)
        for _, id, payload in calls:
            assert id not in self.passed
            self.passed.append(id)
            self.pending.append((id, payload))
            for client in self.clients:
                if REQUEST.unpack_from(payload)[0] in client.numbers:
                    client.id = id >> 32 << 32
        if calls:
            self.check_large_requests()
        small = 4 * self.limits.stream_window_min
        now = Counter(self.edge.stats(), pending=sum(len(one) for _, one in self.pending if len(one) > small))
        self.peak |= now

    def call_of(self, id: int) -> Call | None:
        """None if its client has cancelled it, or is gone."""
        for client in self.clients:
            if client.id == id >> 32 << 32 and not (call := client.calls[id - client.id]).status:
                return call
        return None

    def check_large_requests(self) -> None:
        """Without its last one, a connection has less than half of passed_max, and all have less than all of it."""
        sizes: dict[int, list[int]] = {}
        for id, request in self.pending:
            if len(request) > 4 * self.limits.stream_window_min and self.call_of(id):
                sizes.setdefault(id >> 32, []).append(len(request))
        assert all(2 * (sum(own) - max(own)) < self.limits.passed_max for own in sizes.values())
        every = [size for own in sizes.values() for size in own]
        assert sum(every) - max(every, default=0) < self.limits.passed_max

    def answer(self, count: int) -> None:
        for _ in range(count):
            ready = [one for one in self.pending if self.unread.get(one[0] >> 32 << 32, 0) < self.unread_max]
            if not ready:
                return
            id, request = self.random.choice(ready)
            self.pending.remove((id, request))
            whole = response_to(request)
            if len(whole) > 2 and self.random.random() < 0.5:
                pieces = [1, len(whole) - 2, 1]
                self.edge.deliver(record(edge.PART, id, struct.pack("<I", len(whole)) + whole[:1], status=1))
                self.poll()
                self.edge.deliver(record(edge.PART, id, whole[1:-1]) + record(edge.PART, id, whole[-1:]))
            else:
                pieces = [len(whole)]
                self.edge.deliver(record(edge.REPLY, id, whole))
            self.poll()
            if call := self.call_of(id):
                call.pieces = pieces

    def settle(self) -> None:
        """Run without answering, until the edge has sent what the windows allow, and has read all that was sent."""
        before = None
        while before != (now := [self.edge.stats()[name] for name in ("bytes_in", "bytes_out")]):
            before = now
            for client in self.clients:
                client.receive(1 << 22)
                client.send()
            self.poll()

    def check_unread(self) -> None:
        """The last report of each connection is near the size of its unsent unary responses."""
        self.settle()
        for client in self.clients:
            pieces = [size for call in client.calls.values() if not call.status for size in call.unsent_pieces()]
            told, step = self.unread.get(client.id, 0), self.limits.outbound_high
            assert sum(pieces) - step < told < sum(pieces) + len(pieces) * PIECE_BYTES_MAX + step
            assert pieces or not told

    def remove(self, client: Client, *, dropped: bool) -> None:
        """The backend orders its connection closed, or else the client closes it."""
        self.clients.remove(client)
        with client.socket:
            if dropped:
                assert self.edge.deliver(record(edge.DROP, client.id)) == 1
                self.poll()
                assert self.closed[client.id] == edge.TOO_MUCH

    def check_empty(self) -> None:
        """All calls have ended, and nothing is charged for them: a new client finds all the room."""
        while self.edge.stats()["streams"] or self.pending:
            self.step(3)
        self.settle()
        assert self.edge.stats()["inbound"] == self.edge.stats()["outbound"] == 0
        assert not any(self.unread.values())
        client, half = self.client(), self.limits.passed_max // 2
        client.set_window(0)
        for size in (half - 1, 200, 200):
            client.call(WRITE, [self.request(size)])
            self.settle()
        assert len(self.pending) == 2
        client.call(CHAT, [self.request(8, self.limits.outbound_max // 2 - PIECE_BYTES_MAX)], ends=False)
        self.settle()
        assert not self.blocked
        client.call(CHAT, [self.request(8, 2 * PIECE_BYTES_MAX + self.limits.outbound_max // 4)], ends=False)
        self.settle()
        assert len(self.blocked) == 1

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
