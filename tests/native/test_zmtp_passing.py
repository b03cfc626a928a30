"""A connection moves from one ROUTER to another, and its client notices nothing."""

from __future__ import annotations

import errno
import os
import socket

import pytest
import zmq
from zmq.utils import z85

from native.poller import STATE_BYTES, Router
from tests.conftest import PortBlock
from tests.native.curve_ends import CLIENT, SERVER, caller, listener
from tests.native.heartbeats import HANDSHAKE_BYTES, PONG, ping
from tests.support.talks import Context, Lone, Place, heard, is_closed, is_cut_off, libzmq, until
from tests.support.zmtp import COMMAND, GREETING, LONG, MORE, frame, ready

FIRST = GREETING + ready() + frame(b"first")


@pytest.fixture
def place(ports: PortBlock) -> Place:
    return Place("127.0.0.1", str(ports.base))


def detached(end: Lone) -> tuple[int, bytes]:
    """The connection that sends the next message."""
    [[name, _]] = end.take(1)
    found = end.detach(name)
    assert found is not None
    assert end.address(name) is None
    return found


def with_curve(*allowed: bytes) -> Lone:
    made = Lone(Router([], curve=z85.decode(SERVER[1])))
    made.allow([z85.decode(key) for key in allowed])
    return made


def is_open(fd: int) -> bool:
    return os.path.exists(f"/proc/self/fd/{fd}")


def test_what_has_arrived_partly_is_completed_at_the_other_router(place: Place) -> None:
    old, new = place.listener(), Lone(Router([]))
    following = ping(0) + frame(b"second", LONG)
    for cut in range(len(following)):
        with place.connect(FIRST + following[:cut]) as client:
            name = new.attach(*detached(old))
            client.sendall(following[cut:])
            assert new.take(1) == [[name, b"second"]]
            assert (new.address(name), new.send(b"response", name)) == ("127.0.0.1", 0)
            expected = PONG + frame(b"response")
            assert heard(client, new, HANDSHAKE_BYTES + len(expected))[HANDSHAKE_BYTES:] == expected
            assert not old.turn()


def test_what_was_written_partly_is_completed_by_the_other_router(place: Place) -> None:
    listening = place.listen()
    listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
    old, new = Lone(Router([listening.detach()])), Lone(Router([]))
    with place.connect(FIRST) as client:
        [[name, _]] = old.take(1)
        expected = b""
        while old.queued_bytes(name) < 3000:
            message = os.urandom(1500)
            assert old.send(message, name) == 0
            expected += frame(message)
        found = old.detach(name)
        assert found is not None
        assert new.send(b"last", new.attach(*found)) == 0
        expected += frame(b"last")
        assert heard(client, new, HANDSHAKE_BYTES + len(expected))[HANDSHAKE_BYTES:] == expected


def test_the_time_to_live_moves_too(place: Place) -> None:
    old, new = place.listener(), Lone(Router([]))
    with place.connect(FIRST + ping(1)) as client:
        assert new.attach(*detached(old))
        assert is_cut_off(client, new)


def test_a_curve_session_goes_on_amid_heartbeats(context: Context, place: Place) -> None:
    """libzmq ends a connection at a repeated nonce."""
    old, new = listener(place), with_curve(CLIENT[0])
    dealer = libzmq(context, zmq.DEALER)
    dealer.heartbeat_ivl, dealer.heartbeat_timeout = 1, 20_000
    dealer.curve_serverkey, (dealer.curve_publickey, dealer.curve_secretkey) = SERVER[0], CLIENT
    dealer.connect(place.url)
    dealer.send(b"first")
    [[name, _]] = old.take(1)
    assert old.send(b"before", name) == 0
    old.turn(10)
    found = old.detach(name)
    assert found is not None
    name = new.attach(*found)
    assert (new.client_key(name), new.send(b"after", name)) == (z85.decode(CLIENT[0]), 0)
    dealer.send(b"second")
    assert new.take(1) == [[name, b"second"]]
    for expected in (b"before", b"after"):
        until(lambda: dealer.poll(0), new)
        assert dealer.recv() == expected


def test_the_other_router_has_its_own_rules_for_keys(context: Context, place: Place) -> None:
    old, strict = listener(place), with_curve()
    for new in (strict, Lone(Router([]))):
        with caller(context, place.url) as dealer:
            dealer.send(b"first")
            fd, state = detached(old)
            assert (new.attach(fd, state), is_open(fd)) == (b"", False)
    assert strict.refusal() == f"127.0.0.1: its key is not allowed: {CLIENT[0].decode()}"
    plain = Place("127.0.0.1", str(int(place.port) + 1))
    old = plain.listener()
    with plain.connect(FIRST) as client:
        assert with_curve(CLIENT[0]).attach(*detached(old)) == b""
        assert is_cut_off(client, old)


@pytest.mark.parametrize(
    ("begun", "rest"),
    [
        (frame(b"second"), b""),
        (frame(b"second", MORE), frame(b"part")),
        (frame(b"second", MORE) + frame(b"\4PING\0\0", COMMAND), frame(b"part")),
        (frame(bytes(STATE_BYTES), length=STATE_BYTES + 1), b"x"),
    ],
    ids=["a message", "a frame", "a frame and a ping", "too many bytes"],
)
def test_a_connection_that_has_sent_more_stays(place: Place, begun: bytes, rest: bytes) -> None:
    old = place.listener()
    with place.connect(FIRST + begun) as client:
        messages = old.take(1)
        name = messages[0][0]
        assert old.detach(name) is None
        client.sendall(rest)
        assert [message[0] for message in messages + old.take(2 - len(messages))] == [name, name]


def test_local_and_ending_connections_stay(place: Place, tmp_path) -> None:
    for where in (Place(str(tmp_path / "s")), place):
        old = where.listener()
        with where.connect(FIRST):
            [[name, _]] = old.take(1)
            if where.port:
                old.disconnect(name)
            assert old.detach(name) is None
    assert old.detach(b"nobody..") is None


def test_a_state_of_another_size_is_refused(place: Place) -> None:
    old, new = place.listener(), Lone(Router([]))
    with place.connect(FIRST + ping(0)[:4]):
        fd, state = detached(old)
        for wrong in (*(state[:size] for size in range(len(state))), state + b"x", state + bytes(STATE_BYTES)):
            copy = os.dup(fd)
            assert (new.attach(copy, wrong), is_open(copy)) == (b"", False)
        assert new.attach(fd, state)


def test_attached_connections_count_towards_the_limit_and_end_in_spite_of_other_descriptors(place: Place) -> None:
    old, new = place.listener(), Lone(Router([], connections_max=1))
    with place.connect(FIRST) as first:
        fd, state = detached(old)
        with socket.socket(fileno=fd):
            name = new.attach(os.dup(fd), state)
            with place.connect(FIRST) as second:
                assert new.attach(*detached(old))
                assert is_cut_off(first, new)
                assert (new.send(b"late", name), is_closed(second)) == (errno.EHOSTUNREACH, False)
                assert "too many connections" in new.refusal()
