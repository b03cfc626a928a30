"""Limits the connections at the port for broadcasts. libzmq accepts any number, until there is no descriptor left.

    libzmq's I/O thread ──accepted, disconnected, no handshake──▶ SubscriberLimit ──shutdown()──▶ the connection
                                        a topic was granted ─────▶

A *topic* is the secret name under which the changes for a group of watchers are published (cluster/watch/broadcast.py).

A connection beyond the limit evicts the oldest unauthenticated one, which is one that was never granted a topic. Only
authorized clients know a topic, so the evicted connection is unauthorized, or its client reconnects at once. But every
connection starts out unauthenticated. So while those fill at most a quarter of the limit, the oldest authenticated
connection is evicted instead. Its client notices the gap, and falls back to its watch streams.
"""

from __future__ import annotations

import struct

import zmq

from cluster.ipc import sockets
from cluster.runtime import log
from cluster.runtime.cells import Counter
from kvorum._shared import host_port

_FAILED = zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
_EVENT = struct.Struct("=HI")
"""The first frame of a monitor message: the event, and its value (a descriptor, or an errno)."""


class SubscriberLimit:
    """Monitors the broadcast socket, and evicts connections beyond the limit.

    Args:
      socket: listens at a TCP port.
      limit: the connection limit.
      refused: counts the evicted connections.
    """

    def __init__(self, socket: zmq.Socket[bytes], limit: int, refused: Counter) -> None:
        self._monitor = socket.get_monitor_socket(zmq.EVENT_ACCEPTED | zmq.EVENT_DISCONNECTED | _FAILED)
        self.fd = int(self._monitor.FD)
        """A descriptor that is readable when `tick` might have work. Call `tick` soon: libzmq blocks while the
        monitor's queue is full."""
        self._port = int(host_port.split(socket.getsockopt_string(zmq.LAST_ENDPOINT)).port)
        self._limit = limit
        self._refused = refused
        self._unauthenticated: dict[int, None] = {}  # the oldest first
        self._authenticated: dict[int, None] = {}
        self._warnings = log.RateLimited(60.0)
        self.tick()  # the descriptor reports events only after a first attempt to read

    def granted(self, fd: int) -> None:
        """Record that this connection was granted a topic."""
        if fd in self._unauthenticated:
            del self._unauthenticated[fd]
            self._authenticated[fd] = None

    def tick(self) -> int:
        """Process the monitor's events. Returns the number of failed handshakes."""
        failures = 0
        while int(self._monitor.EVENTS) & zmq.POLLIN:  # drain it: the descriptor is edge-triggered
            event, value = _EVENT.unpack(self._monitor.recv_multipart(zmq.NOBLOCK)[0])
            if event == zmq.EVENT_ACCEPTED:
                self._unauthenticated[value] = None
                if len(self._unauthenticated) + len(self._authenticated) > self._limit:
                    self._evict()
            elif event == zmq.EVENT_DISCONNECTED:
                self._unauthenticated.pop(value, None)
                self._authenticated.pop(value, None)
            else:
                failures += 1
        return failures

    def forget_all(self) -> None:
        """Forget all connections. Call this when the socket has been unbound: libzmq does not report the connections
        that this ends."""
        self._unauthenticated.clear()
        self._authenticated.clear()

    def _evict(self) -> None:
        connections = self._unauthenticated if len(self._unauthenticated) > self._limit // 4 else self._authenticated
        fd = next(iter(connections))
        del connections[fd]
        sockets.shut_down(fd, self._port)
        self._refused.add()
        self._warnings.warn(f"port for broadcasts: there are more than {self._limit} connections; ended the oldest")
