"""A forwarded port or load balancer, whose link can be slow or fail."""

from __future__ import annotations

import contextlib
import itertools
import socket
import threading
import time
from collections.abc import Iterator

PIECE_BYTES = 16 << 10


class Relay:
    """Forwards each new connection to `target`. `bytes_per_second` limits each direction of each one."""

    def __init__(self, target: str, host: str = "127.0.0.1", port: int = 0) -> None:
        self.target, self.bytes_per_second, self.accepted = target, 0, 0
        self._listener = socket.create_server((host, port))
        self.address = f"{host}:{self._listener.getsockname()[1]}"
        self._open: list[socket.socket] = []
        self._refuses = False
        self._flows = threading.Event()
        self._flows.set()
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> Relay:
        return self

    def __exit__(self, *_: object) -> None:
        self._refuses = True
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.reset()
        self._flows.set()

    def next_target(self) -> str:
        return self.target

    def reset(self) -> None:
        """End all connections, but none that a client makes in response."""
        for each in self._open.copy():
            self._open.remove(each)
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    @contextlib.contextmanager
    def outage(self, *, silent: bool = False) -> Iterator[None]:
        """End all connections and drop new ones or, if `silent`, only hold back their bytes."""
        if silent:
            self._flows.clear()
        else:
            self._refuses = True
            self.reset()
        try:
            yield
        finally:
            self._refuses = False
            self._flows.set()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # the listener is closed
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, near: socket.socket) -> None:
        self.accepted += 1
        host, _, port = self.next_target().rpartition(":")
        with contextlib.suppress(OSError), near, socket.create_connection((host, int(port))) as far:
            self._open += [near, far]
            if not self._refuses:
                back = threading.Thread(target=self._copy, args=(far, near), daemon=True)
                back.start()
                self._copy(near, far)
                back.join()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(PIECE_BYTES):
                self._flows.wait()
                sink.sendall(data)
                if rate := self.bytes_per_second:
                    time.sleep(len(data) / rate)
        for each in (source, sink):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)


class RoundRobin(Relay):
    def __init__(self, targets: list[str]) -> None:
        self._targets = itertools.cycle(targets)
        super().__init__(targets[0])

    def next_target(self) -> str:
        return next(self._targets)
