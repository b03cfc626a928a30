"""The common parts of the links between a node's processes and to clients, over ZeroMQ. The simulator has its own.

A link reads everything that has arrived, decodes it into the messages of cluster/ipc/messages.py, and adds ticks from
the clock. It makes no decisions. A malformed message from a client is passed on, and the process responds with an
error. The links are in cluster/replica/links/raft_link.py, cluster/apply/link.py and cluster/watch/link.py.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from errno import EAGAIN
from typing import Final

import zmq
from google.protobuf.message import DecodeError

from cluster.ipc import messages, sockets
from cluster.ipc.client_keys import ClientKeys, GuardedPort
from cluster.ipc.message_types import Message
from kvorum import etcd_pb2 as pb
from kvorum import wire
from native.poller import Dealer, Poller, Router

_now: Final = time.monotonic
TURN_FRAMES: Final = 4096
TURN_BYTES: Final = 512 << 10
"""The approximate limit on the bytes of client input that one pass of a process's loop reads. It also bounds the number
of requests, at about 49,000 empty ones. One large frame may exceed it."""
RETRY_MS: Final = 2
"""The longest time that a process sleeps while it has something to retry, such as a send to a full queue, for which no
event might wake it."""
_METHOD_AT: Final = 4
_HELLO: Final = int(wire.Method.HELLO)


@dataclass(init=False, slots=True, unsafe_hash=True)
class ClientFrame:
    """One message from a client."""

    identity: bytes
    frame: bytes

    def __init__(self, identity: bytes, frame: bytes) -> None:
        self.identity = identity
        self.frame = frame


class Ticker:
    """Ticks from the monotonic clock. After a pause there is one tick, not one for each interval that was missed.

    A process that receives the ticks of another one can `follow` them. One wake-up then serves both, and an idle node
    uses less CPU time. When the other process is silent, this clock continues on its own.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._last = _now()
        self._next = self._last + seconds
        self.late = False
        """Whether the last tick came more than an interval late."""
        self.deferred = 0
        """The number of upcoming ticks that do not wake the process. A caller that sets this must collect them with
        `overdue` before it calls `due`."""

    def overdue(self) -> int:
        """Consume the deferred ticks that have passed, and return their number. The last one is left for `due`."""
        count = min(self.deferred, max(0, int((_now() - self._next) / self._seconds)))
        self._next += count * self._seconds
        return count

    def due(self) -> bool:
        now = _now()
        if now < self._next:
            return False
        self.late = now > self._next + self._seconds
        self._last = now
        self._next = max(self._next + self._seconds, now)
        return True

    def follow(self) -> bool:
        """Handle a tick of the process that this one follows, and postpone this clock's own next tick. Returns whether
        the caller should tick now, which it should unless it has ticked within the last half interval."""
        now = _now()
        self._next = now + 1.5 * self._seconds
        if now < self._last + 0.5 * self._seconds:
            return False
        self._last = now
        return True

    def wait_ms(self) -> int:
        return max(0, int((self._next + self.deferred * self._seconds - _now()) * 1000) + 1)


