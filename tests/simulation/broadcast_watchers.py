"""Clients that use broadcasts: the shipped core of a watching client, on simulated connections.

    WatchChannel ◀── stream ───▶ watch process   in order; full if the client does not read; breaks when an end dies
       │ ▲                           │
       │ └── Subscriber ◀── Publisher            one copy for each subscriber of the topic; dropped without a notice if
       ▼                                         the subscriber's queue is full, or by chance
     reader: compares every event with those in the log

A reader of a watch must receive exactly the events of its range from its start on: in order, once, without gaps, no
revision in two parts, with the right previous values (W1 to W5 and W8 in docs/reference/guarantees.md). This must hold
however often the watch moves between stream and broadcast and between members. Everything before the position of a
watch has been delivered (W6), and when the cluster is quiet, everything has been delivered (W7). A watch ends only by
compaction (W9), and then a new one begins there.

If a connection is cut without an error, the core must find this out itself.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.watch import Delivery, State, Watch
from kvorum.core.watch_channel import WatchChannel
from kvorum.core.watch_connection import Connection
from kvorum.results import DeleteEvent, Event, WatchResponse
from tests.checkers.model import inside
from tests.simulation.pubsub import Publisher, Subscriber
from tests.simulation.safety import Safety
from tests.simulation.world import MILLISECOND, SECOND, World

QUEUE = 2
"""The number of frames that a stream's connection holds while its client does not read."""


@dataclass(eq=False)
class Line:
    """The connection of one session to a member's watch port."""

    session: Connection
    member: int
    name: bytes
    arrived: deque[bytes] = field(default_factory=deque)
    flying: int = 0
    last_in: int = 0
    last_out: int = 0
    up: bool = False
    silent: bool = False
    """The connection is cut without an error: no frame arrives any more."""
    error: str = ""
    open: bool = True


@dataclass(eq=False)
class Reader:
    """The reader of one watch. `next` is the revision that it expects."""

    watch: Watch
    next: int
    given: deque[Delivery] = field(default_factory=deque)
    behind: bool = False
    over: bool = False


