"""A watch process that broadcasts, and subscribers that can lose its publications."""

from __future__ import annotations

import random
from collections import deque

from cluster.apply.watch_feed import WatchFeed
from cluster.ipc.subscribers import Subscription
from cluster.ipc.transport import ClientFrame
from cluster.watch.watchd import Watchd
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.watch import State, Watch
from kvorum.core.watch_channel import WatchChannel
from kvorum.core.watch_connection import Connection
from kvorum.results import Event, WatchResponse
from tests.watch.harness import Link, Node, World, new_board


class BroadcastLink(Link):
    def publish(self, frame: bytes) -> None:
        world = self._world
        assert isinstance(world, BroadcastWorld)
        world.published(frame)


class BroadcastWorld(World):
    """A node that broadcasts, and its subscribers. `loss`: the share of publications that are lost."""

    def __init__(self, dice: random.Random, share_from: int = 1) -> None:
        self.dice, self.share_from = dice, share_from
        self.subscribers: dict[bytes, Subscriber] = {}
        self.loss = 0.0
        super().__init__(response_bytes_max=200)

    def restart_watch(self) -> None:
        super().restart_watch()
        self.watchd = Watchd(
            BroadcastLink(self),
            Node(),  # type: ignore[arg-type]
            new_board(),
            epoch=self.epoch,
            response_bytes_max=self.response_bytes_max,
            progress_ticks=self.progress_ticks,
            election_ticks=self.election_ticks,
            work_clock=self.work_clock,
            broadcast="tcp://127.0.0.1:9",
            share_from=self.share_from,
            new_topic=lambda: self.dice.randbytes(16),
        )
        for subscriber in list(self.subscribers.values()):
            subscriber.lose()

    def restart_apply(self) -> None:
        """The session between apply and watch ends, and a new one begins."""
        self.to_apply.clear()
        self.to_watch = deque(item for item in self.to_watch if isinstance(item, ClientFrame | Subscription))
        self.feed = WatchFeed(
            self.keyspace, lambda message: self.to_watch.append(message), self.dice.getrandbits(40) << 20
        )
        self.feed.recovered(1)

    def published(self, frame: bytes) -> None:
        for subscriber in list(self.subscribers.values()):
            if frame[:16] in subscriber.topics and self.dice.random() >= self.loss:
                subscriber.publications.append(frame)

    def send(self, identity: bytes, frame: bytes) -> bool | None:
        subscriber = self.subscribers.get(identity)
        if subscriber is None:
            return None
        if len(subscriber.stream) > 5:
            return False
        subscriber.stream.append(frame)
        return True

    def subscribe(self, subscriber: Subscriber, topic: bytes, wanted: bool) -> None:
        """XPUB reports every subscription, and the end of the last one."""
        if wanted:
            subscriber.topics.add(topic)
            self.to_watch.append(Subscription(topic, True))
        elif topic in subscriber.topics:
            subscriber.topics.discard(topic)
            if not any(topic in other.topics for other in self.subscribers.values()):
                self.to_watch.append(Subscription(topic, False))


class Subscriber:
    """A client: the core, one connection at a time, and the events that its watches got."""

    def __init__(self, world: BroadcastWorld, token: bytes = b"") -> None:
        self.world = world
        self.core = WatchChannel(random.Random(1))
        self.stream: deque[bytes] = deque()
        self.publications: deque[bytes] = deque()
        self.topics: set[bytes] = set()
        self.session: Connection | None = None
        self.identity = b""
        self.now = 0.0
        self.given: dict[Watch, list[Event]] = {}
        self.starts: dict[Watch, int] = {}
        self.ended: dict[Watch, errors.KvorumError] = {}
        self.on_stream: dict[Watch, int] = {}  # streams that watches had when the broadcast connection broke
        member = pb.Endpoint(member_id=1, watch="tcp://127.0.0.1:8")
        hello = pb.HelloResponse(members=[member], header=pb.ResponseHeader(member_id=1))
        self.core.learn(hello, "tcp://127.0.0.1:7", token=token)

    def watch(self, watch: Watch) -> None:
        self.given[watch] = []
        self.starts[watch] = watch.next
        self.core.add(watch, self.now)

    def lose(self) -> None:
        """The connection breaks, and everything in transit is lost."""
        for topic in list(self.topics):
            self.world.subscribe(self, topic, False)
        self.world.subscribers.pop(self.identity, None)
        self.stream.clear()
        self.publications.clear()
        session, self.session = self.session, None
        if session is not None:
            self.core.lost(session, self.now, "lost")

    def break_broadcast(self) -> None:
        """Only the broadcast connection breaks, and the publications in transit are lost."""
        for topic in list(self.topics):
            self.world.subscribe(self, topic, False)
        self.publications.clear()
        if self.session is not None:
            self.on_stream.update({watch: watch.stream for watch in self.given if watch.state is State.LIVE})
            self.core.broadcast_lost(self.session)

    def turn(self, *, stream: int = 99, publications: int = 99) -> None:
        """Receive up to so many messages, and send what the core wants to send."""
        core = self.core
        self.now += 0.1
        for _ in range(min(publications, len(self.publications))):
            frame = self.publications.popleft()
            if self.session is not None:
                core.published(self.session, frame, self.now)
        for _ in range(min(stream, len(self.stream))):
            frame = self.stream.popleft()
            if self.session is not None:
                core.received(self.session, frame, self.now)
        core.tick(self.now)
        if core.closing:
            core.closing.clear()
            self.lose()
        if core.opening:
            self.session = core.opening.pop()
            self.identity = b"c%d" % self.world.dice.getrandbits(60)
            self.world.subscribers[self.identity] = self
            core.connected(self.session, self.now)
        if self.session is not None:
            while batch := core.next_batch():
                self.world.to_watch.append(ClientFrame(self.identity, batch))
            for topic, wanted in core.subscriptions:
                self.world.subscribe(self, topic, wanted)
            core.subscriptions.clear()
        while core.deliveries:
            watch, what, _ = core.deliveries.popleft()
            if isinstance(what, WatchResponse):
                self.given[watch] += what.events
            elif what is not None:
                self.ended[watch] = what


def heal(world: BroadcastWorld, subscribers: list[Subscriber], rounds: int = 400) -> None:
    world.loss = 0.0
    for _ in range(rounds):
        world.feed.tick(1)  # if apply is silent, the streams are closed
        world.settle(1)
        for subscriber in subscribers:
            subscriber.turn()


def expected(world: BroadcastWorld, watch: Watch, start: int) -> list[tuple[int, bytes]]:
    asked, found = watch.request, []
    for revision, raw in world.events:
        event = pb.Event.FromString(raw)
        key, end = event.kv.key, asked.range_end
        inside = key == asked.key if not end else key >= asked.key and (end == b"\0" or key < end)
        if revision >= start and inside and event.type not in asked.filters:
            found.append((revision, key))
    return found