class Sockets:
    """The sockets and file descriptors of a process, by number, and the ones that were readable after the last wait."""

    def __init__(self, ticker: Ticker) -> None:
        self._ticker = ticker
        self.poller = Poller()
        self._wait = self.poller.wait
        self._take = self.poller.take
        self._send = self.poller.send
        self._polled = 0  # a bit for each socket that wakes the process
        self._readable = 0
        self._fds: dict[int, int] = {}

    def add(self, source: Router | Dealer | zmq.Socket[bytes] | int) -> int:
        """Poll this socket from now on. Returns its number."""
        socket = self.poller.add(source)
        self._polled |= 1 << socket
        return socket

    def remove(self, socket: int) -> None:
        """Close a Dealer, or forget a file descriptor. Its number becomes free."""
        self.poll(socket, False)
        self._readable &= ~(1 << socket)
        self.poller.remove(socket)

    def wake_on(self, fd: int, wanted: bool) -> None:
        """Start or stop waking the process when this file descriptor is readable. The descriptor occupies one of the
        poller's slots only while it is wanted."""
        if wanted and fd not in self._fds:
            self._fds[fd] = self.add(fd)
        elif not wanted and fd in self._fds:
            self.remove(self._fds.pop(fd))

    def woken_by(self, fd: int) -> bool:
        """Whether the last wait found this file descriptor readable."""
        return fd in self._fds and self.readable(self._fds[fd])

    def poll(self, socket: int, wanted: bool) -> None:
        """Choose whether this socket wakes the process."""
        self._polled = self._polled | 1 << socket if wanted else self._polled & ~(1 << socket)

    def readable(self, socket: int) -> bool:
        """Whether the last wait found something to read."""
        return bool(self._readable >> socket & 1)

    def disconnected(self, socket: int) -> bool:
        """Whether the connection has broken since the last call."""
        return self.readable(socket) and self.poller.disconnected(socket)

    def report_refusals(self, socket: int, what: str, refusals: sockets.Refusals) -> None:
        """Count refused connections, and log the reason, if there is a new one since the last call."""
        if reason := self.poller.refusal(socket):
            refusals.count(self.poller.refusals(socket))
            refusals.log_reason(f"{what}: {reason}")

    def guard(self, socket: int, keys: ClientKeys, advice: bytes) -> GuardedPort:
        """Return a GuardedPort, which makes a Router that uses CURVE accept only clients with these keys."""
        return GuardedPort(self.poller, socket, keys, advice)

    def address(self, socket: int, identity: bytes) -> str | None:
        """The IP address of a client of this Router; "" if it is on a local socket, None if it is gone."""
        return self.poller.address(socket, identity)

    def wait(self, *, idle: bool, ms_max: int = 1 << 30, wait: Callable[[int, int], int] | None = None) -> None:
        """Wait until a socket is readable or the next tick is due. If the process is not `idle`, only poll.

        wait: used in place of the poller's function.
        """
        self._readable = (wait or self._wait)(self._polled, min(self._ticker.wait_ms(), ms_max) if idle else 0)

    def wait_beyond_ticks(self, ms: int) -> None:
        """Wait until a socket is readable or the next tick is due, but ignore ticks for the first `ms` milliseconds."""
        self._readable = self._wait(self._polled, max(ms, self._ticker.wait_ms()))

    def wait_for(self, sockets: Sequence[int], ms: int) -> None:
        """Wait up to `ms` milliseconds until one of these sockets is readable. Other sockets and ticks are ignored."""
        self._wait(sum([1 << socket for socket in sockets]), ms)

    def serve(self, socket: int, ms: int) -> list[list[bytes]]:
        """Send what this socket has queued, until messages arrive or `ms` have passed. Returns the messages."""
        self._readable = self._wait(1 << socket, ms)
        return self.receive(socket)

    def receive(self, socket: int) -> list[list[bytes]]:
        """All messages that the last wait has read."""
        received: list[list[bytes]] = []
        more = self.readable(socket)
        while more:
            taken, more = self._take(socket)
            received.extend(taken)
        return received

    def receive_clients(self, socket: int) -> list[ClientFrame]:
        """Messages from clients, up to about the input limit of one turn of the event loop."""
        received: list[ClientFrame] = []
        size = 0
        more = self.readable(socket)
        while more and size <= TURN_BYTES and len(received) < TURN_FRAMES:
            taken, more = self._take(socket)
            for frames in taken:
                frame = frames[1] if len(frames) == 2 else b"?"  # more than one frame: treated as a malformed batch
                size += len(frame)
                received.append(ClientFrame(frames[0], frame))
        return received

    def send(self, socket: int, head: bytes, body: bytes = b"") -> bool:
        """Send a message on a socket.
        Returns False if it was not sent: the queue is full, or there is no connection."""
        return not self._send(socket, head, body)

    def send_local(self, socket: int, message: Message, to: bytes = b"") -> None:
        """Send to a process of this node. These queues have no limit."""
        head, body = messages.encode(message)
        self._send(socket, head, body, to, True)

    def reply(self, socket: int, identity: bytes, frame: bytes, body: bytes = b"") -> bool | None:
        """Send a frame to one client of a Router. Returns True if it was sent, False if the client's queue is full,
        None if the client is gone."""
        error = self._send(socket, frame, body, identity)
        if not error:
            return True
        return False if error == EAGAIN else None


def message_of(frames: list[bytes], head: int) -> Message:
    """Decode a message from a process of this node. Its head is `frames[head]`."""
    return messages.decode(frames[head], frames[head + 1] if len(frames) > head + 1 else b"")


def begins_with_hello(batch: bytes) -> bool:
    return len(batch) >= wire.HEADER.size and batch[_METHOD_AT] == _HELLO


def asks_for_chunks(batch: bytes) -> bool:
    """Whether a client's batch begins with a Hello that sets `chunks`. False for a malformed Hello. This only inspects
    the batch: the response to the Hello is made elsewhere."""
    if not begins_with_hello(batch):
        return False
    end = wire.HEADER.size + wire.HEADER.unpack_from(batch)[0]
    try:
        return pb.HelloRequest.FromString(batch[wire.HEADER.size : end]).chunks
    except DecodeError:
        return False
