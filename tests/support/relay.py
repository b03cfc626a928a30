"""The tests' TCP relay: a forwarded port or load balancer, whose link can be slow, distant or faulty."""

from __future__ import annotations

import contextlib
import itertools
import queue
import socket
import threading
import time
from collections.abc import Callable, Iterator

DIRECTIONS = ("requests", "responses", "both")


class Connection:
    """A relayed connection. `near` faces the client, and `far` the target."""

    def __init__(self, near: socket.socket, far: socket.socket) -> None:
        self.near = near
        self.far = far
        self.stalled: set[str] = set()
        """The directions whose bytes are dropped. If there is one, neither end learns that the other has closed."""

    def stall(self, direction: str) -> None:
        self.stalled |= {"requests", "responses"} if direction == "both" else {direction}

    def end(self) -> None:
        for each in (self.near, self.far):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)


class Relay:
    """Forwards each new connection to `target`, which can be changed.

    Args:
      round_trip: delays each direction by half of these seconds, and a new connection by all of them, as TCP would.
      records: keeps every forwarded byte in `seen`.
    """

    piece_bytes = 16 << 10

    def __init__(
        self, target: str, host: str = "127.0.0.1", port: int = 0, *, round_trip: float = 0.0, records: bool = False
    ) -> None:
        self.target = target
        self.bytes_per_second = 0
        """The limit for each direction of each connection; 0 means none."""
        self.stalls_at: Callable[[bytes], bool] = lambda data: False
        """A direction of a connection stalls at the first data for which this is true."""
        self.accepted = 0
        """The number of connections that have reached the target."""
        self.seen = bytearray() if records else None
        self._round_trip = round_trip
        self._listener = socket.create_server((host, port), backlog=1024)
        self.port = self._listener.getsockname()[1]
        self.address = f"{host}:{self.port}"
        self._connections: list[Connection] = []
        self._next_stalls: list[str] = []  # a direction for each of the next connections
        self._refuses = False
        self._flows = threading.Event()
        self._flows.set()
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> Relay:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._refuses = True
        with contextlib.suppress(OSError):  # it is already closed
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self.reset()
        self._flows.set()

    # ---- faults

    def reset(self) -> None:
        """End all connections, but none that a client makes in response."""
        for connection in self._connections.copy():
            self._connections.remove(connection)
            connection.end()

    def stall(self, direction: str = "both", *, handshakes: int = 0) -> None:
        """Drop the further bytes of all present connections, as a NAT can, and all bytes of so many new ones."""
        self._next_stalls = [direction] * handshakes
        for connection in self._connections.copy():
            connection.stall(direction)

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

    # ---- what a subclass can replace

    def _serve(self, near: socket.socket) -> None:
        """Relay an accepted connection until it ends."""
        time.sleep(self._round_trip)
        with contextlib.suppress(OSError), near, self._connect() as far:
            connection = Connection(near, far)
            with contextlib.suppress(IndexError):
                connection.stall(self._next_stalls.pop())
            self._connections.append(connection)
            self.accepted += 1
            if not self._refuses:
                back = threading.Thread(target=self._copy, args=(connection, "responses"), daemon=True)
                back.start()
                self._copy(connection, "requests")
                back.join()

    def _connect(self) -> socket.socket:
        host, _, port = self.target.rpartition(":")
        return socket.create_connection((host, int(port)))

    def _passes(self, connection: Connection, direction: str, data: bytes) -> bool:
        """Whether to forward this piece. A wait in this method holds back its direction."""
        self._flows.wait()
        if direction not in connection.stalled and self.stalls_at(data):
            connection.stall(direction)
        return direction not in connection.stalled

    # ---- forwarding

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # the listener is closed
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _copy(self, connection: Connection, direction: str) -> None:
        source, sink = connection.near, connection.far
        if direction == "responses":
            source, sink = sink, source
        pieces = self._pieces(source)
        if self._round_trip:
            pieces = _delayed(pieces, self._round_trip / 2)
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for data in pieces:
                if not self._passes(connection, direction, data):
                    continue
                if self.seen is not None:
                    self.seen += data
                sink.sendall(data)
                if rate := self.bytes_per_second:
                    time.sleep(len(data) / rate)
        if not connection.stalled:
            connection.end()

    def _pieces(self, source: socket.socket) -> Iterator[bytes]:
        """What arrives, until the connection ends. On a slow link, a piece takes at most 50 ms."""
        with contextlib.suppress(OSError):
            while data := source.recv(min(self.piece_bytes, self.bytes_per_second // 20) or self.piece_bytes):
                yield data


class RoundRobin(Relay):
    def __init__(self, targets: list[str]) -> None:
        self._targets = itertools.cycle(targets)
        super().__init__(targets[0])

    def _connect(self) -> socket.socket:
        host, _, port = next(self._targets).rpartition(":")
        return socket.create_connection((host, int(port)))


def _delayed(pieces: Iterator[bytes], seconds: float) -> Iterator[bytes]:
    """Yield each piece `seconds` after its arrival. A thread goes on reading meanwhile."""
    arrived: queue.SimpleQueue[tuple[float, bytes] | None] = queue.SimpleQueue()

    def read() -> None:
        for data in pieces:
            arrived.put((time.monotonic() + seconds, data))
        arrived.put(None)

    threading.Thread(target=read, daemon=True).start()
    for due, data in iter(arrived.get, None):
        time.sleep(max(0, due - time.monotonic()))
        yield data
