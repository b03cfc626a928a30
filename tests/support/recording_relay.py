"""A TCP relay that records what passes through it."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from collections.abc import Callable


class Relay:
    """Passes connections on, and keeps every byte. A change of `to` affects new connections."""

    def __init__(self, port: int, to: int) -> None:
        self.seen = bytearray()
        self.to = to
        self.freezes_at: Callable[[bytes], bool] = lambda data: False
        """A direction of a connection freezes at the first data for which this is true."""
        self.bytes_per_second = 0
        """The limit for each direction of each connection; 0 means none."""
        self._frozen: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", port))
        self._open: list[socket.socket] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                came, _ = self._listener.accept()
                try:
                    made = socket.create_connection(("127.0.0.1", self.to))
                except OSError:  # the node is down
                    came.close()
                    continue
                self._open += [came, made]
                for one, other in ((came, made), (made, came)):
                    threading.Thread(target=self._pass, args=(one, other), daemon=True).start()

    def _pass(self, one: socket.socket, other: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := one.recv(self.bytes_per_second // 20 or 1 << 16):
                if self.freezes_at(data):
                    self._frozen.add(one)
                if one not in self._frozen:
                    self.seen += data
                    other.sendall(data)
                if rate := self.bytes_per_second:
                    time.sleep(len(data) / rate)
        if one in self._frozen or other in self._frozen:
            return
        for end in (one, other):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def freeze(self, direction: str = "both") -> None:
        """The open connections stay open, and pass on neither their end nor their "requests", "responses" or "both"."""
        ends = {"requests": self._open[::2], "responses": self._open[1::2], "both": self._open}
        self._frozen.update(ends[direction])

    @property
    def accepted(self) -> int:
        return len(self._open) // 2

    def cut(self) -> None:
        """End all connections; new ones are passed on."""
        for end in self._open:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.cut()
        for end in self._open:
            end.close()
