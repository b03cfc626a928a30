"""Sets the pace at which a client reads, on all its ports together. Requests pass at full speed."""

from __future__ import annotations

import math
import socket
import threading
import time

from tests.support.relay import Connection, Relay

BUFFER_BYTES = 1 << 16
"""The receive buffer of a relay's socket to the member. By default, Linux would let it take a whole list."""


class Link:
    """Passes `rate` bytes a second on each connection, and stops once it has passed `limit` bytes on all together."""

    def __init__(self, rate: float = math.inf, limit: float = math.inf) -> None:
        self._rate = rate
        self._limit = limit
        self.passed = 0
        self._changed = threading.Condition()
        self._relays: list[Relay] = []

    def release(self, rate: float = math.inf, limit: float = math.inf) -> None:
        """Go on with another rate and limit, by default none."""
        with self._changed:
            self._rate, self._limit = rate, limit
            self._changed.notify_all()

    def to(self, port: int) -> int:
        """Returns a port that leads to this one."""
        self._relays.append(_PacedRelay(self, port))
        return self._relays[-1].port

    def close(self) -> None:
        for relay in self._relays:
            relay.close()
        self.release()

    def pace(self, size: int) -> None:
        """Wait until so many bytes of a response may pass. Hundreds of threads wait here, so polling would stall the
        test's event loop."""
        with self._changed:
            self._changed.wait_for(lambda: self.passed < self._limit)
            self.passed += size
        time.sleep(size / self._rate)


class _PacedRelay(Relay):
    piece_bytes = BUFFER_BYTES

    def __init__(self, link: Link, port: int) -> None:
        self._link = link
        self._member = ("127.0.0.1", port)
        super().__init__(f"127.0.0.1:{port}")

    def _connect(self) -> socket.socket:
        member = socket.socket()
        try:
            member.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
            member.connect(self._member)
        except OSError:
            member.close()
            raise
        return member

    def _passes(self, connection: Connection, direction: str, data: bytes) -> bool:
        if direction == "responses":
            self._link.pace(len(data))
        return True
