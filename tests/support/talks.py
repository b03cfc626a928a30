"""For the tests of native/src/zmtp/zmtp.c: where to listen, ends that stand alone, and clients that speak ZMTP by
hand."""

from __future__ import annotations

import socket
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import zmq

from native.poller import Dealer, Poller, Router
from tests.support.zmtp import GREETING, ready
from tests.timing import HANG_SECONDS, eventually

Context = zmq.Context[zmq.Socket[bytes]]

LONG = int(HANG_SECONDS * 1000)
"""Milliseconds that no wait of these tests takes, unless it misses something."""


class Lone:
    """A socket, ours or libzmq's, alone in its Poller: so it can go, by `del`, while others stay."""

    def __init__(self, source: Router | Dealer | zmq.Socket[bytes]) -> None:
        self._ends = Poller()
        self._end = self._ends.add(source)

    def turn(self, ms: int = 0) -> bool:
        """Read, write, accept. Whether there is something."""
        return bool(self._ends.wait(1 << self._end, ms))

    def send(self, head: bytes, to: bytes = b"", body: bytes = b"") -> int:
        return self._ends.send(self._end, head, body, to=to)

    def disconnected(self) -> bool:
        return self._ends.disconnected(self._end)

    def address(self, name: bytes) -> str | None:
        return self._ends.address(self._end, name)

    def refusal(self) -> str:
        return self._ends.refusal(self._end)

    def refusals(self) -> int:
        return self._ends.refusals(self._end)

    def allow(self, keys: list[bytes]) -> None:
        self._ends.allow(self._end, keys)

    def rekey(self, secrets: list[bytes]) -> None:
        self._ends.rekey(self._end, secrets)

    def disconnect_key(self, key: bytes) -> None:
        self._ends.disconnect_key(self._end, key)

    def advise(self, text: bytes, *, counted: bool) -> None:
        self._ends.advise(self._end, text, counted=counted)

    def client_key(self, name: bytes) -> bytes:
        return self._ends.client_key(self._end, name)

    def enable_chunks(self, name: bytes) -> None:
        self._ends.enable_chunks(self._end, name)

    def queued_bytes(self, name: bytes) -> int:
        return self._ends.queued_bytes(self._end, name)

    def disconnect(self, name: bytes) -> None:
        self._ends.disconnect(self._end, name)

    def pause(self, name: bytes, paused: bool) -> None:
        self._ends.pause(self._end, name, paused)

    def detach(self, name: bytes) -> tuple[int, bytes] | None:
        return self._ends.detach(self._end, name)

    def attach(self, fd: int, state: bytes) -> bytes:
        return self._ends.attach(self._end, fd, state)

    def taken(self) -> list[list[bytes]]:
        """What is there already."""
        found, more = [], True
        while more:
            messages, more = self._ends.take(self._end)
            found += messages
        return found

    def take(self, count: int, *others: Lone) -> list[list[bytes]]:
        """As many messages, or more if they come at once. The `others` go on meanwhile."""
        found: list[list[bytes]] = []

        def enough() -> bool:
            found.extend(self.taken())
            return len(found) >= count

        until(enough, self, *others)
        return found


def until(done: Callable[[], object], *ends: Lone) -> None:
    """Let them go on until it is so."""
    eventually(done, step=lambda: [end.turn(1) for end in ends], tolerated=())


class Place(NamedTuple):
    """A path, or a port of this machine."""

    host: str
    port: str = ""

    @property
    def url(self) -> str:
        return f"tcp://{self.host}:{self.port}" if self.port else f"ipc://{self.host}"

    def listen(self, backlog: int = 100) -> socket.socket:
        if self.port:
            return socket.create_server((self.host, int(self.port)), backlog=backlog)
        Path(self.host).unlink(missing_ok=True)
        made = socket.socket(socket.AF_UNIX)
        made.bind(self.host)
        made.listen(backlog)
        return made

    def listener(self, message_max: int = 0, queue_max: int = 0, connections_max: int = 0) -> Lone:
        return Lone(Router([self.listen().detach()], message_max, queue_max, connections_max))

    def connect(self, first: bytes = GREETING + ready()) -> socket.socket:
        """By hand. It has said `first` and, like all it says, doesn't wait for an answer."""
        made = socket.socket(socket.AF_INET if self.port else socket.AF_UNIX)
        made.connect((self.host, int(self.port)) if self.port else self.host)
        made.sendall(first)
        return made


def heard(connection: socket.socket, end: Lone, size: int) -> bytes:
    """What `end` says next to a client by hand, or less if it ends the connection."""
    found = bytearray()
    connection.setblocking(False)

    def enough() -> bool:
        try:
            part = connection.recv(min(size - len(found), 1 << 18))  # recv allocates all of it, which ASan makes slow
        except BlockingIOError:
            return len(found) == size
        except ConnectionResetError:
            return True
        found.extend(part)
        return not part or len(found) == size

    until(enough, end)
    connection.setblocking(True)
    return bytes(found)


def is_cut_off(connection: socket.socket, end: Lone) -> bool:
    """Wait for `end` to close the connection; all that it says before is skipped."""
    return len(heard(connection, end, 1 << 30)) < 1 << 30


def is_closed(connection: socket.socket) -> bool:
    """Whether the other side has ended it. Skips what it says before."""
    connection.setblocking(False)
    try:
        while connection.recv(1 << 16):
            pass
    except BlockingIOError:
        return False
    except ConnectionResetError:
        pass
    return True


def libzmq(context: Context, kind: int) -> zmq.Socket[bytes]:
    """One whose queues have no limit."""
    made = context.socket(kind)
    made.setsockopt(zmq.SNDHWM, 0)
    made.setsockopt(zmq.RCVHWM, 0)
    return made
