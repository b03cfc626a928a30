"""The watch process with apply's WatchFeed.

A real keyspace and feed on one side, Watchd on the other, queues between them that the test may cut, and clients whose
connections take messages only when the test lets them. No sockets, no clock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Container

from cluster.apply.watch_feed import WatchFeed
from cluster.ipc.message_types import HistoryRequest, Message, RevisionRequest, Tick, WatchAck, WatchAttach, WatchDetach
from cluster.ipc.transport import ClientFrame
from cluster.runtime.metrics import WatchMetrics
from cluster.watch.watchd import Watchd
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage.keyspace import Keyspace
from storage.proposal_format import pack_proposal
from storage.protobuf import varint
from tests.support.memory_engine import MemoryEngine
from tests.support.reports import Reports
from tests.support.stores import singles


class Node:
    """The part of cluster.config.identity.Node that Watchd uses."""

    def header(self, revision: int, term: int) -> bytes:
        body = b"\x18" + varint(revision) if revision else b""
        return b"\x0a" + varint(len(body)) + body


class Link:
    """The connections of the watch process, as queues."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.reports = Reports()

    def receive(self, topics: Container[bytes]) -> list[object]:
        items = list(self._world.to_watch)
        self._world.to_watch.clear()
        return items

    def to_apply(self, message: Message) -> None:
        self._world.to_apply.append(message)

    def visible_revision(self) -> int:
        return self._world.keyspace.revision

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        return self._world.send(identity, frame)

    def queued_bytes(self, identity: bytes) -> int:
        return self._world.queued.get(identity, 0)

    def address(self, identity: bytes) -> str | None:
        return None if identity in self._world.gone else self._world.addresses.get(identity, "")

    def disconnect(self, identity: bytes) -> None:
        self._world.gone.add(identity)

    def pause_input(self, identity: bytes, paused: bool) -> None:
        (self._world.not_read.add if paused else self._world.not_read.remove)(identity)

    def enable_chunks(self, identity: bytes) -> None:
        self._world.chunked.add(identity)

    def publish(self, frame: bytes) -> None:
        raise AssertionError("nothing is broadcast here")


class World:
    """One node's store, feed and watch process, joined by two queues; and the clients' connections."""

    def __init__(
        self,
        response_bytes_max: int = 1 << 20,
        caught_up: bool = True,
        election_ticks: int = 10,
        progress_ticks: int = 10,
    ) -> None:
        self.election_ticks, self.progress_ticks = election_ticks, progress_ticks
        self.chunked: set[bytes] = set()
        self.addresses: dict[bytes, str] = {}  # of the native clients; all others are local
        self.queued: dict[bytes, int] = {}
        self.not_read: set[bytes] = set()
        self.step_seconds = 0.0  # what each step costs
        self._worked = 0.0
        self.now = 0.0
        self.keyspace = Keyspace(MemoryEngine())
        self.to_watch: deque[object] = deque()
        self.to_apply: deque[Message] = deque()
        self.feed = WatchFeed(self.keyspace, self.to_watch.append, first_session=0)
        if caught_up:
            self.feed.recovered(1)
        self.response_bytes_max = response_bytes_max
        self.stalled: set[bytes] = set()
        self.gone: set[bytes] = set()
        self.inbox: dict[bytes, list[wire.Record]] = {}
        self.epoch = self.number = 0
        self.prompt = True  # apply answers the watch process at once
        self.events: list[tuple[int, bytes]] = []  # (revision, event) as the store gave them out
        self.asked_history = 0
        self.restart_watch()

    def restart_watch(self) -> None:
        self.epoch += 1
        self.to_watch.clear()
        self.to_apply.clear()
        self.watchd = Watchd(
            Link(self),
            Node(),  # type: ignore[arg-type]
            new_board(),
            epoch=self.epoch,
            response_bytes_max=self.response_bytes_max,
            progress_ticks=self.progress_ticks,
            election_ticks=self.election_ticks,
            work_clock=self.work_clock,
            clock=lambda: self.now,
        )
        self.to_watch.append(Tick())

    def work_clock(self) -> float:
        self._worked += self.step_seconds
        return self._worked

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        if identity in self.gone:
            return None
        if identity in self.stalled:
            return False
        self.inbox.setdefault(identity, []).extend(wire.decode(frame))
        return True

    # What happens.

    def commit(self, *requests: tuple[int, bytes]) -> None:
        self.number += 1
        batch = b"".join(wire.encode(method, Kind.CALL, 0, 1, payload) for method, payload in requests)
        turn = self.keyspace.begin(prev=self.feed.wants_prev)
        index = self.keyspace.applied[0] + 1
        turn.apply(index, 1, pack_proposal(1, 1, self.number, batch))
        changes = self.keyspace.commit(turn).changes
        self.events += [(change.revision, change.event) for change in singles(self.keyspace, changes)]
        self.feed.changed(changes)

    def stall(self, identity: bytes) -> None:
        """The client stops reading, and the watch process knows: the error for an unknown stream has not fitted."""
        self.stalled.add(identity)
        self.ask(identity, wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 99, b""))

    def put(self, key: bytes, value: bytes) -> None:
        self.commit((Method.PUT, pb.PutRequest(key=key, value=value).SerializeToString()))

    def delete(self, key: bytes, end: bytes = b"") -> None:
        self.commit((Method.DELETE_RANGE, pb.DeleteRangeRequest(key=key, range_end=end).SerializeToString()))

    def compact(self, revision: int) -> None:
        self.commit((Method.COMPACT, pb.CompactionRequest(revision=revision).SerializeToString()))
        self.feed.tick(1)

    def apply_turn(self) -> None:
        while self.to_apply:
            message = self.to_apply.popleft()
            assert isinstance(message, WatchAttach | WatchAck | WatchDetach | HistoryRequest | RevisionRequest)
            self.asked_history += isinstance(message, HistoryRequest)
            self.feed.handle(message, 1)

    def settle(self, rounds: int = 60) -> None:
        for _ in range(rounds):
            self.to_watch.append(Tick())
            self.watchd.turn()
            self.apply_turn()

    def ask(self, identity: bytes, *records: bytes) -> None:
        self.to_watch.append(ClientFrame(identity, b"".join(records)))
        self.watchd.turn()
        if self.prompt:
            self.apply_turn()
            self.watchd.turn()

    def watch(self, identity: bytes, **create: object) -> None:
        opened = wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, 1, b"")
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(**create))  # type: ignore[arg-type]
        self.ask(identity, opened, wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, request.SerializeToString()))

    def responses(self, identity: bytes) -> list[pb.WatchResponse]:
        return [
            pb.WatchResponse.FromString(record.payload)
            for record in self.inbox.get(identity, [])
            if record.kind == Kind.STREAM_MESSAGE
        ]


def new_board() -> WatchMetrics:
    metrics = WatchMetrics()
    metrics.open(None)
    return metrics
