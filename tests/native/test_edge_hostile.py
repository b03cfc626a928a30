"""What a client may not do to the edge, and what it gets for it: a status or a GOAWAY, while everybody else is served.

What it may have held there is in test_edge_memory.py, and what becomes of its connection in test_edge_connections.py.
Each test speaks HTTP/2 frame by frame, to an edge that the test polls itself.
"""

from __future__ import annotations

import random
import struct
import time

import h2.errors
import h2.events
import h2.exceptions
import hpack
import pytest

from native import edge
from native.edge import Edge, Limits

from .edges import (
    CALM,
    PROTOCOL_ERROR,
    SILENT,
    Answering,
    Peer,
    closed_for,
    frame,
    framed,
    library_limits_headers,
    others_are_served,
    stepped,
)

# ---- what breaks gRPC's rules


def test_a_wrong_content_type_is_415(peer: Peer) -> None:
    for wrong in ("application/json", "application/grpcx", "", "application/grpc-web"):
        stream = peer.call(content_type=wrong)
        status, text, _ = peer.result(stream)
        assert (status, text) == (3, "invalid gRPC request content-type")
        assert dict(peer.of(h2.events.ResponseReceived, stream)[0].headers)[":status"] == "415"
    for right in ("application/grpc", "application/grpc+proto", "application/grpc;charset=utf-8"):
        assert peer.result(peer.call(content_type=right))[0] == 0


def test_other_verbs_are_405(peer: Peer) -> None:
    stream = peer.h2.get_next_available_stream_id()
    headers = {":method": "GET", ":scheme": "http", ":path": "/test.Echo/Echo", ":authority": "test"}
    headers |= {"content-type": "application/grpc"}
    peer.h2.send_headers(stream, list(headers.items()), end_stream=True)
    assert peer.result(stream)[:2] == (13, "a gRPC request's :method should be POST")
    assert dict(peer.of(h2.events.ResponseReceived, stream)[0].headers)[":status"] == "405"


@pytest.mark.parametrize("timeout", ["", "5", "S", "123456789S", "5s", "-1S", "1.5S", "0x1S", "5SS"])
def test_a_malformed_timeout_is_refused(peer: Peer, timeout: str) -> None:
    assert peer.result(peer.call(grpc_timeout=timeout))[:2] == (13, "malformed grpc-timeout")


@pytest.mark.parametrize(
    ("timeout", "seconds"),
    [("99999999H", 99999999 * 3600), ("2H", 7200), ("90M", 5400), ("99S", 99), ("99000m", 99), ("99999999u", 99.999)],
)
def test_timeouts_have_six_units(peer: Peer, timeout: str, seconds: float) -> None:
    _, _, data = peer.result(peer.call(b"", "/test.Echo/Tell", grpc_timeout=timeout))
    left = int(data.split(b"|")[1])
    assert (seconds - 60) * 1000 <= left <= seconds * 1000 + 1


def test_a_timeout_of_nothing_has_passed(peer: Peer) -> None:
    for timeout in ("0S", "1n"):
        assert peer.result(peer.call(b"", "/test.Echo/Silent", grpc_timeout=timeout))[:2] == (
            4,
            "context deadline exceeded",
        )


@pytest.mark.parametrize(
    ("body", "status", "text"),
    [
        (b"", 13, "grpc: no message in a unary call"),
        (b"\0\0\0", 13, "unexpected EOF"),
        (b"\0\0\0\0\5abc", 13, "unexpected EOF"),
        (framed(b"a") + framed(b"b"), 13, "grpc: more than one message in a unary call"),
        (framed(b"a") + b"\0", 13, "unexpected EOF"),
        (b"\1\0\0\0\1x", 13, "grpc: compressed flag set with identity or empty encoding"),
        (b"\2\0\0\0\1x", 13, "grpc: received unexpected payload format 2"),
        (b"\0\xff\xff\xff\xffx", 8, "grpc: received message larger than max (4294967295 vs. 2097152)"),
    ],
)
def test_broken_framing_is_answered(peer: Peer, body: bytes, status: int, text: str) -> None:
    stream = peer.open()
    peer.h2.send_data(stream, body, end_stream=True)
    assert peer.result(stream)[:2] == (status, text)
    chat = peer.open("/test.Echo/Chat")
    peer.h2.send_data(chat, body.removesuffix(framed(b"b")), end_stream=True)
    if not body:
        assert peer.result(chat)[0] == 0
    elif not body.startswith(framed(b"a")) or body.endswith(b"\0"):
        assert peer.result(chat)[:2] == (status, text)
    peer.echo()


