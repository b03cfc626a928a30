"""The client's ZeroMQ sockets, which kvorum._connections.transport drives. No other module of the library makes one.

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
"""

from __future__ import annotations

import itertools
import os
import struct
import weakref

import zmq

from kvorum.core.chunks import BrokenChunks, Chunks, Parts
from kvorum.keys import Curve

HEARTBEAT_MS = 500
"""The interval between ZeroMQ's heartbeats."""
HEARTBEAT_TIMEOUT_MS = 2000
"""The timeout of a heartbeat. Together with the interval, the client notices after 2.5 s that a node is gone."""
HEARTBEAT_TTL_MS = 10_000
"""How long a node waits before it drops a client that has stopped sending heartbeats."""
BROADCAST_TIMEOUT_MS = 30_000
"""The heartbeat timeout of a SubSocket. It is long because a broadcast is not split into chunks, and one of 1 MiB holds
up the heartbeats for 8 s at 1 Mbit/s. The watches' other socket notices sooner that a node is gone."""
RECEIVE_BYTES_MAX = 1 << 30
"""The size limit of a batch of responses. A larger one ends the connection, before more than this is allocated."""

_ZAP_DENIED = 400  # 300 and 500 are failures of the check itself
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
        self._chunks = Chunks(RECEIVE_BYTES_MAX)
        self._parts = Parts(RECEIVE_BYTES_MAX)
        self._abandoned = False
        self.up = False
        self.unread = True
        """Whether receive() may have data."""
        self.monitor_unread = True
        """Whether read_monitor() may have events. True at first, because connecting may consume the first event."""
        self.reason = ""
        """Why the connection has ended. Empty while it is up or may come up."""
        self.foreign = False
        """Whether the other end has closed the connection in the handshake, so that it may speak another protocol."""
        self.is_key_refused = False
        """Whether the node has ended the handshake because it does not allow the client's CURVE key."""
        self.timed_out = False
        """Whether the connection is known to have ended by a timeout. Always False, because ZeroMQ does not report
        that. Only a GrpcSocket, which has the same interface, sets it."""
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
        """Send a batch without blocking. Returns False if ZeroMQ refuses it: retry when the socket is readable."""
        try:
            self.socket.send(batch, _NOBLOCK)
        except zmq.Again:
            return False
        return True

    @property
    def is_receiving(self) -> bool:
        """Whether a large response has arrived in part."""
        return self._chunks.is_incomplete or self._parts.is_incomplete

    def receive(self) -> bytes | None:
        """The next batch of responses, or None if nothing has arrived.

        Returns b"" for a piece of a large batch or reply that is still incomplete. A malformed one ends the connection.
        """
        frame = self.receive_frame()
        try:
            return None if frame is None else self._parts.join(self._chunks.join(frame))
        except BrokenChunks as error:
            self.abandon(str(error))
            return None

    def abandon(self, reason: str) -> None:
        """End the connection, and ignore whatever else has arrived."""
        self.reason = reason
        self._abandoned = True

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
            event, value = struct.unpack("=HI", frames[0])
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
                self.is_key_refused = value == _ZAP_DENIED
                self.reason = "does not allow this client's CURVE key"
            else:
                self.reason = "does not use CURVE" if self._encrypted else "needs CURVE keys"

    def close(self) -> None:
        _close(self.socket, self.monitor, self._pid)
        self._finalizer.detach()  # only now: it finishes a close that an exception has interrupted


class SubSocket(Socket):
    """A SUB socket for the watch events that a node broadcasts. It may miss messages without notice."""

    _kind = zmq.SUB
    _options = ((zmq.HEARTBEAT_TIMEOUT, BROADCAST_TIMEOUT_MS),)

    def subscribe(self, topic: bytes, wanted: bool) -> None:
        self.socket.setsockopt(zmq.SUBSCRIBE if wanted else zmq.UNSUBSCRIBE, topic)
        self.unread = True  # setting an option may consume the event of an arrived message
