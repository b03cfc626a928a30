"""Limits the connections at the port for broadcasts. libzmq accepts any number, until there is no descriptor left.

    libzmq's I/O thread ──accepted, disconnected, no handshake──▶ SubscriberLimit ──shutdown()──▶ the connection
                                        a topic was granted ─────▶

One more than the limit ends the oldest connection to which no topic was ever granted: only clients that may read know
a topic, so it is a stranger's, or a client's that connects again at once. But each client begins like a stranger. So if
these are no more than a quarter, the oldest of the others ends. Its client notices the gap, and returns to its streams.
"""

from __future__ import annotations

import struct

import zmq

from cluster.ipc import sockets
from cluster.runtime import log
from cluster.runtime.cells import Counter

_FAILED = zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
_EVENT = struct.Struct("=HI")
"""The first part of what a monitor says: the event, and its value (a descriptor, or an errno)."""


class SubscriberLimit:
    """See the module.

    Args:
      socket: listens at a TCP port.
      most: connections.
      refused: counts those that were ended.
    """

    def __init__(self, socket: zmq.Socket[bytes], most: int, refused: Counter) -> None:
        self._monitor = socket.get_monitor_socket(zmq.EVENT_ACCEPTED | zmq.EVENT_DISCONNECTED | _FAILED)
        self.fd = int(self._monitor.FD)
        """Readable when `tick` may have something to do. Call it soon: libzmq waits while its queue is full."""
        self._port = int(socket.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[2])
        self._most, self._refused = most, refused
        self._strangers: dict[int, None] = {}  # the oldest first
        self._readers: dict[int, None] = {}
        self._warnings = log.RateLimited(60.0)
        self.tick()  # the descriptor reports events only after a first attempt to read

    def granted(self, fd: int) -> None:
        """This connection has got a topic."""
        if fd in self._strangers:
            del self._strangers[fd]
            self._readers[fd] = None

    def tick(self) -> int:
        """Returns how many handshakes have failed."""
        failures = 0
        while int(self._monitor.EVENTS) & zmq.POLLIN:  # until none is left: the descriptor tells of each only once
            event, value = _EVENT.unpack(self._monitor.recv_multipart(zmq.NOBLOCK)[0])
            if event == zmq.EVENT_ACCEPTED:
                self._strangers[value] = None
                if len(self._strangers) + len(self._readers) > self._most:
                    self._end_one()
            elif event == zmq.EVENT_DISCONNECTED:
                self._strangers.pop(value, None)
                self._readers.pop(value, None)
            else:
                failures += 1
        return failures

    def _end_one(self) -> None:
        connections = self._strangers if len(self._strangers) > self._most // 4 else self._readers
        fd = next(iter(connections))
        del connections[fd]
        sockets.shut_down(fd, self._port)
        self._refused.add()
        self._warnings.warn(f"port for broadcasts: there are more than {self._most} connections; ended the oldest")
