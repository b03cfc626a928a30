"""The client's ZeroMQ sockets. No other module of the library makes one.

    Transport.pump:  tick the channel, open and close its sockets, send its batches, pass on received ones
    between pumps:   poll the file descriptors; pump again when one is readable or the channel's `wake_at` has come

A socket connects once. With reconnecting off and ZMQ_IMMEDIATE on, ZeroMQ queues nothing for a disconnected node,
and the monitor's DISCONNECTED event is final. So a batch that ZeroMQ accepts goes to the node that responded to Hello,
or nowhere. It never reaches another process that took over the port. Heartbeats detect a node that disappeared
silently. They count only whole frames, so a node sends large batches in chunks, which are joined here.

libzmq has three traps:
- Its file descriptors are edge-triggered: they become readable once for new events. So a socket must be read until it
  is empty before anything polls, and again after each send, because sending may consume the event.
- If the monitor is closed before the socket it monitors, the reaper thread blocks forever, and so does every later
  close. `_close` keeps the order.
- A connection whose receive queue is full can abort the whole process (seen with 4.3.5): with "Assertion failed:
  !_io_error" when the peer goes and the next heartbeat is due, or with "_input_stopped" (libzmq #3937) when the
  connection is read again after a reconnect replaced it. A full queue also blocks heartbeats, so the connection times
  out although its peer is alive. So the receive queues here have no bound: unread data uses this process's memory, not
  the node's.

Private (docs/python.md).
"""

from __future__ import annotations

import itertools
import os
import struct
import threading
import weakref
from collections.abc import Callable
from types import BuiltinFunctionType
from typing import Generic, NamedTuple, Protocol, TypeVar

import zmq

from kvorum._resolver import Lookup, NotFound, Resolver, has_name
from kvorum.core.chunks import BrokenChunks, Chunks, Parts
from kvorum.core.client_urls import ClientUrl
from kvorum.core.endpoints import Endpoints
from kvorum.core.publications import joined
from kvorum.keys import Curve, Keyring

__all__: list[str] = []

HEARTBEAT_MS, HEARTBEAT_TIMEOUT_MS, HEARTBEAT_TTL_MS = 500, 2000, 10_000
"""The client notices after 2.5 s that a node is gone. A node drops a client that has stopped for 10 s."""
BROADCAST_TIMEOUT_MS = 30_000
"""The heartbeat timeout for broadcasts, which have no chunks: one of 1 MiB takes 8 s at 1 Mbit/s. A node that is gone
is noticed on the watch port."""
RECEIVE_BYTES_MAX = 1 << 30
"""A larger batch of responses ends the connection, before more than this is allocated for it."""
FORKED = "this client was used before the process forked, so the forked child cannot use it: make a new one there"
NO_GREEN_GRPC = "gRPC does not work after the monkey patch of gevent or eventlet: use a native port of kvorum"

_EVENTS = int(zmq.EVENTS)
_POLLIN = int(zmq.POLLIN)
_MORE = int(zmq.RCVMORE)
_NOBLOCK = int(zmq.NOBLOCK)
_MONITORED = zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED | zmq.EVENT_CLOSED
_MONITORED |= zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
_MONITORED |= zmq.EVENT_HANDSHAKE_FAILED_AUTH

_serial = itertools.count()
_contexts: dict[int, zmq.Context[zmq.Socket[bytes]]] = {}


def _context() -> zmq.Context[zmq.Socket[bytes]]:
    """One context, with one I/O thread, for all clients of a process. A forked child gets its own."""
    pid = os.getpid()
    if pid not in _contexts:  # no lock, which a signal handler or a forked child could find taken
        context = zmq.Context()
        if _contexts.setdefault(pid, context) is not context:
            context.term()
    return _contexts[pid]


def _close(socket: zmq.Socket[bytes], monitor: zmq.Socket[bytes], pid: int) -> None:
    if os.getpid() == pid and not socket.closed:  # a forked child must not touch its parent's sockets
        socket.disable_monitor()
        monitor.close(0)
        socket.close(0)


