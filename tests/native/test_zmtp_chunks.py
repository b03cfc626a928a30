"""A ROUTER sends large messages in chunk records to the clients for which they are enabled."""

from __future__ import annotations

import errno
import random
import struct
import sys
from pathlib import Path

import pytest
import zmq
from zmq.utils import z85

from native.poller import CHUNK_BYTES, Dealer, Router
from tests.conftest import PortBlock
from tests.support.talks import Context, Lone, Place, libzmq, until
from tests.support.zmtp import GREETING, frame, ready

HEADER = struct.Struct("<IBBHQ")
SERVER, CLIENT = zmq.curve_keypair(), zmq.curve_keypair()
HUGE = 24 << 20
"""More than a queue's limit and a connection's buffers."""


@pytest.fixture
def port(ports: PortBlock) -> Place:
    return Place("127.0.0.1", str(ports.base))


def frames_of(message: bytes) -> list[bytes]:
    """The model."""
    if len(message) <= CHUNK_BYTES:
        return [message]
    pieces = [message[at : at + CHUNK_BYTES] for at in range(0, len(message), CHUNK_BYTES)]
    return [HEADER.pack(len(piece), 0, 13, n < len(pieces), 0) + piece for n, piece in enumerate(pieces, 1)]


def connected(context: Context, port: Place, *, curve: bool) -> tuple[Lone, Lone, bytes]:
    """A ROUTER, a libzmq client that sends many PINGs, and its name."""
    end = Lone(Router([port.listen().detach()], curve=z85.decode(SERVER[1]) if curve else b""))
    dealer = libzmq(context, zmq.DEALER)
    dealer.heartbeat_ivl, dealer.heartbeat_timeout = 2, 60_000
    if curve:
        end.allow([z85.decode(CLIENT[0])])
        dealer.curve_serverkey, (dealer.curve_publickey, dealer.curve_secretkey) = SERVER[0], CLIENT
    dealer.connect(port.url)
    client = Lone(dealer)
    client.send(b"here")
    [[name, _]] = end.take(1, client)
    return end, client, name


@pytest.mark.parametrize("curve", [False, True])
def test_messages_of_every_size_arrive_in_order(context: Context, port: Place, curve: bool) -> None:
    end, client, name = connected(context, port, curve=curve)
    end.enable_chunks(name)
    sizes = [0, 1, 300, 9 << 20, 0, 1, 222, 223, 255, 256]
    sizes += [count * CHUNK_BYTES + more for count in (1, 2, 8, 9, 64) for more in (-1, 0, 1)]
    messages = [random.Random(size).randbytes(size) for size in sizes]
    assert [end.send(message, name) for message in messages] == [0] * len(messages)
    expected = [[one] for message in messages for one in frames_of(message)]
    assert client.take(len(expected), end) == expected
    assert CHUNK_BYTES <= 64 << 10, "the protocol's limit"


def test_other_clients_get_whole_messages(context: Context, port: Place, tmp_path: Path) -> None:
    message = bytes(3 * CHUNK_BYTES)
    end, client, name = connected(context, port, curve=False)
    end.enable_chunks(b"nobody..")
    end.send(message, name)
    assert client.take(1, end) == [[message]]

    path = Place(str(tmp_path / "s"))
    end, local = path.listener(), Lone(Dealer(*path, queue_offline=True))
    local.send(b"here")
    [[name, _]] = end.take(1, local)
    end.enable_chunks(name)
    end.send(message, name)
    assert local.take(1, end) == [[message]]


@pytest.mark.parametrize(("queue_max", "size", "accepted"), [(2, 12 << 20, 2), (64, HUGE, 1)])
def test_the_limits_of_a_queue_count_whole_messages(port: Place, queue_max: int, size: int, accepted: int) -> None:
    end, client = port.listener(queue_max=queue_max), Lone(Dealer(*port, queue_offline=True))
    client.send(b"here")
    [[name, _]] = end.take(1, client)
    end.enable_chunks(name)
    message = bytes(size)
    references = sys.getrefcount(message)
    for _ in range(2):
        assert [end.send(message, name) for _ in range(accepted + 1)] == [0] * accepted + [errno.EAGAIN]
        assert end.send(b"small", name) == end.send(b"two", name, b"parts") == errno.EAGAIN
        assert sys.getrefcount(message) == references + accepted, "it is borrowed, not copied"
        count = accepted * size // CHUNK_BYTES
        assert len(client.take(count, end)) == count
        assert sys.getrefcount(message) == references


def test_a_message_is_released_when_its_client_or_socket_goes(port: Place) -> None:
    end, message = port.listener(), bytes(HUGE)
    references = sys.getrefcount(message)
    with port.connect(GREETING + ready() + frame(b"a")) as one, port.connect(GREETING + ready() + frame(b"b")):
        names = {text: name for name, text in end.take(2)}
        for name in names.values():
            end.enable_chunks(name)
            assert end.send(message, name) == 0
        assert end.send(b"two", names[b"a"], b"parts") == errno.EAGAIN, "it must not overtake"
        one.close()
        until(lambda: sys.getrefcount(message) == references + 1, end)
        assert end.send(message, names[b"a"]) == errno.EHOSTUNREACH
        del end
        assert sys.getrefcount(message) == references


@pytest.mark.parametrize("chunks", [False, True])
def test_queued_bytes_are_those_that_the_client_has_not_taken(context: Context, port: Place, chunks: bool) -> None:
    end, client, name = connected(context, port, curve=False)
    if chunks:
        end.enable_chunks(name)
    assert end.queued_bytes(name) == end.queued_bytes(b"nobody..") == 0
    end.send(bytes(HUGE), name)
    assert HUGE // 2 < end.queued_bytes(name) < HUGE * 1.01
    client.take(HUGE // CHUNK_BYTES if chunks else 1, end)
    assert end.queued_bytes(name) < 100, "at most a PONG"
