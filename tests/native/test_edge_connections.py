"""How connections to the edge begin, are kept and end, whatever their clients do, while everybody else is served.

Each test speaks HTTP/2 frame by frame, to an edge that the test polls itself.
"""

from __future__ import annotations

import contextlib
import os
import resource
import socket
import struct
import subprocess
import sys
import time

import h2.connection
import h2.events
import h2.settings
import pytest

from native import edge
from native.edge import Edge, Limits
from tests.support.children import Child
from tests.support.talks import is_closed

from .edges import (
    CALM,
    SILENT,
    WAIT,
    Answering,
    Peer,
    closed_for,
    frame,
    framed,
    listen,
    others_are_served,
    poll_until,
    stepped,
)

IDLE_SECONDS = 1.1
"""Longer than EDGE_IDLE_MS: a connection without a call counts as idle then."""


@pytest.mark.integration
@pytest.mark.parametrize("said", [b"", b"PRI * HTTP/2.0\r\n\r\nSM\r\n"], ids=["silent", "half a preface"])
def test_half_open_connections_have_a_deadline(said: bytes) -> None:
    """1000 connections that send nothing: all are closed without an event, and others are served meanwhile."""
    with stepped(Limits(handshake_ms=300)) as (to, answering):
        port = listen(to, "127.0.0.1", 0)
        idle = [socket.create_connection(("127.0.0.1", port)) for _ in range(300)]
        for one in idle:
            one.sendall(said)
        others_are_served((to, answering))
        while to.stats()["connections"]:
            answering(to.poll(0.05))
        for one in idle:
            assert one.recv(10) == b""
            one.close()
        assert to.stats()["timeouts"] == 300
        assert len(closed_for(answering)) == 1  # the one that was served


@pytest.mark.integration
def test_over_the_limit_an_idle_connection_makes_room() -> None:
    """Otherwise a stranger could keep everybody out by opening connections. Those in use stay, wherever they are in the
    list."""
    with stepped(Limits(connections_max=5, handshake_ms=60_000)) as (to, answering):
        port = listen(to, "127.0.0.1", 0)
        busy = Peer(to, answering)
        call = busy.open("/test.Echo/Chat")
        busy.message(call, b"0", end=False)
        busy.until(lambda: busy.of(h2.events.DataReceived, call))
        clients = [socket.create_connection(("127.0.0.1", port)) for _ in range(4)]
        poll_until(to, answering, lambda: to.stats()["connections"] == 5)

        early = socket.create_connection(("127.0.0.1", port))
        poll_until(to, answering, lambda: to.stats()["refused"] == 1)
        assert ended(early), "nobody has been silent for a second yet"
        time.sleep(IDLE_SECONDS)
        late = [socket.create_connection(("127.0.0.1", port)) for _ in range(3)]
        poll_until(to, answering, lambda: sum(map(ended, clients)) == 3)
        assert to.stats()["connections"] == 5
        assert not any(map(ended, late))
        busy.message(call, b"1", end=False)
        busy.until(lambda: len(busy.of(h2.events.DataReceived, call)) == 2)
        for client in (early, *clients, *late):
            client.close()
        busy.close()


def test_strangers_of_the_same_address_cannot_keep_out_who_has_a_user() -> None:
    """They begin calls and never end them. Known connections stay, and new ones get a place."""
    with stepped(Limits(connections_max=4)) as (to, answering):
        port, strangers = listen(to, "127.0.0.1", 0), []

        def connected() -> Peer:
            peer = Peer(to, answering, greet=False)
            peer.socket.close()
            peer.socket = socket.create_connection(("127.0.0.1", port))
            peer.socket.setblocking(False)
            peer.h2.initiate_connection()
            peer.flush()
            return peer

        def occupy() -> None:
            stranger = connected()
            call = stranger.open("/test.Echo/Chat")
            stranger.message(call, b"0", end=False)
            stranger.until(lambda: stranger.ended or stranger.of(h2.events.DataReceived, call))
            strangers.append(stranger)

        known = connected()
        assert known.result(known.call(token="secret"))[0] == 0
        watch = known.open("/test.Echo/Chat")
        for _ in range(8):
            occupy()
        assert sum(is_closed(one.socket) for one in strangers) >= 4
        newcomer = connected()
        assert newcomer.result(newcomer.call(token="secret"))[0] == 0
        known.message(watch, b"1", end=False)
        known.until(lambda: known.of(h2.events.DataReceived, watch))
        for peer in (known, newcomer, *strangers):
            peer.close()


