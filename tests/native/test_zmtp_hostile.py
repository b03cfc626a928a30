"""Those who mean harm to a listener of native/src/zmtp/zmtp.c: they are cut off in time, and nobody else notices."""

from __future__ import annotations

import contextlib
import errno
import resource
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from native.poller import Dealer
from tests.conftest import PortBlock
from tests.support.talks import Lone, Place, heard, is_closed, until
from tests.support.zmtp import COMMAND, GREETING, frame, openings, ready
from tests.timing import upper_bound

PING = b"\x04PING\0\0"
HANDSHAKE_SECONDS = 5
OPENINGS = dict(openings())
TOLERATED = {
    "ready twice",
    "an identity of 256 bytes",
    "an identity that is reserved for ZeroMQ",
    "a ping with a wrong size",
    "an incomplete frame",
    "a message that never ends",
}
"""These may stay: names chosen by peers are ignored, and the rest is within the limits of a slow client."""
assert OPENINGS.keys() >= TOLERATED


@pytest.fixture
def path(tmp_path: Path) -> Place:
    return Place(str(tmp_path / "s"))


def is_served(client: Lone, listener: Lone) -> bool:
    """There and back."""
    assert client.send(b"question") == 0
    [[name, question]] = listener.take(1, client)
    assert listener.send(question, to=name) == 0
    return client.take(1, listener) == [[b"question"]]


@pytest.mark.integration
@pytest.mark.alone
def test_strange_openings_end_in_time_and_harm_nobody(path: Place) -> None:
    """None of them brings a message. What is silent or endless before the handshake is done ends after 5 s, what is
    wrong at once."""
    listener, good = path.listener(message_max=1 << 20), Lone(Dealer(*path, queue_offline=True))
    assert is_served(good, listener)
    began = time.monotonic()
    strangers = {name: path.connect(b"") for name in OPENINGS}
    for name, connection in strangers.items():
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            connection.sendall(OPENINGS[name])
        assert is_served(good, listener), name

    def are_gone() -> bool:
        return {name for name, connection in strangers.items() if not is_closed(connection)} <= TOLERATED

    until(are_gone, listener, good)
    assert HANDSHAKE_SECONDS - 1 < time.monotonic() - began < upper_bound(HANDSHAKE_SECONDS + 5)
    assert is_served(good, listener)
    assert listener.taken() == []
    for connection in strangers.values():
        connection.close()


def test_whoever_reads_no_answers_to_his_pings_gets_few(path: Place) -> None:
    """Nothing is kept for him beyond what the kernel takes and one answer more."""
    listener, good = path.listener(), Lone(Dealer(*path, queue_offline=True))
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    with path.connect() as flooder:
        flooder.setblocking(False)
        flood = frame(PING + b"x" * 16, COMMAND) * 2000
        sent = 0
        while sent < 50 << 20:
            with contextlib.suppress(BlockingIOError):
                sent += flooder.send(flood[sent % len(flood) :])
            listener.turn()
        assert is_served(good, listener)
        assert int(Path("/proc/self/statm").read_text().split()[1]) - pages < 2000
        flooder.setblocking(True)
        assert heard(flooder, listener, 64)[:1] == b"\xff", "and the connection stands"


@pytest.mark.integration
def test_a_flood_of_connections_without_a_handshake_keeps_nobody_out(path: Place) -> None:
    """The oldest make room for the newest, who need only a moment."""
    listener = path.listener(message_max=1 << 20)
    strangers = []
    for _ in range(600):
        strangers.append(path.connect(GREETING[:20]))
        listener.turn()
    assert [is_closed(one) for one in strangers] == [True] * 88 + [False] * 512
    assert "too many connections wait for their handshake" in listener.refusal()
    good = Lone(Dealer(*path, queue_offline=True))
    assert is_served(good, listener)
    for connection in strangers:
        connection.close()


def test_a_port_with_few_connections_has_few_handshakes(ports: PortBlock) -> None:
    """Otherwise they take the descriptors that the limit keeps for the process's files."""
    port = Place("127.0.0.1", str(ports.base))
    listener, silent = port.listener(connections_max=60), [port.connect(b"") for _ in range(90)]
    until(lambda: listener.refusals() == 60, listener)
    until(lambda: [is_closed(one) for one in silent] == [True] * 60 + [False] * 30)
    for connection in silent:
        connection.close()


@pytest.mark.parametrize("said", [b"", frame(b"hello")], ids=["silent", "who speak"])
def test_a_flood_of_connections_ends_none_that_is_in_use(ports: PortBlock, said: bytes) -> None:
    """Whoever comes is served, and whoever speaks now and then stays. Silent strangers get a quarter of the places."""
    port = Place("127.0.0.1", str(ports.base))
    listener, good = port.listener(connections_max=8), port.connect()
    strangers, newcomers = [], []

    def served(client: socket.socket) -> bool:
        client.sendall(frame(b"question"))
        found: list[list[bytes]] = []
        while [message for _, message in found].count(b"question") < 1:
            found += listener.take(1)
        return not is_closed(client)

    assert served(good)
    for _ in range(5):
        strangers += [port.connect(GREETING + ready() + said) for _ in range(3)]
        assert served(good)
        newcomers.append(port.connect())
        assert served(newcomers[-1])
    until(lambda: sum(map(is_closed, [*strangers, *newcomers])) == 13, listener)
    assert "this one has sent nothing for longest" in listener.refusal()
    assert served(good)
    if not said:
        assert not any(map(is_closed, newcomers))
    for connection in (good, *strangers, *newcomers):
        connection.close()


