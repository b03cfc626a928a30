"""Moves batches between a channel of kvorum.core and its sockets: ZeroMQ's (kvorum._connections.sockets) or gRPC's.

A *channel* is the client's state machine for calls or for watches, which does no I/O itself. A *batch* is one message
with any number of requests or responses.

    Transport.pump:  tick the channel, open and close its sockets, send its batches, pass on received ones
    between pumps:   poll the file descriptors; pump again when one is readable or the channel's `wake_at` has come
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable
from types import BuiltinFunctionType
from typing import NamedTuple, Protocol, TypeVar

import zmq

from kvorum._connections.resolver import Lookup, NotFound, Resolver, has_name
from kvorum._connections.sockets import Socket, SubSocket
from kvorum.core.client_urls import ClientUrl
from kvorum.core.endpoints import Endpoints
from kvorum.core.publications import joined
from kvorum.keys import Curve, Keyring

FORKED = "this client was used before the process forked, so the forked child cannot use it: make a new one there"
NO_GREEN_GRPC = "gRPC does not work after the monkey patch of gevent or eventlet: use a native port of kvorum"


class AnySocket(Protocol):
    """A Socket, or the GrpcSocket of kvorum._connections.grpc.

    The first of `fds` signals data, and the last one signals events for read_monitor().
    """

    curve: Curve | None
    fds: tuple[int, ...]
    up: bool
    unread: bool
    monitor_unread: bool
    reason: str
    foreign: bool
    is_key_refused: bool

    @property
    def timed_out(self) -> bool: ...
    @property
    def is_receiving(self) -> bool: ...
    def send(self, batch: bytes) -> bool: ...
    def receive(self) -> bytes | None: ...
    def abandon(self, reason: str) -> None: ...
    def read_monitor(self) -> None: ...
    def close(self) -> None: ...


def has_green_threads() -> bool:
    """Whether gevent or eventlet has monkey-patched `threading`.

    That rules out gRPC: each connection runs an asyncio loop, which needs a thread of the operating system to itself.
    """
    return not isinstance(threading.get_ident, BuiltinFunctionType)


def _socket(address: str, curve: Curve | None, resolver: Resolver) -> AnySocket:
    if not isinstance(address, ClientUrl):
        return Socket(address, curve)
    from kvorum._connections.grpc.socket_thread import GrpcSocket

    return GrpcSocket(address, resolver.rotation(address, address.reached))


def _close_dropped(sockets: dict[int, AnySocket], pid: int) -> None:
    """Close the sockets of a client that was dropped without close().

    A gRPC socket is never collected by itself, because its thread refers to it.
    """
    if os.getpid() == pid:
        for socket in set(sockets.values()):
            socket.close()


class AnyConnection(Protocol):
    """What the transport needs of a connection, be it one for calls or one for watches."""

    endpoint: str
    timed_out: bool
    is_key_refused: bool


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
    def dialing(self, connection: C, address: str, now: float) -> None: ...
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


class Transport[C: AnyConnection]:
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
        """Record that `fd` has polled readable, so that the next pump() reads it."""
        socket = self._by_fd.get(fd)
        if socket is not None:
            if fd == socket.fds[0]:
                socket.unread = True
            if fd == socket.fds[-1]:
                socket.monitor_unread = True

    def pump(self, now: float) -> None:
        """Do all that needs no waiting: receive, run the channel's timers, open and close sockets, and send.

        The caller then polls for at most `wait(now)` seconds, and calls this again.
        """
        channel = self._channel
        if self._resolving:
            self._collect_addresses(now)
        if now >= channel.wake_at:  # the caller may not have polled since its last call
            for socket in self._sockets.values():
                socket.unread = True
                socket.monitor_unread = True
        again = True
        while again:
            again = False
            for connection, socket in tuple(self._sockets.items()):
                if socket.unread or socket.monitor_unread:
                    again |= self._receive(connection, socket, now)
            # Tick after receiving: a response that has arrived is in time, even after a long sleep.
            if now >= channel.wake_at:
                self._tick(now)
            again |= self.send_cancellations(now)
            if channel.opening or channel.closing:
                self._open_and_close(now)
                again = True
            if channel.current is not None and channel.current in self._sockets:
                again |= self._send(self._sockets[channel.current])
                again |= self._receive_broadcasts(channel.current, now)

    def send_cancellations(self, now: float) -> bool:
        """Send the cancellations of calls, and return whether any were sent. Only CallTransport has them."""
        return False

    def _tick(self, now: float) -> None:
        """Run the channel's timers."""
        self._channel.tick(now)

    def _receive_broadcasts(self, connection: C, now: float) -> bool:
        """Pass the watch events that the node has broadcast to the channel, and return whether it got anything.

        Only WatchTransport receives broadcasts.
        """
        return False

    # The following methods take the events of a connection. CallTransport passes them to the connection's route.

    def _open(self, connection: C, now: float) -> None:
        self._dial(connection, connection.endpoint, self._keys.current(), now)

    def _opened(self, connection: C, now: float) -> None:
        """React to a new socket."""

    def _not_opened(self, connection: C, now: float, reason: str) -> None:
        self._channel.lost(connection, now, reason)

    def _connected(self, connection: C, now: float) -> None:
        self._channel.connected(connection, now)

    def _received(self, connection: C, socket: AnySocket, batch: bytes, now: float) -> None:
        self._channel.received(connection, batch, now)

    def _ended(self, connection: C, now: float, reason: str, *, foreign: bool) -> None:
        """Handle the end of the socket. `foreign` means that the other end has closed it in the handshake."""
        self._channel.lost(connection, now, reason)

    def _forget(self, connection: C) -> None:
        """Release what a subclass keeps for a connection that is closed."""

    def wait(self, now: float) -> float:
        """Seconds until pump() is due if no file descriptor becomes readable. May be infinite."""
        wait = max(0.0, self._channel.wake_at - now)
        return min(wait, 0.01) if self._blocked else wait  # a batch that the socket has refused is soon tried again

    def close(self) -> None:
        for socket in self._sockets.values():
            self._close_socket(socket)
        self._sockets.clear()
        for connection in tuple(self._resolving):
            self._forget_name(connection)
        self._resolver.close()

    def _send(self, socket: AnySocket) -> bool:
        """Send the channel's batches until the socket refuses one.

        Returns True if something was sent and nothing refused: then there may be something to receive.
        """
        channel = self._channel
        self._blocked = False
        tried = False
        while batch := channel.next_batch():
            socket.unread = True  # sending may consume the event of an arrived message
            tried = True
            if not socket.send(batch):
                channel.requeue(batch)
                self._blocked = True
                break
        return tried and not self._blocked

    def _receive(self, connection: C, socket: AnySocket, now: float) -> bool:
        """Pass a socket's batches and events to the channel, and handle its end.

        After a failed dial, the next address of the host name is tried. Returns whether the channel has received
        anything: then there may be more to send.
        """
        received = False
        socket.unread = False
        while (batch := socket.receive()) is not None:
            self._received(connection, socket, batch, now)
            received = True
        if socket.monitor_unread:
            was_up = socket.up
            socket.read_monitor()
            if socket.up and not was_up:
                self._connected(connection, now)
                received = True
            if socket.reason:  # what arrived before the end still counts
                while (batch := socket.receive()) is not None:
                    self._received(connection, socket, batch, now)
        if socket.reason:
            dial = self._resolved.get(connection)
            # The host name's next address is tried only if no server has responded at this one.
            if dial is not None and dial.untried and not (socket.up or socket.foreign or socket.is_key_refused):
                self._close_socket(self._sockets.pop(connection))
                self._dial_next(connection, dial, now)
            else:
                connection.timed_out = socket.timed_out
                connection.is_key_refused = socket.is_key_refused
                self._ended(connection, now, socket.reason, foreign=socket.foreign)
            received = True
        return received

    def _open_and_close(self, now: float) -> None:
        channel = self._channel
        while channel.closing:
            connection = channel.closing.pop()
            self._release(connection)
            self._forget(connection)
        while channel.opening:
            connection = channel.opening.pop()
            if connection is channel.current:  # the channel may have given it up already
                self._open(connection, now)

    def _release(self, connection: C) -> None:
        """Close the connection's socket, or stop waiting for the addresses of its host name."""
        socket = self._sockets.pop(connection, None)
        if socket is not None:
            self._close_socket(socket)
        self._forget_name(connection)

    def _dial(self, connection: C, address: str, curve: Curve | None, now: float) -> None:
        """Open a socket to `address`. For a host name, try each of its addresses until a server responds."""
        if has_name(address):
            self._channel.dialing(connection, address, now)
            lookup = self._resolver.start(address)
            self._resolving[connection] = _NamedDial(address, curve, lookup, [])
            self._watch(lookup.done.fileno())
        else:
            self._connect(connection, address, curve, now)

    def _collect_addresses(self, now: float) -> None:
        """For each host name that has been resolved, dial its first address, or report the failure to the channel."""
        for connection, dial in tuple(self._resolving.items()):
            if dial.lookup.result is None:
                continue
            self._forget_name(connection)
            try:
                dial.untried.extend(self._resolver.take(dial.name))
            except NotFound as failure:
                self._not_opened(connection, now, str(failure))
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
            self._not_opened(connection, now, NO_GREEN_GRPC)
            return
        try:
            socket = _socket(address, curve, self._resolver)
        except zmq.ZMQError as error:
            self._not_opened(connection, now, str(error))
            return
        self._channel.dialing(connection, address, now)
        self._sockets[connection] = socket
        if isinstance(address, ClientUrl) and self._finalizer is None:
            finalizer = self._finalizer = weakref.finalize(self, _close_dropped, self._by_fd, os.getpid())
            finalizer.atexit = False  # exit handlers may still use the client
        for fd in socket.fds:
            self._by_fd[fd] = socket
            self._watch(fd)
        self._opened(connection, now)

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
    """The transport of a WatchChannel. It adds a SUB socket for the watch events that the node broadcasts."""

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
        """Open the SUB socket if needed, update its subscriptions, and pass the received broadcasts to the channel.

        Returns whether the channel has got a broadcast, or has been told that the socket has ended.
        """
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
