"""A TCP proxy in which single connections stop forwarding, while TCP still acknowledges and new connections work."""

from __future__ import annotations

import contextlib
import socket
import time

from tests.support.relay import PIECE_BYTES, Relay

DIRECTIONS = ("requests", "responses", "both")


class StallingRelay(Relay):
    """A stalled connection swallows the bytes of its stalled direction, and tells neither end when the other closes."""

    def __init__(self, target: str) -> None:
        self._clients: list[socket.socket] = []
        self._stalled: dict[socket.socket, str] = {}  # by the socket that faces the client
        self._doomed: list[str] = []
        super().__init__(target)

    def stall(self, direction: str = "both", *, handshakes: int = 0) -> None:
        """Stall all present connections, and so many further ones from their first byte on."""
        self._doomed = [direction] * handshakes
        self._stalled |= dict.fromkeys(self._clients, direction)

    def _serve(self, near: socket.socket) -> None:
        with contextlib.suppress(IndexError):
            self._stalled[near] = self._doomed.pop()
        self._clients.append(near)
        super()._serve(near)

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        near = source if source in self._clients else sink
        direction = "requests" if source is near else "responses"
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(PIECE_BYTES):
                if self._stalled.get(near) in (direction, "both"):
                    continue
                sink.sendall(data)
                if rate := self.bytes_per_second:
                    time.sleep(len(data) / rate)
        if near not in self._stalled:
            for each in (source, sink):
                with contextlib.suppress(OSError):
                    each.shutdown(socket.SHUT_RDWR)