def test_every_way_to_cut_the_bytes_gives_the_same_messages(stepping: tuple[Edge, Answering]) -> None:
    """A message and its framing may lie in any number of DATA frames, and those in any number of reads."""
    messages = [b"", b"a", b"bcdefgh" * 3, b""]
    body = b"".join(map(framed, messages))
    peer = Peer(*stepping)
    for size in range(1, len(body) + 1):
        stream = peer.open("/test.Echo/Chat")
        for at in range(0, len(body), size):
            peer.h2.send_data(stream, body[at : at + size])
        peer.h2.end_stream(stream)
        peer.flush()
        assert peer.result(stream) == (0, "", body)
    stream = peer.open("/test.Echo/Chat")
    peer.h2.send_data(stream, body, end_stream=True)
    for byte in peer.h2.data_to_send():
        peer.send(bytes([byte]))
        peer.turn()
    assert peer.result(stream) == (0, "", body)
    peer.close()


def test_an_answer_before_the_end_of_the_question_stops_the_client(peer: Peer) -> None:
    """RFC 9113, 8.1: the answer, then RST_STREAM NO_ERROR, and what still comes is thrown away."""
    stream = peer.open()
    peer.h2.send_data(stream, b"\0\xff\xff\xff\xff")
    peer.until(lambda: peer.of(h2.events.StreamReset, stream))
    assert peer.of(h2.events.StreamReset, stream)[0].error_code == 0
    assert peer.of(h2.events.StreamEnded, stream)
    peer.send(frame(0, 0, stream, bytes(10_000)))
    peer.echo()


def test_the_rest_of_a_refused_request_is_no_flood(peer: Peer) -> None:
    """nghttp2 1.67 and 1.68 would end the connection after 1,000 such frames."""
    stream = peer.open()
    peer.h2.send_data(stream, b"\0\xff\xff\xff\xff")
    peer.until(lambda: peer.of(h2.events.StreamReset, stream))
    peer.send(frame(0, 0, stream, b"rest") * 20_000)
    peer.echo()


# ---- floods


def test_rapid_reset_is_ended() -> None:
    """CVE-2023-44487: calls begun and reset at once, which cost us and not the client."""
    with stepped(Limits(reset_burst=100, reset_rate=1)) as (to, answering):
        peer = Peer(to, answering)
        for _ in range(300):
            if peer.ended:
                break
            stream = peer.call(b"", "/test.Echo/Silent")
            peer.h2.reset_stream(stream, 8)
            peer.flush()
        assert peer.goaway() == (CALM, b"too many calls reset")
        peer.turn()
        assert 100 <= to.method_stats(SILENT)[0] <= 110
        assert closed_for(answering) == [edge.TOO_MUCH] or to.stats()["connections"]
        others_are_served((to, answering))
        peer.close()


@pytest.mark.parametrize("error", ["window over 2**31 - 1", "trailers without an end"])
def test_calls_that_a_client_makes_us_reset_count_as_well(error: str) -> None:
    """CVE-2025-8671: each error of a stream makes the edge reset it."""
    overflows = error.startswith("window")
    with stepped(Limits(reset_burst=50, reset_rate=1, noise_burst=100_000)) as (to, answering):
        peer = Peer(to, answering)
        for _ in range(100):
            if peer.ended:
                break
            stream = peer.open("/test.Echo/Silent")
            peer.flush()
            peer.send(frame(8, 0, stream, b"\x7f\xff\xff\xff") if overflows else frame(1, 4, stream))
            peer.turn()
        code, text = peer.goaway()
        calls = to.method_stats(SILENT)[0]
        if overflows and code == h2.errors.ErrorCodes.FLOW_CONTROL_ERROR:  # newer versions of nghttp2
            assert calls <= 1
        else:
            assert (code, text) == (CALM, b"too many calls reset")
            assert 50 <= calls <= 60
        peer.close()


