"""A Channel with a clock and connections that the test controls."""

from __future__ import annotations

from random import Random

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.core.channel import Channel
from kvorum.core.connection import Connection
from kvorum.core.endpoints import Endpoints, parse
from kvorum.core.login import Login
from kvorum.wire import PROTOCOL, Kind, Method, Record

A, B, C = "tcp://a:1", "tcp://b:1", "tcp://c:1"


class Harness:
    """Methods with a `connection` argument use the current connection by default."""

    def __init__(self, *addresses: str, seed: int = 0, login: Login | None = None, **options: bool) -> None:
        rng = Random(seed)
        self.core = Channel(Endpoints(parse(addresses or [A]), rng, spread=False), rng, login=login, **options)
        self.now = 100.0

    # ---- the user

    def call(
        self, method: Method = Method.PUT, payload: bytes = b"", *, timeout: float = 5.0, idempotent: bool = False
    ) -> Call:
        call = Call(method, payload, self.now + timeout, idempotent=idempotent)
        self.core.submit(call, self.now)
        return call

    def read(self, timeout: float = 5.0) -> Call:
        return self.call(Method.RANGE, timeout=timeout, idempotent=True)

    def finished(self) -> list[Call]:
        found = list(self.core.finished)
        self.core.finished.clear()
        return found

    # ---- time

    def advance(self, seconds: float) -> None:
        """Advance the clock, and call tick() whenever it is due."""
        until = self.now + seconds
        while self.core.wake_at <= until:
            self.now = max(self.now, self.core.wake_at)
            before = self.core.wake_at
            self.core.tick(self.now)
            assert self.core.wake_at > self.now or self.core.wake_at != before, "the core spins"
        self.now = until

    # ---- the network

    @property
    def connection(self) -> Connection:
        assert self.core.current is not None
        return self.core.current

    def dial(self) -> Connection:
        """Let the channel dial. Returns the new connection."""
        self.advance(0)
        self.core.closing.clear()
        assert len(self.core.opening) == 1, "it dials nobody"
        return self.core.opening.pop()

    def connect(
        self,
        *,
        cluster: int = 7,
        member: int = 1,
        members: tuple[str, ...] = (),
        request_bytes_max: int = 0,
        sessions: bool = False,
        cancellation: bool = False,
    ) -> Connection:
        """Dial, finish ZeroMQ's handshake and answer Hello."""
        connection = self.dial()
        self.core.connected(connection, self.now)
        (hello,) = self.sent()
        assert hello.method == Method.HELLO
        known = [pb.Endpoint(member_id=i, native=address) for i, address in enumerate(members, 1)]
        header = pb.ResponseHeader(cluster_id=cluster, member_id=member)
        answer = pb.HelloResponse(header=header, protocol=PROTOCOL, members=known, request_bytes_max=request_bytes_max)
        answer.sessions, answer.cancellation = sessions, cancellation
        self.answer(hello, answer.SerializeToString())
        return connection

    def lose(self, connection: Connection | None = None, reason: str = "connection lost") -> None:
        self.core.lost(connection or self.connection, self.now, reason)

    def sent(self) -> list[Record]:
        """The records of the next batch."""
        return wire.decode(self.core.next_batch())

    def answer(
        self, record: Record, what: bytes | errors.KvorumError = b"", connection: Connection | None = None
    ) -> None:
        self.core.received(connection or self.connection, reply(record, what), self.now)


def reply(record: Record, what: bytes | errors.KvorumError = b"") -> bytes:
    if isinstance(what, bytes):
        return wire.encode(record.method, Kind.REPLY, 0, record.id, what)
    return wire.encode(record.method, Kind.REPLY, what.code, record.id, what.text.encode())