class Socket:
    """A DEALER with its monitor, for one connection from dialing to its end. Not thread-safe.

    Raises (constructor):
      zmq.ZMQError: ZeroMQ rejects the address.
    """

    _kind = zmq.DEALER
    _options: tuple[tuple[int, int], ...] = ((zmq.IMMEDIATE, 1),)

    def __init__(self, address: str, curve: Curve | None = None) -> None:
        context = _context()
        self.curve = curve
        self._encrypted = curve is not None and address.startswith("tcp://")
        self._chunks, self._parts = Chunks(RECEIVE_BYTES_MAX), Parts(RECEIVE_BYTES_MAX)
        self._abandoned = False
        self.up = False
        self.unread = True
        """Whether receive() may have data."""
        self.monitor_unread = True
        """Whether read_monitor() may have events. True at first, because connecting may consume the first event."""
        self.reason = ""
        """Why the connection has ended. Empty while it is up or may come up."""
        self.foreign = False
        """The other end has closed the connection in the handshake: it may speak another protocol."""
        self.socket = context.socket(self._kind)
        monitor_address = f"inproc://kvorum-monitor-{next(_serial)}"
        self.socket.monitor(monitor_address, int(_MONITORED))
        self.monitor = context.socket(zmq.PAIR)
        self.monitor.connect(monitor_address)
        self._pid = os.getpid()
        self._finalizer = weakref.finalize(self, _close, self.socket, self.monitor, self._pid)
        self._finalizer.atexit = False  # exit handlers and daemon threads may still use the socket
        for option, value in (
            (zmq.LINGER, 0),
            (zmq.RECONNECT_IVL, -1),
            (zmq.RCVHWM, 0),
            (zmq.HEARTBEAT_IVL, HEARTBEAT_MS),
            (zmq.HEARTBEAT_TIMEOUT, HEARTBEAT_TIMEOUT_MS),
            (zmq.HEARTBEAT_TTL, HEARTBEAT_TTL_MS),
            (zmq.MAXMSGSIZE, RECEIVE_BYTES_MAX),
            *self._options,
        ):
            self.socket.setsockopt(option, value)
        if curve is not None and self._encrypted:
            self.socket.setsockopt(zmq.CURVE_SERVERKEY, curve.server)
            self.socket.setsockopt(zmq.CURVE_PUBLICKEY, curve.public)
            self.socket.setsockopt(zmq.CURVE_SECRETKEY, curve.secret)
        if address.startswith("tcp://["):
            self.socket.setsockopt(zmq.IPV6, 1)
        self.fds: tuple[int, ...] = (int(self.socket.FD), int(self.monitor.FD))
        try:
            self.socket.connect(address)
        except zmq.ZMQError:
            self.close()
            raise

    def send(self, batch: bytes) -> bool:
        """False if ZeroMQ did not accept the batch, so it was not sent. Try again when the socket is readable."""
        try:
            self.socket.send(batch, _NOBLOCK)
        except zmq.Again:
            return False
        return True

    def receive(self) -> bytes | None:
        """The next batch, or None. It is empty while the chunks of one arrive. Broken chunks end the connection."""
        frame = self.receive_frame()
        try:
            return None if frame is None else self._parts.join(self._chunks.join(frame))
        except BrokenChunks as error:
            self.abandon(str(error))
            return None

    def abandon(self, reason: str) -> None:
        """End the connection, and ignore whatever else has arrived."""
        self.reason, self._abandoned = reason, True

    def receive_frame(self) -> bytes | None:
        """The next frame, or None. A message of several frames ends the connection."""
        if self._abandoned or not self.socket.getsockopt(_EVENTS) & _POLLIN:  # type: ignore[operator]
            return None
        try:
            frame = self.socket.recv(_NOBLOCK)
        except zmq.Again:
            return None
        if self.socket.getsockopt(_MORE):
            self.abandon("sent a message of several frames")
            return None
        return frame

    def read_monitor(self) -> None:
        """Read the monitor's events. Sets `up` or `reason`."""
        self.monitor_unread = False
        while self.monitor.getsockopt(_EVENTS) & _POLLIN:  # type: ignore[operator]
            frames = self.monitor.recv_multipart(_NOBLOCK)
            event, _ = struct.unpack("=HI", frames[0])
            if event == zmq.EVENT_HANDSHAKE_SUCCEEDED:
                self.up = True
            elif event == zmq.EVENT_DISCONNECTED:
                self.foreign |= not (self.up or self.reason)  # as with a server that begins with HTTP/2's SETTINGS
                self.reason = self.reason or "connection lost"
            elif event == zmq.EVENT_CLOSED:
                self.reason = self.reason or "connection refused"
            elif event == zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL:
                self.foreign = True
                self.reason = "does not speak ZeroMQ" + (", or has another CURVE key" if self._encrypted else "")
            elif event == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
                self.reason = "does not allow this client's CURVE key"
            else:
                self.reason = "does not use CURVE" if self._encrypted else "needs CURVE keys"

    def close(self) -> None:
        _close(self.socket, self.monitor, self._pid)
        self._finalizer.detach()  # only now: it finishes a close that an exception has interrupted