def test_a_client_may_cancel_all_that_it_has(stepping: tuple[Edge, Answering]) -> None:
    """1000 watches ended at once are no attack; and reset calls do not count once they are answered."""
    peer = Peer(*stepping)
    streams = [peer.open("/test.Echo/Topic") for _ in range(1000)]
    peer.until(lambda: len(peer.answering.topic) == 1000)
    for stream in streams:
        peer.h2.reset_stream(stream, 8)
    peer.until(lambda: not peer.answering.topic)
    peer.echo()
    peer.close()


@pytest.mark.parametrize(
    ("flood", "text"),
    [
        (frame(4, 0, 0), b"too many frames that carry nothing"),  # SETTINGS
        (frame(6, 0, 0, bytes(8)), b"too_many_pings"),
        (frame(2, 0, 99, struct.pack(">IB", 0, 1)), b"too many frames that carry nothing"),  # PRIORITY
        (frame(0, 0, 3), b"too many frames that carry nothing"),
        (frame(0, 0, 1), b"too many frames that carry nothing"),
        (frame(1, 5, 1), b"too many frames that carry nothing"),
        (frame(0xEE, 0, 0, b"x"), b"too many frames that carry nothing"),
        (frame(1, 1, 1) + frame(9, 0, 1) * 17 + frame(9, 4, 1), b"too many CONTINUATION frames"),
    ],
    ids=[
        *("settings", "ping", "priority", "empty data", "empty data of a closed stream", "headers of a closed stream"),
        *("unknown type", "long headers of a closed stream"),
    ],
)
def test_frames_that_carry_nothing_are_counted(flood: bytes, text: bytes) -> None:
    with stepped(Limits(noise_burst=1000, noise_rate=1)) as (to, answering):
        peer = Peer(to, answering)
        peer.echo()  # stream 1 is closed, and stream 3 stays open
        peer.open("/test.Echo/Chat")
        peer.flush()
        for _ in range(100):
            peer.send(flood * 50)
        assert peer.goaway() == (CALM, text)
        assert to.stats()["floods"] == 1
        others_are_served((to, answering))
        peer.close()


@pytest.mark.parametrize("seed", range(10))
def test_frames_are_counted_exactly_however_the_reads_cut_them(seed: int) -> None:
    """Payloads that look like frames are not counted."""
    dice = random.Random(seed)
    began = time.monotonic()
    with stepped(Limits(noise_burst=60, noise_rate=1)) as (to, answering):
        peer = Peer(to, answering)
        sent = 0
        while not to.stats()["floods"]:
            data = frame(0xEE, 0, 0, frame(4, 0, 0) * dice.randrange(4))
            data += frame(8, 0, 0, struct.pack(">I", 1)) * dice.randrange(3)
            sent += 1
            while data:
                size = dice.randint(1, 30)
                peer.send(data[:size])
                peer.turn()
                data = data[size:]
            assert sent <= 51 + time.monotonic() - began, "the budget grows by one a second"
        assert sent >= 51, "the greeting's SETTINGS cost 10"
        peer.close()


def test_pings_to_keep_alive_are_answered_and_strikes_counted() -> None:
    """etcd's --grpc-keepalive-min-time; a ping after something that we sent is welcome (gRPC's window estimates)."""
    with stepped(Limits(ping_min_ms=3_600_000)) as (to, answering):
        peer = Peer(to, answering)

        def ping(said: bytes) -> None:
            acks = len(peer.of(h2.events.PingAckReceived))
            peer.h2.ping(said)
            peer.until(lambda: len(peer.of(h2.events.PingAckReceived)) > acks)

        for _ in range(20):
            peer.echo()
            ping(b"estimate")
        ping(b"tooearly")
        ping(b"tooearly")
        peer.echo()
        peer.h2.ping(b"welcome.")
        for _ in range(3):
            peer.h2.ping(b"tooearly")
        assert peer.goaway() == (CALM, b"too_many_pings")
        peer.close()


