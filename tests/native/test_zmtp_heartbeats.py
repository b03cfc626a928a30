"""The time to live of a PING, and signs of life for a client whose PINGs wait behind its requests."""

from __future__ import annotations

import contextlib
import select
import socket
import time

import pytest

from native.poller import Dealer, Router
from tests.conftest import PortBlock
from tests.native.curve_ends import caller, listener
from tests.native.heartbeats import EMPTY, HANDSHAKE_BYTES, PONG, greeting, ping
from tests.support.talks import Context, Lone, Place, heard, is_closed, is_cut_off, until
from tests.support.zmtp import GREETING, frame, ready

MINOR_AT = 11
"""The position of the minor version in a greeting."""


@pytest.fixture
def port(ports: PortBlock) -> Place:
    return Place("127.0.0.1", str(ports.base))


def pinging(port: Place, end: Lone, *tenths: int) -> socket.socket:
    """A client that has sent PINGs with these times to live, and has read their PONGs."""
    client = port.connect(GREETING + ready() + b"".join(map(ping, tenths)))
    assert heard(client, end, HANDSHAKE_BYTES + len(tenths) * len(PONG))[HANDSHAKE_BYTES:] == PONG * len(tenths)
    return client


def test_only_a_client_that_is_silent_for_its_time_to_live_is_dropped(port: Place) -> None:
    end = port.listener()
    with pinging(port, end) as never, pinging(port, end, 1, 0) as revoked, pinging(port, end, 6000) as patient:
        began = time.monotonic()
        with pinging(port, end, 6) as silent:
            assert is_cut_off(silent, end)
        assert time.monotonic() - began >= 0.6
        assert not any(is_closed(client) for client in (never, revoked, patient))


def test_a_waiting_owner_wakes_up_to_drop_a_client(port: Place) -> None:
    end = port.listener()
    with pinging(port, end, 1) as silent:
        until(lambda: end.turn(700) or is_closed(silent))


@pytest.mark.integration
def test_each_byte_of_an_unfinished_message_is_a_sign_of_life_and_is_answered(port: Place) -> None:
    end = port.listener()
    with pinging(port, end, 1) as slow, pinging(port, end) as without_heartbeats:
        for client in (slow, without_heartbeats):
            client.sendall(frame(b"", length=1 << 20))
        for _ in range(3):
            while not select.select([slow], [], [], 0)[0]:
                for client in (slow, without_heartbeats):
                    client.sendall(b"x")
                time.sleep(0.01)
                end.turn()
            assert slow.recv(len(PONG)) == PONG
        assert not select.select([without_heartbeats], [], [], 0)[0]


@pytest.mark.parametrize("moves", [False, True], ids=["at its first router", "at another router"])
def test_a_client_with_chunks_gets_the_signs_of_life_that_it_knows(port: Place, moves: bool) -> None:
    """JeroMQ announces 3.0 and sends PINGs. Go's zmq4 announces 3.0, and takes a PONG for a message."""
    cases = [
        (greeting(3, 0), b"", EMPTY),
        (greeting(3, 0), ping(0), PONG),
        (greeting(3, 1), b"", PONG),
        (greeting(4, 0), b"", PONG),
    ]
    first = port.listener()
    end = Lone(Router([])) if moves else first
    with contextlib.ExitStack() as stack:
        clients = []
        for announcement, pings, _ in cases:
            client = stack.enter_context(port.connect(announcement + ready() + pings + frame(b"hello")))
            [[name, _]] = first.take(1)
            assert heard(client, first, HANDSHAKE_BYTES + (len(PONG) if pings else 0)).startswith(greeting(3, 1))
            first.enable_chunks(name)
            if moves:
                detached = first.detach(name)
                assert detached is not None
                end.attach(*detached)
            clients.append(client)
        for client in clients:
            client.sendall(frame(b"", length=1 << 20))

        def all_have_heard() -> bool:
            for client in clients:
                client.sendall(b"x")
            readable, _, _ = select.select(clients, [], [], 0)
            return len(readable) == len(clients)

        until(all_have_heard, end)
        for client, (_, _, expected) in zip(clients, cases, strict=True):
            assert client.recv(len(expected)) == expected


def test_a_curve_client_of_zmtp_3_0_gets_an_encrypted_empty_frame(context: Context, port: Place) -> None:
    """A relay changes the version in libzmq's greeting. libzmq would hide a PONG."""
    end = listener(port)
    with socket.create_server(("127.0.0.1", 0)) as relay:
        client = caller(context, f"tcp://127.0.0.1:{relay.getsockname()[1]}")
        near, _ = relay.accept()
    with near, port.connect(b"") as far:
        forwarded = 0

        def forward() -> None:
            nonlocal forwarded
            for source in select.select([near, far], [], [], 0)[0]:
                data = bytearray(source.recv(1 << 16))
                if source is far:
                    near.sendall(data)
                    continue
                if 0 <= MINOR_AT - forwarded < len(data):
                    data[MINOR_AT - forwarded] = 0
                forwarded += len(data)
                far.sendall(data)

        def has_sign_of_life() -> bool:
            client.send(b"request")
            forward()
            for name, _ in end.taken():
                end.enable_chunks(name)
            return bool(client.poll(10))

        until(has_sign_of_life, end)
        assert client.recv_multipart() == [b""]


def test_a_dealer_pings_a_member_that_announces_zmtp_3_0(port: Place) -> None:
    """Members up to 0.8.0 do so. Without PINGs, an idle connection to them would count as stuck."""
    with port.listen() as listening:
        dealer = Lone(Dealer(*port, silence_ms_max=60_000))
        until(lambda: select.select([listening], [], [], 0)[0], dealer)
        member, _ = listening.accept()
    with member:
        member.sendall(greeting(3, 0) + ready(b"ROUTER"))
        assert heard(member, dealer, HANDSHAKE_BYTES + len(ping(0))) == greeting(3, 1) + ready() + ping(0)


@pytest.mark.integration
def test_a_client_is_kept_while_its_messages_wait_for_the_owner(port: Place) -> None:
    end = port.listener()
    with pinging(port, end, 1) as client:
        client.sendall(frame(b"request"))
        with pinging(port, end, 5) as clock:
            assert is_cut_off(clock, end)
        assert [message for _, message in end.take(1)] == [b"request"]
        assert is_cut_off(client, end)


@pytest.mark.integration
def test_a_pause_of_the_owner_does_not_count(port: Place) -> None:
    """If the whole machine pauses, a client's PINGs arrive only afterwards."""
    end = port.listener()
    with pinging(port, end, 12) as client:
        time.sleep(0.3)
        end.turn()
        time.sleep(1.3)
        end.turn()
        assert not is_closed(client)


@pytest.mark.integration
def test_an_owner_that_computes_gives_signs_of_life_and_one_that_is_blocked_does_not(port: Place) -> None:
    end = Lone(Router([port.listen().detach()], pongs_while_busy=True))
    with pinging(port, end, 6000) as client:
        time.sleep(0.3)
        end.turn()
        assert not select.select([client], [], [], 1.5)[0]
        end.turn()
        deadline = time.monotonic() + 10
        while not select.select([client], [], [], 0)[0]:
            assert time.monotonic() < deadline
        assert client.recv(len(PONG)) == PONG
