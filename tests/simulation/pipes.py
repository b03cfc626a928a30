"""The processes of a node as the operating system sees them, and the pipes between them.

An `Actor` is a process. It wakes up a moment after a message has arrived and takes one turn for all messages. While it
is paused, messages wait; when it continues, it gets one tick for the whole pause. When it stops, its memory and all
unread messages are lost.

    Conversation     caller ──ask──▶ server ──tell──▶ caller

is a ZeroMQ DEALER that connects to a ROUTER within a node. While both ends live, frames arrive in order and none is
lost. When an end dies, the first frames on their way, perhaps none or all, still arrive at the other end. Frames from a
caller without a server wait for the next server, as with a socket that reconnects. Frames to a caller that has died are
dropped.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.simulation.world import MILLISECOND, World

TICK = 100 * MILLISECOND


def joined(head: bytes, body: bytes) -> bytes:
    """A message as one string, which is what simulated wires carry. It begins as its head does."""
    return head + body + len(body).to_bytes(4, "little")


def parted(message: bytes) -> tuple[bytes, bytes]:
    """What was joined: its head and its body."""
    middle = len(message) - 4 - int.from_bytes(message[-4:], "little")
    return message[:middle], message[middle:-4]


class Killed(BaseException):
    """A failpoint has killed the process in the middle of its turn."""


class Parcel(NamedTuple):
    """A frame that has arrived, with the socket (port) and the sender."""

    port: str
    source: bytes
    frame: bytes


@dataclass(eq=False)
class Actor:
    """A process as the operating system sees it. `number` identifies it in the digest."""

    world: World
    name: str
    number: int
    on_turn: Callable[[], None]
    alive: bool = False
    paused: bool = False
    runs: int = 0
    """How often it was started. This is its epoch, and it shows whether an event belongs to an earlier run."""
    ticks: int = 0
    """How many ticks it has taken since its start."""
    tick_us: int = TICK
    rate: float = 1.0
    """The speed of its member's clock: how many seconds it counts in one second."""
    _tick_due: bool = False
    _inbox: deque[Parcel] = field(default_factory=deque)
    _awake: bool = False

    @property
    def identity(self) -> bytes:
        """The identity of its connections in this run."""
        return b"%s/%d" % (self.name.encode(), self.runs)

    def start(self) -> None:
        self.alive, self.paused, self._awake, self._tick_due = True, False, False, False
        self.runs += 1
        self.ticks = 0
        self._inbox.clear()
        self._schedule_tick(self.runs)
        self.wake()

    def stop(self) -> None:
        self.alive = False
        self._inbox.clear()

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        self.paused = False
        self.wake()

    def receive(self, port: str, source: bytes, frame: bytes) -> None:
        if self.alive:
            self._inbox.append(Parcel(port, source, frame))
            self.wake()

    def take(self) -> list[Parcel]:
        """Take all frames that have arrived."""
        parcels = list(self._inbox)
        self._inbox.clear()
        for parcel in parcels:
            self.world.saw(self.number, parcel.frame)
        return parcels

    def take_tick(self) -> bool:
        due, self._tick_due = self._tick_due, False
        self.ticks += due
        return due

    def wake(self) -> None:
        if self.alive and not self._awake:
            self._awake = True
            run = self.runs
            self.world.after(self.world.between(10, self.world.wake_max), lambda: self._turn(run))

    def _turn(self, run: int) -> None:
        if run != self.runs or not self.alive:
            return
        self._awake = False
        if not self.paused:
            self.on_turn()

    def _schedule_tick(self, run: int) -> None:
        if run == self.runs and self.alive:
            self.world.after(round(self.tick_us / self.rate), lambda: self._tick(run))

    def _tick(self, run: int) -> None:
        if run == self.runs and self.alive:
            self._tick_due = True
            self.wake()
            self._schedule_tick(run)


Sent = tuple[bytes, bytes]
"""A sender's identity and its frame."""


class Pipe:
    """One direction of a conversation."""

    def __init__(self, world: World, arrive: Callable[[bytes, bytes], None]) -> None:
        self.world, self.arrive = world, arrive
        self._in_flight: deque[Sent] = deque()
        self._last = 0
        self._breaks = 0

    def send(self, source: bytes, frame: bytes) -> None:
        world, breaks = self.world, self._breaks
        self._in_flight.append((source, frame))
        self._last = max(self._last, world.now + world.between(20, 200))
        world.after(self._last - world.now, lambda: self._land(breaks))

    def _land(self, breaks: int) -> None:
        if breaks == self._breaks:
            self.arrive(*self._in_flight.popleft())

    def break_off(self) -> tuple[list[Sent], list[Sent]]:
        """An end has died. Returns the frames on their way as two parts: those that still arrive, and the rest."""
        in_flight = list(self._in_flight)
        self._in_flight.clear()
        self._breaks += 1
        keep = self.world.rng.randint(0, len(in_flight))
        return in_flight[:keep], in_flight[keep:]


class Conversation:
    """A connection between two processes of a node. Each process has a port with the name of the other."""

    def __init__(self, world: World, caller: Actor, caller_port: str, server: Actor, server_port: str) -> None:
        self.caller, self.server = caller, server
        self._caller_port, self._server_port = caller_port, server_port
        self._up = Pipe(world, self._asked)
        self._down = Pipe(world, lambda _, frame: caller.receive(server_port, b"", frame))
        self._backlog: list[Sent] = []

    def ask(self, frame: bytes) -> None:
        self._up.send(self.caller.identity, frame)

    def tell(self, to: bytes, frame: bytes) -> None:
        if self.caller.alive and to == self.caller.identity:
            self._down.send(b"", frame)

    def server_started(self) -> None:
        backlog, self._backlog = self._backlog, []
        for sent in backlog:
            self._up.send(*sent)

    def server_died(self) -> None:
        for _, frame in self._down.break_off()[0]:
            self.caller.receive(self._server_port, b"", frame)
        self._backlog = self._up.break_off()[1]

    def caller_died(self) -> None:
        self._backlog.clear()
        self._down.break_off()
        for source, frame in self._up.break_off()[0]:
            self.server.receive(self._caller_port, source, frame)

    def _asked(self, source: bytes, frame: bytes) -> None:
        if self.server.alive:
            self.server.receive(self._caller_port, source, frame)
        else:
            self._backlog.append((source, frame))