BDP_PING = bytes([2, 4, 16, 16, 9, 14, 7, 7])
"""grpc-go sizes its window with this one."""


@pytest.mark.parametrize("kind", ["ping", "priority", "empty data"])
def test_a_frame_without_content_in_each_call_is_no_flood(kind: str) -> None:
    """etcd's Go client sends a PING after each answer. With more than 500 calls a second it lost its connection."""
    with stepped(Limits(noise_burst=30, noise_rate=1)) as (to, answering):
        peer = Peer(to, answering)
        for _ in range(200):
            stream = peer.open()
            if kind == "ping":
                peer.h2.ping(BDP_PING)
            elif kind == "priority":
                peer.h2.prioritize(stream, weight=1)
            else:
                peer.h2.send_data(stream, b"")
            peer.message(stream, b"x")
            assert peer.result(stream)[0] == 0
        assert to.stats()["floods"] == 0
        peer.close()


def test_a_ping_that_sizes_the_window_is_answered_when_there_is_enough_data_to_count() -> None:
    with stepped(Limits(bdp_ping_ms=3_600_000)) as (to, answering):
        peer = Peer(to, answering)

        def answered_after(*sizes: int) -> list[bytes]:
            for size in (*sizes, 1):
                peer.result(peer.call(bytes(size)))
            return [event.ping_data for event in peer.of(h2.events.PingAckReceived)]

        peer.h2.ping(BDP_PING)
        peer.h2.ping(b"any else")
        assert answered_after(10_000) == [b"any else"]
        assert answered_after(10_000) == [b"any else", BDP_PING]
        assert len(answered_after(10_000, 10_000)) == 2
        peer.h2.ping(BDP_PING)
        assert len(answered_after()) == 3, "at once, after so much data"
        peer.h2.ping(BDP_PING)
        peer.h2.ping(BDP_PING)
        assert len(answered_after()) == 4, "only one waits"
        peer.close()


def test_a_ping_that_sizes_the_window_is_answered_without_data_too(stepping: tuple[Edge, Answering]) -> None:
    """The timer of a client that has left meanwhile is gone with its connection."""
    leaves, stays = Peer(*stepping), Peer(*stepping)
    for peer in (leaves, stays):
        peer.h2.ping(BDP_PING)
        peer.echo()
    leaves.close()
    stays.until(lambda: stays.of(h2.events.PingAckReceived))
    stays.close()


def test_a_header_block_without_end_is_ended(stepping: tuple[Edge, Answering]) -> None:
    """CVE-2024-28182: CONTINUATION frames for ever."""
    peer = Peer(*stepping)
    peer.send(frame(1, 0, 1, hpack.Encoder().encode([(":method", "POST")])))
    for _ in range(40):
        peer.send(frame(9, 0, 1, b"\0\x01a\x01b"))
    code, _ = peer.goaway()
    assert code == CALM
    others_are_served(stepping)
    peer.close()


def test_headers_that_unpack_to_a_flood_are_refused(stepping: tuple[Edge, Answering]) -> None:
    """The HPACK bomb: a large entry of the table, referred to by one byte again and again."""
    peer = Peer(*stepping)
    peer.until(lambda: peer.of(h2.events.SettingsAcknowledged))
    peer.flush()
    stream = peer.open()
    peer.h2.data_to_send()  # never sent: these headers are instead
    encoder = hpack.Encoder()
    head = [(":method", "POST"), (":scheme", "http"), (":path", "/test.Echo/Echo"), (":authority", "test")]
    bomb = encoder.encode([*head, ("bomb", "x" * 3900)]) + encoder.encode([("bomb", "x" * 3900)]) * 10_000
    before = stepping[0].stats()["memory"]
    peer.send(frame(1, 4, stream, bomb))
    if library_limits_headers():
        peer.until(lambda: peer.of(h2.events.StreamReset, stream))
        assert not peer.ended
    else:
        assert peer.result(stream)[:2] == (8, "received metadata is over 65536 bytes")
    assert stepping[0].stats()["memory"] - before < 100_000
    others_are_served(stepping)
    peer.close()


