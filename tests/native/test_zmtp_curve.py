"""CURVE at our own ROUTER: libzmq's clients with it, and those who mean harm. tests/system/security/test_curve.py has a
node."""

from __future__ import annotations

import random
import socket
import threading
import time
from pathlib import Path

import pytest
import zmq
from zmq.utils import z85

from kvorum import wire
from kvorum.wire import Kind
from native.poller import Router
from tests.conftest import PortBlock
from tests.native.curve_ends import CLIENT, SERVER, STRANGER, caller, listener
from tests.support.talks import Context, Lone, Place, heard, is_cut_off, libzmq, until
from tests.support.zmtp import COMMAND, GREETING, MORE, frame, ready

CURVE = GREETING.replace(b"NULL\0", b"CURVE")


@pytest.fixture
def place(ports: PortBlock) -> Place:
    return Place("127.0.0.1", str(ports.base))


def test_messages_of_every_size_go_there_and_back(context: Context, place: Place) -> None:
    end = listener(place)
    client = Lone(caller(context, place.url))
    for size in (0, 1, 222, 223, 255, 256, 65_536, 8 << 20):
        sent = random.Random(size).randbytes(size)
        assert client.send(sent, body=b"body") == 0
        [[name, *came]] = end.take(1, client)
        assert came == [sent, b"body"]
        assert end.client_key(name) == z85.decode(CLIENT[0])
        assert end.send(sent, name, b"another") == 0
        assert client.take(1, end) == [[sent, b"another"]]


@pytest.mark.integration
def test_pings_are_answered_also_between_the_parts_of_a_message(context: Context, place: Place) -> None:
    """libzmq ends a connection without an answer to its pings."""
    end = listener(place)
    dealer = libzmq(context, zmq.DEALER)
    dealer.heartbeat_ivl, dealer.heartbeat_timeout = 50, 2000
    dealer.curve_serverkey, (dealer.curve_publickey, dealer.curve_secretkey) = SERVER[0], CLIENT
    dealer.connect(place.url)
    names = set()
    deadline = time.monotonic() + 3.0  # beyond the timeout
    while time.monotonic() < deadline:
        dealer.send_multipart([b"1" * 100_000, b"2", b"3"])
        [[name, *parts]] = end.take(1)
        names.add(name)
        assert [len(part) for part in parts] == [100_000, 1, 1]
        for _ in range(4):
            end.turn(25)
    assert len(names) == 1


def test_a_limit_counts_what_was_sent_not_what_encryption_adds(context: Context, place: Place) -> None:
    end = listener(place, message_max=1000)
    dealer = caller(context, place.url)
    dealer.send(bytes(1000))
    assert len(end.take(1)[0][1]) == 1000
    dealer.send(bytes(1001))
    monitor = dealer.get_monitor_socket(zmq.EVENT_DISCONNECTED)
    until(lambda: monitor.poll(0), end)
    assert end.taken() == []


def test_local_clients_need_no_key(context: Context, tmp_path: Path, place: Place) -> None:
    """The gateway is one: only the node's user can reach its socket."""
    local = Place(str(tmp_path / "s"))
    listening = [place.listen().detach(), local.listen().detach()]
    end = Lone(Router(listening, curve=z85.decode(SERVER[1])))
    dealer = libzmq(context, zmq.DEALER)
    dealer.connect(local.url)
    dealer.send(b"hello")
    [[name, message]] = end.take(1)
    assert (message, end.client_key(name)) == (b"hello", b"")
    assert is_cut_off(place.connect(), end)


def test_one_who_has_gone_before_it_was_accepted_is_not_taken_for_local(place: Place) -> None:
    """Its address is lost then, but what it has sent can be read."""
    end = listener(place)
    gone = place.connect(GREETING + ready() + frame(b"a request"))
    gone.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")  # a reset
    gone.close()
    for _ in range(5):
        end.turn(10)
    assert end.taken() == []


def test_who_is_refused_is_told_apart(context: Context, place: Place) -> None:
    end = listener(place)
    stranger, plain = caller(context, place.url, STRANGER), libzmq(context, zmq.DEALER)
    until(lambda: end.refusals() == 1, end)
    assert end.refusal() == f"127.0.0.1: its key is not allowed: {STRANGER[0].decode()}"
    stranger.close()
    plain.connect(place.url)
    until(lambda: end.refusals() >= 2, end)
    plain.close()
    assert end.refusal() == "127.0.0.1: it does not use CURVE"
    assert is_cut_off(place.connect(CURVE + frame(b"\x05HELLO\x01\0" + bytes(192), COMMAND)), end)
    assert end.refusal() == "127.0.0.1: its CURVE handshake is wrong, or for another server's key"


def test_the_client_says_first_which_mechanism_it_uses(place: Place) -> None:
    """libzmq's clients go as soon as they read another one than theirs. Then nobody would know why."""
    end = listener(place)
    client = place.connect(b"")
    assert heard(client, end, 12)[:10] == GREETING[:10]
    for _ in range(5):
        end.turn(10)
    client.setblocking(False)
    with pytest.raises(BlockingIOError):
        client.recv(1)
    client.sendall(GREETING)
    assert heard(client, end, 52)[:5] == b"CURVE"
    assert end.refusal() == "127.0.0.1: it does not use CURVE"


