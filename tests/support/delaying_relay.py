"""The link to a distant site."""

from __future__ import annotations

import contextlib
import queue
import socket
import threading
import time

from tests.support.relay import PIECE_BYTES, Relay


class DelayingRelay(Relay):
    """Delays each direction by half of `round_trip` seconds, and a new connection by one round trip for TCP."""

    def __init__(self, target: str, round_trip: float) -> None:
        self._round_trip = round_trip
        self._forgotten: set[socket.socket] = set()
        super().__init__(target)

    def forget(self) -> None:
        """Silently drop all further bytes of the present connections, as a NAT does. New ones work."""
        self._forgotten.update(self._open)

    def _serve(self, near: socket.socket) -> None:
        time.sleep(self._round_trip)
        super()._serve(near)

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        pieces: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
        delivery = threading.Thread(target=self._deliver, args=(pieces, sink), daemon=True)
        delivery.start()
        with contextlib.suppress(OSError):
            while data := source.recv(PIECE_BYTES):
                pieces.put((time.monotonic() + self._round_trip / 2, data))
        pieces.put((0, b""))
        delivery.join()

    def _deliver(self, pieces: queue.SimpleQueue[tuple[float, bytes]], sink: socket.socket) -> None:
        """Send each piece when it is due. An empty one ends the connection."""
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                due, data = pieces.get()
                if not data:
                    break
                time.sleep(max(0, due - time.monotonic()))
                if sink not in self._forgotten:
                    sink.sendall(data)
            if sink not in self._forgotten:
                sink.shutdown(socket.SHUT_RDWR)