def test_an_http1_connection_makes_room_only_when_it_waits_for_a_request() -> None:
    """Only the gateway knows that. What it says counts for the bytes that it has seen."""
    with stepped(Limits(connections_max=4)) as (to, answering):
        port = listen(to, "127.0.0.1", 0)
        names = ["asks", "asks again", "waits", "says nothing about it"]
        clients = {name: socket.create_connection(("127.0.0.1", port)) for name in names}
        for name, client in clients.items():
            client.sendall(name.encode())

        def heard() -> dict[str, int]:
            return {text.decode(): event[0] for event, text, _ in answering.events if event[5] == edge.BYTES}

        poll_until(to, answering, lambda: len(heard()) == 4)
        ids = heard()
        to.deliver(edge.record(edge.IDLE, ids["asks again"], status=1) + edge.record(edge.IDLE, ids["waits"], status=1))
        clients["asks again"].sendall(b"more")
        poll_until(to, answering, lambda: "more" in heard())
        to.deliver(edge.record(edge.IDLE, ids["asks again"], status=1))  # about the first
        time.sleep(IDLE_SECONDS)
        with (
            socket.create_connection(("127.0.0.1", port)) as late,
            socket.create_connection(("127.0.0.1", port)) as last,
        ):
            poll_until(to, answering, lambda: to.stats()["refused"] == 1)
            assert [name for name in names if is_closed(clients[name])] == ["waits"]
            assert not ended(late)
            assert ended(last)
        for client in clients.values():
            client.close()


def test_who_has_most_connections_makes_room_for_others() -> None:
    """Whatever is under way on them: a stranger can begin calls, and never end them."""
    with stepped(Limits(connections_max=4)) as (to, answering):
        port = listen(to, "127.0.0.1", 0)

        def asks(address: str) -> socket.socket:
            made = socket.create_connection(("127.0.0.1", port), source_address=(address, 0))
            made.sendall(b"GET")
            before = to.stats()
            poll_until(
                to, answering, lambda: sum(to.stats()[name] - before[name] for name in ("accepted", "refused")) > 0
            )
            return made

        many = [asks("127.0.0.1") for _ in range(5)]
        others = [asks("127.0.0.2") for _ in range(3)]
        to.poll(0)
        assert [is_closed(one) for one in many] == [True, True, False, False, True]
        assert [is_closed(one) for one in others] == [False, False, True], "both have two"
        for client in (*many, *others):
            client.close()


@pytest.mark.integration
@pytest.mark.parametrize("size", [60_000, 1_000_000])
def test_an_answer_that_is_still_being_sent_is_not_cut_off(size: int) -> None:
    """Also if the edge has written all of it, and it waits in the sockets' buffers."""
    with stepped(Limits(connections_max=1)) as (to, answering):
        port = listen(to, "127.0.0.1", 0)
        with socket.socket() as slow:
            slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            slow.connect(("127.0.0.1", port))
            client = h2.connection.H2Connection()
            client.initiate_connection()
            client.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1 << 24})
            client.increment_flow_control_window(1 << 24)
            headers = {":method": "POST", ":scheme": "http", ":path": "/test.Echo/Pour", ":authority": "x"}
            client.send_headers(1, [*headers.items(), ("content-type", "application/grpc"), ("te", "trailers")])
            client.send_data(1, framed(b"1 %d" % size), end_stream=True)
            slow.sendall(client.data_to_send())
            for _ in range(50):
                answering(to.poll(0.01))  # nobody reads
            time.sleep(IDLE_SECONDS)
            with socket.create_connection(("127.0.0.1", port)) as other:
                poll_until(to, answering, lambda: to.stats()["refused"] == 1)
                assert ended(other)
            received = 0
            slow.settimeout(0.01)
            while received < size:
                answering(to.poll(0))
                with contextlib.suppress(TimeoutError):
                    chunk = slow.recv(1 << 16)
                    assert chunk, f"cut off after {received} bytes"
                    received += len(chunk)


def ended(client: socket.socket) -> bool:
    client.settimeout(0.01)
    try:
        return client.recv(1) == b""
    except TimeoutError:
        return False
    except ConnectionError:
        return True


CROWD = """
import resource, socket, sys
soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
held = []
for _ in range(int(sys.argv[2])):
    held.append(socket.create_connection(("127.0.0.1", int(sys.argv[1]))))
    held[-1].sendall(b"PRI * HTTP/2.0\\r\\n\\r\\nSM\\r\\n\\r\\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))
sys.stdin.read()
"""