def test_unfinished_messages_take_a_bounded_amount_of_memory(ports: PortBlock) -> None:
    """Whoever is served keeps being served."""
    port = Place("127.0.0.1", str(ports.base))
    listener, good = port.listener(message_max=20 << 20), Lone(Dealer(*port, queue_offline=True))
    assert is_served(good, listener)
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    unfinished, strangers = frame(bytes(20 << 20))[: 17 << 20], []
    for _ in range(16):  # each takes a buffer of 32 MiB
        strangers.append(port.connect())
        strangers[-1].setblocking(False)
        sent = 0
        while sent < len(unfinished):
            with contextlib.suppress(BlockingIOError):
                sent += strangers[-1].send(unfinished[sent : sent + (1 << 20)])
            listener.turn()
        assert is_served(good, listener)
    assert (int(Path("/proc/self/statm").read_text().split()[1]) - pages) * 4096 < 350 << 20
    assert 0 < sum(is_closed(one) for one in strangers) < 16
    assert "the largest of too many unfinished messages" in listener.refusal()
    for connection in strangers:
        connection.close()


def test_complete_messages_beyond_the_memory_limit_end_no_connection(ports: PortBlock) -> None:
    """The clients wait until the owner has taken what is there. Each message takes a buffer of 4 MiB."""
    port = Place("127.0.0.1", str(ports.base))
    listener, message = port.listener(message_max=8 << 20), memoryview(frame(bytes(2 << 20)))
    idle, clients = port.connect(), [port.connect() for _ in range(70)]
    unsent, taken = dict.fromkeys(clients, message), list[int]()

    def send(client: socket.socket) -> int:
        with contextlib.suppress(BlockingIOError):
            unsent[client] = unsent[client][client.send(unsent[client], socket.MSG_DONTWAIT) :]
        return len(unsent[client])

    for client in clients:
        for _ in range(100):  # or until the listener does not read it
            send(client)
            listener.turn()
    assert listener.refusal() == ""

    def all_arrived() -> bool:
        taken.extend(len(body) for _, body in listener.taken())
        return not sum(map(send, clients)) and len(taken) == len(clients)

    taken.extend(len(body) for _, body in listener.taken())
    assert len(taken) < len(clients)
    until(all_arrived, listener)
    assert set(taken) == {2 << 20}
    assert not any(map(is_closed, [idle, *clients]))
    for connection in (idle, *clients):
        connection.close()


@pytest.fixture
def few_descriptors() -> Iterator[None]:
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (100, before[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.mark.usefixtures("few_descriptors")
def test_without_descriptors_who_is_connected_is_served_and_who_waits_gets_his_turn(path: Place) -> None:
    """And the listener doesn't spin meanwhile."""
    listener, good = path.listener(), Lone(Dealer(*path, queue_offline=True))
    assert is_served(good, listener)
    taken: list[socket.socket] = []
    with contextlib.suppress(OSError):  # there are no more
        while True:
            taken.append(socket.socket(socket.AF_UNIX))
    waiting = taken.pop()
    waiting.connect(path.host)
    waiting.sendall(GREETING + ready() + frame(b"at last"))
    began, spent = time.monotonic(), time.process_time()
    while time.monotonic() < began + 0.5:
        assert not listener.turn(50)
    assert time.process_time() - spent < 0.25
    assert is_served(good, listener)
    for connection in taken:
        connection.close()
    assert [message for _, message in listener.take(1)] == [b"at last"]
    waiting.close()


def test_a_thousand_come_and_go(path: Place) -> None:
    """Half of them amid a message, a quarter before the handshake."""
    listener, good = path.listener(), Lone(Dealer(*path, queue_offline=True))
    before = len(list(Path("/proc/self/fd").iterdir()))
    names: set[bytes] = set()
    for i in range(1000):
        with path.connect(GREETING[: 64 if i % 4 else 30]) as client:
            if i % 4:
                client.sendall(ready() + frame(b"%d" % i) + frame(b"x" * 100)[: 50 if i % 2 else 102])
        listener.turn()
        names |= {name for name, _ in listener.taken()}
    listener.turn()
    names |= {name for name, _ in listener.taken()}
    assert len(names) == 750
    assert is_served(good, listener)
    until(lambda: len(list(Path("/proc/self/fd").iterdir())) <= before + 3, listener)
    assert {listener.send(b"x", to=name) for name in names} <= {errno.EHOSTUNREACH, 0}