class SubSocket(Socket):
    """A SUB for a node's broadcasts. It may miss publications without notice."""

    _kind = zmq.SUB
    _options = ((zmq.HEARTBEAT_TIMEOUT, BROADCAST_TIMEOUT_MS),)

    def subscribe(self, topic: bytes, wanted: bool) -> None:
        self.socket.setsockopt(zmq.SUBSCRIBE if wanted else zmq.UNSUBSCRIBE, topic)
        self.unread = True  # setting an option may consume the event of an arrived message


class AnySocket(Protocol):
    """A Socket, or the GrpcSocket of kvorum._grpc. The first of `fds` signals data, and the last one events."""

    curve: Curve | None
    fds: tuple[int, ...]
    up: bool
    unread: bool
    monitor_unread: bool
    reason: str
    foreign: bool

    def send(self, batch: bytes) -> bool: ...
    def receive(self) -> bytes | None: ...
    def abandon(self, reason: str) -> None: ...
    def read_monitor(self) -> None: ...
    def close(self) -> None: ...


def has_green_threads() -> bool:
    """Each gRPC connection runs an asyncio loop, which needs a thread of the operating system to itself."""
    return not isinstance(threading.get_ident, BuiltinFunctionType)


def _socket(address: str, curve: Curve | None) -> AnySocket:
    if not isinstance(address, ClientUrl):
        return Socket(address, curve)
    from kvorum._grpc.socket_thread import GrpcSocket

    return GrpcSocket(address)


def _close_dropped(sockets: dict[int, AnySocket], pid: int) -> None:
    """For a client that was dropped without close(). A gRPC socket is never collected, because its thread has it."""
    if os.getpid() == pid:
        for socket in set(sockets.values()):
            socket.close()


class AnyConnection(Protocol):
    """A connection of either channel."""

    endpoint: str


C = TypeVar("C", bound=AnyConnection)


class AnyChannel(Protocol[C]):
    """What the transport needs of a channel: Channel and WatchChannel of kvorum.core."""

    endpoints: Endpoints
    opening: list[C]
    closing: list[C]
    current: C | None
    wake_at: float

    def reseed(self, seed: bytes) -> None: ...
    def tick(self, now: float) -> None: ...
    def connected(self, connection: C, now: float) -> None: ...
    def lost(self, connection: C, now: float, reason: str) -> None: ...
    def next_batch(self) -> bytes: ...
    def requeue(self, batch: bytes) -> None: ...
    def received(self, connection: C, batch: bytes, now: float) -> None: ...


class _NamedDial(NamedTuple):
    """The dial of a host name. `untried` are its remaining addresses, once `lookup` has found them."""

    name: str
    curve: Curve | None
    lookup: Lookup[list[str]]
    untried: list[str]