@pytest.mark.integration
def test_ten_thousand_connections_are_held_and_others_served() -> None:
    """Each uses less than 30 kB, and all are freed when their clients disconnect."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < 10_100:
        pytest.skip("this machine permits too few descriptors")
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with stepped() as (to, answering):
        before = to.stats()["memory"]
        port = listen(to, "127.0.0.1", 0)
        command = [sys.executable, "-c", CROWD, str(port), "10000"]
        with Child(command, stdin=subprocess.PIPE) as crowd:
            while len(answering.open) < 10_000:
                assert crowd.poll() is None
                answering(to.poll(0.1))
            assert to.stats()["memory"] - before < 10_000 * 30_000
            others_are_served((to, answering))
            assert crowd.stdin
            crowd.stdin.close()
        while to.stats()["connections"]:
            answering(to.poll(0.1))
        assert len(closed_for(answering)) == 10_001
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_running_out_of_descriptors_refuses_and_does_not_spin(stepping: tuple[Edge, Answering]) -> None:
    to, answering = stepping
    port = listen(to, "127.0.0.1", 0)
    client = socket.create_connection(("127.0.0.1", port))
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 1024), hard))
    taken = []
    try:
        while len(taken) < 1024:
            try:
                taken.append(os.open("/dev/null", os.O_RDONLY))
            except OSError:
                break
        answering(to.poll(0))
    finally:
        for descriptor in taken:
            os.close(descriptor)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert to.stats()["refused"] == 1
    client.settimeout(WAIT)
    assert client.recv(1) == b""
    client.close()
    others_are_served(stepping)


@pytest.mark.parametrize(
    "wrong",
    [
        frame(0, 0, 0, b"x"),  # DATA on stream 0
        frame(0, 0, 7, b"x"),  # DATA on an idle stream
        frame(1, 4, 2, b"\x82"),  # HEADERS with an even number
        frame(1, 4, 1, b"\xff\xff\xff\xff\xff\xff"),  # HEADERS that HPACK can't read
        frame(4, 0, 0, b"abc"),  # SETTINGS of a wrong length
        frame(4, 0, 1, b""),  # SETTINGS on a stream
        frame(5, 4, 1, bytes(4) + b"\x82"),  # PUSH_PROMISE from a client
        frame(6, 0, 0, b"short"),  # PING of a wrong length
        frame(8, 0, 0, bytes(4)),  # WINDOW_UPDATE of 0
        frame(8, 0, 0, b"\x7f\xff\xff\xff") * 2,  # a window over 2**31 - 1
        frame(9, 4, 1, b"\x82"),  # CONTINUATION without HEADERS
        frame(1, 0, 1, b"\x82") + frame(6, 0, 0, bytes(8)),  # PING inside a header block
        b"\xff\xff\xff\0\0\0\0\0\0" + bytes(100_000),  # a frame of 16 MB
        b"GET / HTTP/1.1\r\n\r\n" * 10,
    ],
)
def test_what_is_not_http2_ends_in_a_goaway(stepping: tuple[Edge, Answering], wrong: bytes) -> None:
    peer = Peer(*stepping)
    peer.send(wrong)
    assert peer.goaway()[0] not in (0, CALM)
    while stepping[0].stats()["connections"]:
        peer.close()
        stepping[1](stepping[0].poll(0.01))
    assert closed_for(stepping[1]) == [edge.BAD_PROTOCOL]
    others_are_served(stepping)


def test_a_client_that_says_goodbye_gets_its_answers_first(stepping: tuple[Edge, Answering]) -> None:
    """GOAWAY from there: what is under way goes on, then the connection ends."""
    peer = Peer(*stepping)
    chat = peer.open("/test.Echo/Chat")
    peer.message(chat, b"one", end=False)
    peer.until(lambda: peer.of(h2.events.DataReceived, chat))
    peer.send(frame(7, 0, 0, struct.pack(">II", 0, 0)))
    peer.turn()
    assert not peer.ended
    peer.message(chat, b"two")
    assert peer.result(chat) == (0, "", framed(b"one") + framed(b"two"))
    peer.until(lambda: peer.ended)
    peer.close()
    while stepping[0].stats()["connections"]:
        stepping[1](stepping[0].poll(0.01))
    assert closed_for(stepping[1]) == [edge.BY_PEER]


def test_a_client_that_vanishes_takes_its_calls_along(stepping: tuple[Edge, Answering]) -> None:
    to, answering = stepping
    peer = Peer(*stepping)
    for path in ("/test.Echo/Topic", "/test.Echo/Silent", "/test.Echo/Chat"):
        peer.message(peer.open(path), b"x", end=path.endswith("Silent"))
    peer.until(lambda: answering.topic and to.method_stats(SILENT)[0])
    peer.close()
    while to.stats()["connections"]:
        answering(to.poll(0.01))
    assert closed_for(answering) == [edge.BY_PEER]
    topic, chat = [event[0] for event, _, _ in answering.events if event[5] == edge.BEGUN]
    ends = [(event[5], event[0]) for event, _, _ in answering.events[-4:]]
    assert sorted(ends[:3]) == [(edge.CANCELLED, call) for call in (topic, topic + 2, chat)], "each by itself"
    assert ends[3] == (edge.CLOSED, topic >> 32 << 32)
    assert to.stats()["streams"] == 0
    assert to.fail(14, "", bytes([SILENT])) == 0


def test_a_peer_that_went_silent_is_asked_and_given_up() -> None:
    """etcd's --grpc-keepalive-interval and -timeout."""
    with stepped(Limits(keepalive_ms=20, keepalive_timeout_ms=60_000)) as (to, answering):
        answers = Peer(to, answering)
        answers.echo()
        answers.until(lambda: len(answers.of(h2.events.PingReceived)) >= 3)
        assert not answers.ended
        answers.close()
    with stepped(Limits(keepalive_ms=20, keepalive_timeout_ms=20)) as (to, answering):
        dead = Peer(to, answering)
        answering(to.poll(0))
        while to.stats()["connections"]:
            answering(to.poll(0.01))
        assert closed_for(answering) == [edge.TOO_LATE]
        dead.close()
