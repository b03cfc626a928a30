"""A watch channel whose clock and node the test plays."""

from __future__ import annotations

from random import Random

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.core.watch import Watch
from kvorum.core.watch_channel import WatchChannel
from kvorum.core.watch_connection import Connection
from kvorum.results import WatchResponse
from kvorum.wire import Kind, Method, Record

CLUSTER = 7


class Harness:
    """A WatchChannel, a clock to turn, and the node's end of its connection."""

    def __init__(self, nodes: int = 2, seed: int = 0, *, discover: bool = True) -> None:
        self.leaderless: list[int] = []
        self.core = WatchChannel(Random(seed), on_leaderless=self.leaderless.append)
        self.now = 100.0
        members = [pb.Endpoint(member_id=i, watch=f"tcp://n{i}:2") for i in range(1, nodes + 1)]
        self.hello = pb.HelloResponse(header=pb.ResponseHeader(cluster_id=CLUSTER, member_id=1), members=members)
        self.core.learn(self.hello, "tcp://n1:1", others=discover)

    def add(self, watch: Watch) -> Watch:
        self.core.add(watch, self.now)
        return watch

    def advance(self, seconds: float) -> None:
        until = self.now + seconds
        while self.core.wake_at <= until:
            self.now = max(self.now, self.core.wake_at)
            before = self.core.wake_at
            self.core.tick(self.now)
            assert self.core.wake_at > self.now or self.core.wake_at != before, "the core spins"
        self.now = until

    def connect(self) -> Connection:
        self.advance(0)
        self.core.closing.clear()
        (connection,) = self.core.opening
        self.core.opening.clear()
        self.core.connected(connection, self.now)
        return connection

    def lose(self) -> None:
        assert self.core.current is not None
        self.core.lost(self.core.current, self.now, "connection lost")
        self.advance(0.06)

    def sent(self) -> list[Record]:
        return wire.decode(self.core.next_batch())

    def created(self) -> tuple[int, pb.WatchCreateRequest]:
        """The stream id and the request of the watch that was just created."""
        found = [
            (record.id, request.create_request)
            for record in self.sent()
            if record.kind == Kind.STREAM_MESSAGE
            and (request := pb.WatchRequest.FromString(record.payload)).HasField("create_request")
        ]
        assert len(found) == 1
        return found[0]

    def say(self, stream: int, response: pb.WatchResponse) -> None:
        assert self.core.current is not None
        record = wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, stream, response.SerializeToString())
        self.core.received(self.core.current, record, self.now)

    def say_created(self, stream: int, revision: int = 10) -> None:
        self.say(stream, pb.WatchResponse(header=header(revision), created=True))

    def close(self, stream: int, error: errors.KvorumError) -> None:
        assert self.core.current is not None
        record = wire.encode(Method.WATCH, Kind.STREAM_CLOSE, error.code, stream, error.text.encode())
        self.core.received(self.core.current, record, self.now)

    def given(self) -> list[WatchResponse | errors.KvorumError | None]:
        found = [given.what for given in self.core.deliveries]
        self.core.deliveries.clear()
        return found

    def live(self, watch: Watch, revision: int = 10) -> int:
        """Answer the creation of the only watch. Returns its stream id."""
        self.add(watch)
        self.connect()
        stream, _ = self.created()
        self.say_created(stream, revision)
        assert self.given() == [None]
        return stream


def header(revision: int) -> pb.ResponseHeader:
    return pb.ResponseHeader(cluster_id=CLUSTER, member_id=1, revision=revision)


def events(*revisions: int, fragment: bool = False) -> pb.WatchResponse:
    made = [pb.Event(kv=pb.KeyValue(key=b"k", mod_revision=revision, value=b"%d" % revision)) for revision in revisions]
    return pb.WatchResponse(header=header(revisions[-1]), events=made, fragment=fragment)


def revisions(given: WatchResponse | errors.KvorumError | None) -> list[int]:
    assert isinstance(given, WatchResponse)
    return [event.mod_revision for event in given.events]