def test_a_listener_accepts_either_of_two_keys_until_one_is_retired(context: Context, place: Place) -> None:
    end, new = listener(place), zmq.curve_keypair()
    end.rekey([z85.decode(SERVER[1]), z85.decode(new[1])])
    clients = [caller(context, place.url, server=key) for key in (SERVER[0], new[0])]
    for client in clients:
        client.send(b"both")
    assert [message[1] for message in end.take(2)] == [b"both"] * 2
    end.rekey([z85.decode(new[1])])
    clients.append(caller(context, place.url, server=new[0]))
    for client in clients:
        client.send(b"open or new")
    assert [message[1] for message in end.take(3)] == [b"open or new"] * 3
    assert not end.refusals()
    late = caller(context, place.url)
    until(lambda: "for another server's key" in end.refusal(), end)
    late.close()
    for count in (0, 3):
        with pytest.raises(ValueError, match="one or two"):
            end.rekey([z85.decode(new[1])] * count)


def test_the_connections_of_one_key_can_be_ended(context: Context, place: Place) -> None:
    end = listener(place)
    end.allow([z85.decode(CLIENT[0]), z85.decode(STRANGER[0])])
    clients = [caller(context, place.url, keys) for keys in (CLIENT, CLIENT, STRANGER)]
    for number, client in enumerate(clients):
        client.send(b"%d" % number)
    names = {text: name for name, text in end.take(3)}
    end.disconnect_key(z85.decode(CLIENT[0]))
    until(lambda: end.address(names[b"0"]) is None and end.address(names[b"1"]) is None, end)
    assert end.address(names[b"2"]) == "127.0.0.1"


def test_keys_that_are_no_longer_allowed_end_no_connection(context: Context, place: Place) -> None:
    end = listener(place)
    first = caller(context, place.url)
    first.send(b"1")
    end.take(1)
    end.allow([])
    first.send(b"2")
    assert end.take(1)[0][1] == b"2"
    second = caller(context, place.url)
    until(lambda: "not allowed" in end.refusal(), end)
    second.close()


@pytest.mark.parametrize(
    "data",
    [
        frame(b"message"),
        ready(),
        frame(b"\x05HELLO", COMMAND),
        frame(b"\x05HELLO\x01\0" + bytes(191), COMMAND),
        frame(b"\x05HELLO\x02\0" + bytes(192), COMMAND),
        frame(b"\x08INITIATE" + bytes(248), COMMAND),
        frame(b"\x07MESSAGE" + bytes(25)),
        frame(b"\x05HELLO\x01\0" + bytes(5000), COMMAND),
        frame(b"\x05HELLO\x01\0" + bytes(192), COMMAND | MORE),
    ],
)
def test_a_wrong_handshake_ends_the_connection(place: Place, data: bytes) -> None:
    end = listener(place)
    assert heard(place.connect(CURVE), end, 64)[12:33] == b"CURVE".ljust(20, b"\0") + b"\1"
    assert is_cut_off(place.connect(CURVE + data), end)


class Meddler:
    """Passes one connection on, and what its client sends through `change`."""

    def __init__(self, place: Place) -> None:
        self.change = lambda data: data
        self._place = place
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"tcp://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        came, _ = self._listener.accept()
        made = socket.create_connection((self._place.host, int(self._place.port)))
        threading.Thread(target=self._pass, args=(made, came, lambda data: data), daemon=True).start()
        self._pass(came, made, lambda data: self.change(data))

    def _pass(self, one: socket.socket, other: socket.socket, change: object) -> None:
        while data := one.recv(1 << 16):
            other.sendall(change(data))  # type: ignore[operator]
        other.close()


@pytest.mark.parametrize(
    ("change", "arrives"),
    [
        (lambda data: data + data, [b"second"]),
        (lambda data: data[:-1] + bytes([data[-1] ^ 1]), []),
        (lambda data: data[:17] + bytes([data[17] ^ 1]) + data[18:], []),
    ],
    ids=["repeated", "changed", "with another number"],
)
def test_a_message_that_was_meddled_with_ends_the_connection(
    context: Context, place: Place, change: object, arrives: list[bytes]
) -> None:
    end, between = listener(place), Meddler(place)
    dealer = caller(context, between.url)
    dealer.send(b"first")
    [[name, _]] = end.take(1)
    between.change = change  # type: ignore[assignment]
    dealer.send(b"second")
    came: list[bytes] = []

    def is_gone() -> bool:
        came.extend(message for _, message in end.taken())
        return end.client_key(name) == b""

    until(is_gone, end)
    assert came == arrives


@pytest.mark.parametrize(
    ("kind", "response", "counted"), [(Kind.CALL, Kind.REPLY, 1), (Kind.STREAM_OPEN, Kind.STREAM_CLOSE, 0)]
)
def test_client_without_curve_gets_the_advice_once_and_delivers_nothing(
    context, place, kind, response, counted
) -> None:
    end, advice = listener(place), b"get a key " * 40
    end.advise(advice, counted=bool(counted))
    dealer = libzmq(context, zmq.DEALER)
    dealer.connect(place.url)
    plain, keyed = Lone(dealer), Lone(caller(context, place.url))
    token = wire.encode(0, Kind.TOKEN, 0, 1, b"token")
    for batch in (
        b"",
        b"short",
        b"\xff" * 40,
        token + wire.encode(3, kind, 1, 77, b"x"),
        wire.encode(3, kind, 0, 78, b""),
    ):
        assert plain.send(batch) == 0
    assert plain.take(1, end) == [[wire.encode(3, response, 7, 77, advice)]]
    assert keyed.send(b"keyed") == 0
    assert [message[1:] for message in end.take(1, keyed, plain)] == [[b"keyed"]]
    assert (plain.taken(), end.refusals()) == ([], counted)


@pytest.mark.parametrize("sent", [frame(b"", length=4097), frame(b"part", MORE)], ids=["large", "several frames"])
def test_advised_client_cannot_make_the_socket_buffer_a_message(place: Place, sent: bytes) -> None:
    end = listener(place)
    end.advise(b"get a key", counted=False)
    with place.connect(GREETING + ready() + sent) as client:
        assert is_cut_off(client, end)
    assert end.taken() == []
