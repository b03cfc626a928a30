"""The time to live of a PING, and signs of life for a client whose PINGs wait behind its requests."""

from __future__ import annotations

import select
import socket
import time

import pytest

from native.poller import Router
from tests.conftest import PortBlock
from tests.native.heartbeats import HANDSHAKE_BYTES, PONG, ping
from tests.support.talks import Lone, Place, heard, is_closed, is_cut_off, until
from tests.support.zmtp import GREETING, frame, ready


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


def test_a_client_with_chunks_gets_signs_of_life_before_its_first_ping(port: Place) -> None:
    end = port.listener()
    with pinging(port, end) as slow:
        slow.sendall(frame(b"hello") + frame(b"", length=1 << 20))
        end.enable_chunks(end.take(1)[0][0])
        until(lambda: slow.send(b"x") and select.select([slow], [], [], 0)[0], end)
        assert slow.recv(len(PONG)) == PONG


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