class Transport(Generic[C]):
    """The sockets of one channel. It never blocks, and a network failure never raises here.

    Args:
      watch, unwatch: called with each file descriptor that is to be polled for reading, or no longer.
      keys: encrypt the connections with these keys.
    """

    def __init__(
        self,
        channel: AnyChannel[C],
        watch: Callable[[int], None],
        unwatch: Callable[[int], None],
        keys: Keyring | None = None,
    ) -> None:
        self._channel = channel
        self._keys = keys or Keyring()
        self._watch = watch
        self._unwatch = unwatch
        self._sockets: dict[C, AnySocket] = {}
        self._by_fd: dict[int, AnySocket] = {}
        self._blocked = False
        self._resolver = Resolver(channel.endpoints.spread)
        self._resolving: dict[C, _NamedDial] = {}
        self._resolved: dict[C, _NamedDial] = {}
        self._finalizer: object = None

    def readable(self, fd: int) -> None:
        """`fd` polled readable: the next pump() reads it."""
        socket = self._by_fd.get(fd)
        if socket is not None:
            if fd == socket.fds[0]:
                socket.unread = True
            if fd == socket.fds[-1]:
                socket.monitor_unread = True

    def pump(self, now: float) -> None:
        """Do all that can be done without waiting. Then poll for at most `wait(now)` seconds, and pump again."""
        channel = self._channel
        if self._resolving:
            self._collect_addresses(now)
        again = True
        while again:
            again = False
            for connection, socket in tuple(self._sockets.items()):
                if socket.unread or socket.monitor_unread:
                    again |= self._receive(connection, socket, now)
            if (
                now >= channel.wake_at
            ):  # after receiving: a response that has arrived is in time, even after a long sleep
                channel.tick(now)
            again |= self.send_cancellations(now)
            if channel.opening or channel.closing:
                self._open_and_close(now)
                again = True
            if channel.current is not None and channel.current in self._sockets:
                again |= self._send(self._sockets[channel.current])
                again |= self._receive_broadcasts(channel.current, now)

    def send_cancellations(self, now: float) -> bool:
        """For CallTransport. Returns whether something was sent."""
        return False

    def _receive_broadcasts(self, connection: C, now: float) -> bool:
        """For WatchTransport. Returns whether the channel has received anything."""
        return False

    def _received(self, connection: C, socket: AnySocket, batch: bytes, now: float) -> None:
        self._channel.received(connection, batch, now)

    def _forget(self, connection: C) -> None:
        """For subclasses: the connection is closed."""

    def _ended(self, connection: C, now: float, reason: str, *, foreign: bool) -> None:
        """Handle the end of the connection's socket. For `foreign`, see Socket.foreign."""
        self._lost(connection, now, reason)

    def _lost(self, connection: C, now: float, reason: str) -> None:
        self._channel.lost(connection, now, reason)

    def wait(self, now: float) -> float:
        """Seconds until pump() is due if no file descriptor becomes readable. May be infinite."""
        wait = max(0.0, self._channel.wake_at - now)
        return min(wait, 0.01) if self._blocked else wait

    def close(self) -> None:
        for socket in self._sockets.values():
            self._close_socket(socket)
        self._sockets.clear()
        for connection in tuple(self._resolving):
            self._forget_name(connection)
        self._resolver.close()

    def _send(self, socket: AnySocket) -> bool:
        """Returns whether something was sent: then there may be something to receive."""
        channel = self._channel
        self._blocked = tried = False
        while batch := channel.next_batch():
            socket.unread = tried = True  # sending may consume the event of an arrived message
            if not socket.send(batch):
                channel.requeue(batch)
                self._blocked = True
                break
        return tried and not self._blocked

    def _receive(self, connection: C, socket: AnySocket, now: float) -> bool:
        """Returns whether the channel has received anything: then there may be more to send."""
        received = False
        socket.unread = False
        while (batch := socket.receive()) is not None:
            self._received(connection, socket, batch, now)
            received = True
        if socket.monitor_unread:
            was_up = socket.up
            socket.read_monitor()
            if socket.up and not was_up:
                self._channel.connected(connection, now)
                received = True
            if socket.reason:  # what arrived before the end still counts
                while (batch := socket.receive()) is not None:
                    self._received(connection, socket, batch, now)
        if socket.reason:
            dial = self._resolved.get(connection)
            if dial is not None and dial.untried and not (socket.up or socket.foreign):
                self._close_socket(self._sockets.pop(connection))
                self._dial_next(connection, dial, now)
            else:
                self._ended(connection, now, socket.reason, foreign=socket.foreign)
            received = True
        return received

    def _open_and_close(self, now: float) -> None:
        channel = self._channel
        while channel.closing:
            connection = channel.closing.pop()
            socket = self._sockets.pop(connection, None)
            if socket is not None:
                self._close_socket(socket)
            self._forget_name(connection)
            self._forget(connection)
        while channel.opening:
            connection = channel.opening.pop()
            if connection is channel.current:
                self._open(connection, connection.endpoint, now)

    def _open(self, connection: C, address: str, now: float) -> None:
        self._dial(connection, address, self._keys.current(), now)

    def _dial(self, connection: C, address: str, curve: Curve | None, now: float) -> None:
        self._forget_name(connection)
        if has_name(address):
            lookup = self._resolver.start(address)
            self._resolving[connection] = _NamedDial(address, curve, lookup, [])
            self._watch(lookup.done.fileno())
        else:
            self._connect(connection, address, curve, now)

    def _collect_addresses(self, now: float) -> None:
        for connection, dial in tuple(self._resolving.items()):
            if dial.lookup.result is None:
                continue
            self._forget_name(connection)
            try:
                dial.untried.extend(self._resolver.take(dial.name))
            except NotFound as failure:
                self._lost(connection, now, str(failure))
            else:
                self._resolved[connection] = dial
                self._dial_next(connection, dial, now)

    def _dial_next(self, connection: C, dial: _NamedDial, now: float) -> None:
        address = dial.untried.pop(0)
        self._resolver.dialed(dial.name, address)
        self._connect(connection, address, dial.curve, now)

    def _forget_name(self, connection: C) -> None:
        self._resolved.pop(connection, None)
        if dial := self._resolving.pop(connection, None):
            self._unwatch(dial.lookup.done.fileno())

    def _connect(self, connection: C, address: str, curve: Curve | None, now: float) -> None:
        if isinstance(address, ClientUrl) and has_green_threads():
            self._lost(connection, now, NO_GREEN_GRPC)
            return
        try:
            socket = _socket(address, curve)
        except zmq.ZMQError as error:
            self._lost(connection, now, str(error))
            return
        self._sockets[connection] = socket
        if isinstance(address, ClientUrl) and self._finalizer is None:
            finalizer = self._finalizer = weakref.finalize(self, _close_dropped, self._by_fd, os.getpid())
            finalizer.atexit = False  # exit handlers may still use the client
        for fd in socket.fds:
            self._by_fd[fd] = socket
            self._watch(fd)

    def _close_socket(self, socket: AnySocket) -> None:
        for fd in socket.fds:
            if self._by_fd.pop(fd, None) is not None:
                self._unwatch(fd)
        socket.close()