HEAD = {":method": "POST", ":scheme": "http", ":path": "/test.Echo/Echo", ":authority": "test"}
GRPC = {"content-type": "application/grpc"}


@pytest.mark.parametrize("authority", ["http://127.0.0.1:2379", "", "a b", "[::1]:2379"])
def test_an_authority_may_be_anything(stepping: tuple[Edge, Answering], authority: str) -> None:
    """etcd's clients up to 3.4 send the whole URL of an endpoint."""
    peer = Peer(*stepping)
    stream = peer.open()
    peer.h2.data_to_send()  # never sent: these headers are instead
    head = {**HEAD, ":authority": authority, "bad name": "is left out", "bad-value": "is left out\n", "te": "trailers"}
    peer.send(frame(1, 4, stream, hpack.Encoder().encode([*head.items(), *GRPC.items()])))
    peer.message(stream, b"hello")
    assert peer.result(stream)[0] == 0
    peer.close()


@pytest.mark.parametrize(
    "head",
    [
        *(
            [(name, value) for name, value in HEAD.items() if name != missing]
            for missing in (":method", ":scheme", ":path")
        ),
        *([*HEAD.items(), twice] for twice in HEAD.items()),
        [*GRPC.items(), *HEAD.items()],
        [*HEAD.items(), (":unknown", "x")],
        [*HEAD.items(), (":", "x")],
        [*HEAD.items(), (":status", "200")],
        [*HEAD.items(), (":protocol", "websocket")],
        [*{**HEAD, ":path": ""}.items()],
        [*{**HEAD, ":path": "/test.Echo/Echo HTTP/1.1\r\nsmuggled: yes"}.items()],
        [*{**HEAD, ":method": "PO ST"}.items()],
        [*{**HEAD, ":authority": "a\nb"}.items()],
        *([*HEAD.items(), (name, "x")] for name in ("connection", "keep-alive", "transfer-encoding", "upgrade", "te")),
        [*HEAD.items(), ("Upper", "case")],
    ],
)
def test_malformed_headers_end_the_stream(stepping: tuple[Edge, Answering], head: list[tuple[str, str]]) -> None:
    """RFC 9113, 8.2 and 8.3. The connection goes on, and the call is nowhere heard of."""
    peer = Peer(*stepping)
    peer.until(lambda: peer.of(h2.events.SettingsAcknowledged))
    told = len(stepping[1].events)
    stream = peer.h2.get_next_available_stream_id()
    peer.h2.send_headers(stream, [*head, *GRPC.items()])
    peer.until(lambda: peer.of(h2.events.StreamReset, stream))
    assert peer.of(h2.events.StreamReset, stream)[0].error_code == PROTOCOL_ERROR
    assert stepping[0].stats()["streams"] == 0
    assert len(stepping[1].events) == told
    assert peer.result(peer.call())[0] == 0
    peer.close()


def test_trailers_end_a_stream(stepping: tuple[Edge, Answering]) -> None:
    peer = Peer(*stepping)
    stream = peer.open()
    peer.flush()
    peer.send(frame(1, 4, stream, hpack.Encoder().encode([("more", "headers")])))
    peer.until(lambda: peer.of(h2.events.StreamReset, stream))
    assert peer.of(h2.events.StreamReset, stream)[0].error_code == PROTOCOL_ERROR
    others_are_served(stepping)
    peer.close()


def test_more_streams_than_allowed_are_refused() -> None:
    with stepped(Limits(streams_max=10)) as (to, answering):
        peer = Peer(to, answering)
        peer.until(lambda: peer.h2.remote_settings.max_concurrent_streams == 10)
        peer.turn()
        for _ in range(10):
            peer.open("/test.Echo/Silent")
        peer.until(lambda: to.stats()["streams"] == 10)
        with pytest.raises(h2.exceptions.TooManyStreamsError):
            peer.open()
        encoder = hpack.Encoder()
        block = encoder.encode([(":method", "POST"), (":scheme", "http"), (":path", "/x"), (":authority", "test")])
        peer.send(frame(1, 4, 21, block))
        assert peer.goaway()[0] == PROTOCOL_ERROR
        others_are_served((to, answering))
        peer.close()
