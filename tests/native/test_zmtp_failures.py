"""What a DEALER reports when it cannot connect, and when it gives up a connection."""

from __future__ import annotations

import contextlib
import ctypes
import socket
import struct
import time
from collections.abc import Callable

import pytest

from native.poller import Dealer
from tests.conftest import PortBlock
from tests.support.talks import Lone, Place, until
from tests.support.zmtp import GREETING, ready

SO_ATTACH_FILTER, BPF_RETURN = 26, 6


@pytest.fixture
def place(ports: PortBlock) -> Place:
    return Place("127.0.0.1", str(ports.base))


def drop_packets(connection: socket.socket) -> None:
    """Make it as silent as a machine that has vanished: a socket filter that accepts nothing."""
    program = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))
    connection.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))


def reason(client: Lone, meanwhile: Callable[[], object] = lambda: None) -> str:
    found = [""]

    def is_reported() -> bool:
        meanwhile()
        found[0] = client.refusal()
        return bool(found[0])

    until(is_reported, client)
    return found[0]


def connected(listener: socket.socket, client: Lone) -> socket.socket:
    connection, _ = listener.accept()
    connection.sendall(GREETING + ready())
    until(lambda: client.send(b"hello") == 0, client)
    return connection


def test_a_closed_port_is_reported_until_it_opens(place: Place) -> None:
    client = Lone(Dealer(*place))
    assert reason(client) == "Connection refused"
    assert "127.0.0.1: Connection refused" in reason(Lone(Dealer("localhost", place.port)))
    server = place.listener()
    until(lambda: client.send(b"hello") == 0, client, server)
    assert client.refusal() == ""


def test_a_name_that_does_not_resolve(place: Place) -> None:
    """The resolver refuses an empty label without asking a name server."""
    assert reason(Lone(Dealer("no..name", place.port))).startswith("its name does not resolve: ")


@pytest.mark.integration
def test_a_host_that_does_not_answer(place: Place) -> None:
    with place.listen() as listener:
        drop_packets(listener)
        assert reason(Lone(Dealer(*place))) == "Connection timed out"


def test_a_peer_that_closes_every_connection(place: Place) -> None:
    with place.listen() as listener:
        listener.setblocking(False)

        def close_one() -> None:
            with contextlib.suppress(BlockingIOError):
                listener.accept()[0].close()

        assert reason(Lone(Dealer(*place)), close_one).startswith("the connection ends during the handshake")


@pytest.mark.integration
@pytest.mark.parametrize("is_vanished", [True, False], ids=["a vanished host", "a proxy that only acknowledges"])
def test_a_connection_without_responses_is_replaced(place: Place, is_vanished: bool) -> None:
    with place.listen() as listener:
        client = Lone(Dealer(*place, queue_max=4, silence_ms_max=500))
        with connected(listener, client) as old:
            if is_vanished:
                drop_packets(old)
            assert reason(client, lambda: client.send(b"ping")) == "the connection is stuck: no response for 0.5 s"
            until(client.disconnected, client)
            connected(listener, client).close()


@pytest.mark.integration
def test_an_idle_connection_stays_while_the_peer_responds(place: Place) -> None:
    server, client = place.listener(), Lone(Dealer(*place, silence_ms_max=1000, ttl_ms=1000))
    until(lambda: client.send(b"hello") == 0, client, server)
    name = server.take(1, client)[0][0]
    end = time.monotonic() + 2.5
    until(lambda: time.monotonic() > end, client, server)
    assert (client.refusal(), client.disconnected()) == ("", False)
    assert server.address(name) == "127.0.0.1"
    until(lambda: server.address(name) is None, server)


@pytest.mark.soak
def test_without_a_limit_on_silence_a_peer_that_does_not_read_keeps_its_connection(place: Place) -> None:
    with place.listen() as listener:
        client = Lone(Dealer(*place, queue_max=4))
        with connected(listener, client):
            end = time.monotonic() + 8
            while time.monotonic() < end:
                client.send(bytes(100_000))
                client.turn(5)
            assert (client.refusal(), client.disconnected()) == ("", False)