class BroadcastWatcher:
    """One watching client with several watches.

    Args:
      core: the class of its core.
      addresses: watch port and broadcasts of each member.
      send: sends a frame to a member's watch process; False if the connection is refused.
      cut: members that clients cannot reach now.
    """

    def __init__(
        self,
        world: World,
        safety: Safety,
        id: int,
        core: type[WatchChannel],
        addresses: dict[int, tuple[str, str]],
        publishers: dict[int, Publisher],
        send: Callable[[int, bytes, bytes], bool],
        cut: set[int],
    ) -> None:
        self.world, self.safety, self.id, self._send, self._cut = world, safety, id, send, cut
        self._member_at = {address: member for member, (address, _) in addresses.items()}
        self._publisher_at = {address: publishers[member] for member, (_, address) in addresses.items()}
        self.core = core(world.rng)
        self.received = 0
        self.healed = False
        self.readers: list[Reader] = []
        self.line: Line | None = None
        self._subscriber: Subscriber | None = None
        self._lines = 0
        self._stirred = False
        self._woken_at = -1
        endpoints = [pb.Endpoint(member_id=member, watch=watch) for member, (watch, _) in addresses.items()]
        header = pb.ResponseHeader(cluster_id=77, member_id=1 + id % len(addresses))
        self.core.learn(pb.HelloResponse(members=endpoints, header=header), endpoints[0].watch)

    def start(self) -> None:
        self.world.after(self.world.between(0, SECOND), self._begin)

    def _begin(self) -> None:
        rng = self.world.rng
        for _ in range(rng.choice((1, 2, 3))):
            key, end = rng.choice(_RANGES)
            self.add(
                Watch(
                    key,
                    end,
                    start_revision=rng.choice((0, 1, 1, 2, self.safety.revision, self.safety.revision + 20)),
                    filters=rng.choice(((), (), (), ("noput",), ("nodelete",))),
                    prev_kv=rng.random() < 0.3,
                )
            )

    def add(self, watch: Watch) -> None:
        self.readers.append(Reader(watch, watch.next))
        self.core.add(watch, self._now)
        self._stir()

    @property
    def _now(self) -> float:
        return self.world.now / SECOND

    # ---- the connections

    @property
    def name(self) -> bytes:
        return self.line.name if self.line is not None else b""

    def offer(self, frame: bytes) -> bool:
        """A member sends a frame on the stream's connection. Returns False if it is full."""
        line = self.line
        assert line is not None
        self._look(line)
        if line.flying + len(line.arrived) >= QUEUE:
            self.world.seen["broadcast watcher's queue full"] += bool(frame)
            return False
        line.flying += 1
        line.last_in = max(line.last_in, self.world.now + self.world.between(50, 2 * MILLISECOND))
        self.world.after(line.last_in - self.world.now, lambda: self._arrived(line, frame))
        return True

    def _look(self, line: Line) -> None:
        if line.member in self._cut:
            line.silent = True

    def _arrived(self, line: Line, frame: bytes) -> None:
        if not line.silent:
            line.flying -= 1
            line.arrived.append(frame)
            self._stir()

    def lost(self, member: int) -> None:
        """The member's watch process has died."""
        if self.line is not None and self.line.member == member:
            self._break(self.line, self.world.between(50, 5 * MILLISECOND))

    def heal(self) -> None:
        """End the faults. The transport below the core finds connections that were cut without an error."""
        self.healed = True
        if self.line is not None and self.line.silent:
            self._break(self.line, self.world.between(50, SECOND))

    def _break(self, line: Line, delay: int) -> None:
        def broken() -> None:
            line.error = "connection lost"
            self._stir()

        self.world.after(delay, broken)

    def _dial(self, session: Connection) -> None:
        self._lines += 1
        line = Line(session, self._member_at[session.endpoint], b"listener %d/%d" % (self.id, self._lines))
        self.line = line
        self.world.tell(lambda: f"broadcast watcher {self.id} connects to {line.member}")
        self._look(line)
        if not line.silent:
            self.world.after(self.world.between(100, 5 * MILLISECOND), lambda: self._answered(line))

    def _answered(self, line: Line) -> None:
        if not self._send(line.member, line.name, b""):  # an empty batch has no effect
            line.error = "connection refused"
        else:
            line.up = True
            if not self.healed and self.world.happens(0.3):
                self._break(line, self.world.between(SECOND, 20 * SECOND))
        self._stir()

    def _hang_up(self, session: Connection) -> None:
        if self.line is not None and self.line.session is session:
            self.line.open = False
            self.line = None
        if self._subscriber is not None:
            self._subscriber.close()
            self._subscriber = None

    def _say(self, line: Line, batch: bytes) -> None:
        def said() -> None:
            self._look(line)
            if line.open and not line.silent and not self._send(line.member, line.name, batch):
                line.error = line.error or "connection lost"
                self._stir()

        line.last_out = max(line.last_out, self.world.now + self.world.between(50, 2 * MILLISECOND))
        self.world.after(line.last_out - self.world.now, said)

    # ---- a turn, as kvorum._connections.transport.WatchTransport has it

    def _stir(self) -> None:
        if not self._stirred:
            self._stirred = True
            self.world.after(self.world.between(10, 300), self._turn)

    def _turn(self) -> None:
        self._stirred = False
        core = self.core
        again = True
        while again:
            again = self._receive()
            if self._now >= core.wake_at:
                core.tick(self._now)
            if core.opening or core.closing:
                for session in core.closing:
                    self._hang_up(session)
                for session in core.opening:
                    self._dial(session)
                core.closing.clear()
                core.opening.clear()
                again = True
            if core.current is not None:
                again |= self._speak(core.current)
        self._hand_over()
        self._sleep()

    def _receive(self) -> bool:
        line, active = self.line, False
        if line is None:
            return False
        while line.arrived:
            self.core.received(line.session, line.arrived.popleft(), self._now)
            active = True
        if line.up:
            self.core.connected(line.session, self._now)  # repeating this has no effect
        if line.error:
            self.core.lost(line.session, self._now, line.error)
            active = True
        return active

    def _speak(self, session: Connection) -> bool:
        core, line = self.core, self.line
        assert line is not None
        while line.up and (batch := core.next_batch()):
            self._say(line, batch)
        if self._subscriber is None and core.subscriptions and session.broadcast:
            self._subscriber = Subscriber(self.world, self._publisher_at[session.broadcast], self._stir)
        subscriber, active = self._subscriber, False
        if subscriber is None:
            return False
        for topic, wanted in core.subscriptions:
            subscriber.subscribe(topic, wanted)
        core.subscriptions.clear()
        while subscriber.unread:
            core.published(session, subscriber.unread.popleft(), self._now)
            active = True
        return active

    def _sleep(self) -> None:
        at = self.core.wake_at
        if at < 1e9 and round(at * SECOND) != self._woken_at:
            woken_at = self._woken_at = round(at * SECOND)

            def wake() -> None:
                if self._woken_at == woken_at:
                    self._woken_at = -1
                    self._stir()

            self.world.after(max(1, woken_at + 1 - self.world.now), wake)

    # ---- checks of the delivered events

    def _hand_over(self) -> None:
        of = {reader.watch: reader for reader in self.readers}
        while self.core.deliveries:
            given = self.core.deliveries.popleft()
            of[given.watch].given.append(given)
        for reader in list(self.readers):
            if not reader.behind and not self.healed and reader.given and self.world.happens(0.02):
                reader.behind = True
                self.world.after(
                    self.world.between(10 * MILLISECOND, 3 * SECOND), lambda reader=reader: self._read_on(reader)
                )
            if not reader.behind or self.healed:
                self._read(reader)

    def _read_on(self, reader: Reader) -> None:
        reader.behind = False
        self._stir()

    def _read(self, reader: Reader) -> None:
        while reader.given:
            watch, what, size = reader.given.popleft()
            watch.read_bytes += size
            if isinstance(what, WatchResponse):
                self._events(reader, what.events)
            elif isinstance(what, errors.Compacted):
                self._compacted(reader, what.compact_revision)
                return
            else:
                self._check(reader, what is None, f"was ended: {what!r}")
        if reader.watch.state is State.PAUSED:
            self.world.seen["watch paused"] += 1
            self.core.caught_up(reader.watch, self._now)
            self._stir()
        self._bookmark(reader)

    def _check(self, reader: Reader, holds: bool, what: str) -> None:
        if not holds:
            self.safety.check(False, f"broadcast watcher {self.id}, {reader.watch.request}, next {reader.next}: {what}")

    def _events(self, reader: Reader, events: tuple[Event, ...]) -> None:
        self._check(reader, bool(events), "received an empty response")
        first, last = events[0].mod_revision, events[-1].mod_revision
        begin = reader.next or first  # "from now on" begins at what it shows first
        self._check(reader, first >= begin, f"received revision {first} again")
        self._check(reader, last in self.safety.truth, f"received revision {last}, which is not committed")
        expected = [event for revision in range(begin, last + 1) for event in self._wanted(reader, revision)]
        events_received = [(event.kv, isinstance(event, DeleteEvent)) for event in events]
        wanted = [(event.kv, event.type == pb.Event.DELETE) for event in expected]
        if events_received != wanted:
            self._check(reader, False, f"received {_listed(events_received)} instead of {_listed(wanted)}")
        for event in events:
            self._before(reader, event)
        reader.next = last + 1
        self.received += len(events)
        self.world.seen["event received by broadcast"] += reader.watch.state is State.SUBSCRIBED

    def _before(self, reader: Reader, event: Event) -> None:
        """Check the previous value. It may be missing only if it was not requested or is compacted (W8)."""
        if not reader.watch.request.prev_kv:
            self._check(
                reader, event.prev_kv is None, f"received the previous value of {event.key!r}, which was not requested"
            )
            return
        before = self.safety.before(event.key, event.mod_revision)
        missing = event.prev_kv is None and event.mod_revision <= self.safety.compacted
        if event.prev_kv != before and not missing:
            self._check(reader, False, f"the previous value of {event.kv} was {before}, it received {event.prev_kv}")

    def _compacted(self, reader: Reader, revision: int) -> None:
        watch = reader.watch
        self._check(reader, watch.state is State.OVER, "received its end and continues")
        self._check(reader, revision > reader.next, f"was canceled without need at {revision}")
        self.world.seen["broadcast watcher compacted"] += 1
        self.readers.remove(reader)
        filters = [("noput", "nodelete")[number] for number in watch.request.filters]
        asked = watch.request
        self.add(
            Watch(
                asked.key,
                asked.range_end or None,
                start_revision=revision,
                filters=filters,
                prev_kv=asked.prev_kv,
            )
        )

    def _bookmark(self, reader: Reader) -> None:
        """Check the position of the watch: everything before it was delivered (W6)."""
        if reader.watch.next > reader.next > 0:
            for missed in range(reader.next, reader.watch.next):
                if self._wanted(reader, missed):
                    self._check(reader, False, f"is at {reader.watch.next} and has not received {missed}")
            reader.next = reader.watch.next

    def _wanted(self, reader: Reader, revision: int) -> list[pb.Event]:
        asked = reader.watch.request
        return [
            event
            for event in self.safety.events_of(revision)
            if inside(event.kv.key, asked.key, asked.range_end) and event.type not in asked.filters
        ]

    @property
    def missing(self) -> int:
        """The first revision that one of its readers has not received and should have; 0 if there is none."""
        for reader in self.readers:
            begin = reader.next or reader.watch.next
            if not begin:
                return 1  # not even created
            for revision in range(begin, self.safety.revision + 1):
                if self._wanted(reader, revision):
                    return revision
        return 0


_RANGES: tuple[tuple[bytes, bytes | None], ...] = (
    (b"g", b"h"),
    (b"g0/", b"g00"),
    (b"g1/a", None),
    (b"\0", b"\0"),
    (b"t", b"u"),
    (b"g", b"\0"),
)


def _listed(events_received: list[tuple[pb.KeyValue, bool]]) -> str:
    return ", ".join(
        f"{kv.mod_revision} {kv.key!r}{' gone' if gone else '=' + repr(kv.value)}" for kv, gone in events_received
    )
