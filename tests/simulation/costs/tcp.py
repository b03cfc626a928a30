"""Ordered byte streams over wires with a rate, a delay and a bounded queue.

    write ──▶ the stream's backlog ──packets, within its window──▶ the wire's queue ──rate──▶ ──delay──▶ arrival

Streams share a wire as TCP connections do: each keeps a window of packets in its queue, and its further bytes wait and
are sent together. Nothing is lost while a connection lasts. A path that drops packets only holds its streams up.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from tests.simulation.world import MILLISECOND, SECOND, World

PACKET_BYTES = 1448
HEADER_BYTES = 66
SMALL_BYTES = 1000
"""The largest packet that a path with a wrong MTU passes."""
RETRANSMIT = 200 * MILLISECOND


@dataclass
class Wire:
    """A bottleneck. `rate` is in bytes per second, and `queue` is the time that its buffer holds."""

    rate: int = 10**9
    queue: int = 50 * MILLISECOND
    _free_at: int = 0

    @property
    def window(self) -> int:
        """The bytes that one stream may have in the queue."""
        return max(2 * PACKET_BYTES, self.rate * self.queue // SECOND // 3)

    def occupy(self, now: int, size: int) -> int:
        """Queue these bytes. Returns the time until they have left."""
        self._free_at = max(now, self._free_at) + size * SECOND // self.rate
        return self._free_at - now


@dataclass
class Path:
    """The way from one host to another."""

    wire: Wire = field(default_factory=Wire)
    delay: int = MILLISECOND // 10
    is_silent: bool = False
    passes_only_small: bool = False
    refuses: bool = False
    """Connections that are dialled in this direction find a closed port."""


@dataclass
class _Message:
    unsent: int
    content: object
    has_begun: bool = False


class Stream:
    """One direction of a connection.

    Args:
      back: the opposite path, which carries the acknowledgements.
      buffer_bytes: the size of the kernel's buffer. Further messages count as queued.
      on_begin: called with each message whose first byte is sent.
      on_arrival: called for each packet, with the messages that it completes.
    """

    def __init__(
        self,
        world: World,
        path: Path,
        back: Path,
        buffer_bytes: int,
        on_begin: Callable[[object], None],
        on_arrival: Callable[[list[object]], None],
    ) -> None:
        self._world = world
        self._path = path
        self._back = back
        self._buffer_bytes = buffer_bytes
        self._on_begin = on_begin
        self._on_arrival = on_arrival
        self._backlog: deque[_Message] = deque()
        self._backlog_bytes = 0
        self._in_queue = 0
        self._last_arrival = 0
        self._is_held_up = False
        self.is_closed = False

    @property
    def queued_bytes(self) -> int:
        return max(0, self._backlog_bytes - self._buffer_bytes)

    def queued_messages(self) -> int:
        count = 0
        left = self.queued_bytes
        for message in reversed(self._backlog):
            if left <= 0:
                break
            left -= message.unsent
            count += 1
        return count

    def write(self, size: int, content: object) -> None:
        self._backlog.append(_Message(size, content))
        self._backlog_bytes += size
        self._transmit()

    def _transmit(self) -> None:
        path = self._path
        while self._backlog and not self.is_closed and not self._is_held_up and self._in_queue < path.wire.window:
            size = min(self._backlog_bytes, max(PACKET_BYTES, path.wire.window // 2))  # many packets in one event
            if path.is_silent or self._back.is_silent or (path.passes_only_small and size > SMALL_BYTES):
                self._is_held_up = True
                self._world.after(RETRANSMIT, self._retransmit)
            else:
                self._send(size)

    def _retransmit(self) -> None:
        self._is_held_up = False
        self._transmit()

    def _send(self, size: int) -> None:
        world = self._world
        complete = self._take(size)
        headers = HEADER_BYTES * -(-size // PACKET_BYTES)
        self._in_queue += size + headers
        wait = self._path.wire.occupy(world.now, size + headers)
        world.after(wait, partial(self._left_queue, size + headers))
        self._last_arrival = max(self._last_arrival, world.now + wait + self._path.delay)
        world.after(self._last_arrival - world.now, partial(self._arrive, complete, headers))

    def _take(self, size: int) -> list[object]:
        """Remove so many bytes from the backlog. Returns the messages that end in them."""
        complete = []
        self._backlog_bytes -= size
        while size:
            message = self._backlog[0]
            if not message.has_begun:
                message.has_begun = True
                self._on_begin(message.content)
            taken = min(size, message.unsent)
            message.unsent -= taken
            size -= taken
            if not message.unsent:
                complete.append(self._backlog.popleft().content)
        return complete

    def _left_queue(self, size: int) -> None:
        self._in_queue -= size
        self._transmit()

    def _arrive(self, complete: list[object], headers: int) -> None:
        if not self.is_closed:
            self._back.wire.occupy(self._world.now, headers // 2)  # every second packet is acknowledged
            self._on_arrival(complete)