class AnyWatchConnection(AnyConnection, Protocol):
    broadcast: str
    """The address of the node's broadcasts. Empty if it is unknown or unreachable."""


W = TypeVar("W", bound=AnyWatchConnection)


class AnyWatchChannel(AnyChannel[W], Protocol[W]):
    subscriptions: list[tuple[bytes, bool]]
    """Topics to subscribe to (True) or to unsubscribe from (False)."""

    def published(self, connection: W, frame: bytes, now: float) -> None: ...
    def broadcast_lost(self, connection: W) -> None: ...


class WatchTransport(Transport[W]):
    """The transport of a WatchChannel, which also receives broadcasts."""

    _channel: AnyWatchChannel[W]

    def __init__(
        self,
        channel: AnyWatchChannel[W],
        watch: Callable[[int], None],
        unwatch: Callable[[int], None],
        keys: Keyring | None = None,
    ) -> None:
        super().__init__(channel, watch, unwatch, keys)
        self._subscribers: dict[W, SubSocket] = {}

    def readable(self, fd: int) -> None:
        for subscriber in self._subscribers.values():
            if fd in subscriber.fds:
                subscriber.unread = True
                subscriber.monitor_unread |= fd == subscriber.fds[1]
                return
        super().readable(fd)

    def close(self) -> None:
        super().close()
        for connection in tuple(self._subscribers):
            self._forget(connection)

    def _receive_broadcasts(self, connection: W, now: float) -> bool:
        """Apply the channel's subscription changes, and pass it the received publications."""
        channel = self._channel
        subscriber = self._subscribers.get(connection)
        if subscriber is None:
            if not channel.subscriptions or not connection.broadcast:
                return False
            try:
                subscriber = self._subscribers[connection] = SubSocket(connection.broadcast, self._keys.current())
            except zmq.ZMQError:  # the address is unusable: the watches stay on their streams
                channel.subscriptions.clear()
                connection.broadcast = ""
                return False
            for fd in subscriber.fds:
                self._watch(fd)
        for topic, wanted in channel.subscriptions:
            subscriber.subscribe(topic, wanted)
        channel.subscriptions.clear()
        received = False
        if subscriber.unread:
            subscriber.unread = False
            if subscriber.monitor_unread:
                subscriber.read_monitor()
            for frame in joined(iter(subscriber.receive_frame, None)):
                channel.published(connection, frame, now)
                received = True
            if subscriber.reason:
                self._forget(connection)
                channel.broadcast_lost(connection)
                received = True
        return received

    def _forget(self, connection: W) -> None:
        subscriber = self._subscribers.pop(connection, None)
        if subscriber is not None:
            for fd in subscriber.fds:
                self._unwatch(fd)
            subscriber.close()
