"""What clients may have the edge hold for them: windows, bounds, and who is given up when memory is short.

Each test speaks HTTP/2 frame by frame, to an edge that the test polls itself.
"""

from __future__ import annotations

import fcntl
import termios
import time
from array import array

import h2.events
import pytest

from native import edge
from native.edge import Edge, Limits

from .edges import Answering, Peer, closed_for, framed, others_are_served, poll_until, stepped


def work_until_read(peer: Peer) -> None:
    """The edge reads a throttled connection only after a while."""
    poll_until(peer.edge, peer.answering, lambda: not any(fcntl.ioctl(peer.socket, termios.TIOCOUTQ, bytes(4))))


def test_a_stream_may_send_what_its_window_holds_until_python_grants(stepping: tuple[Edge, Answering]) -> None:
    """Messages that Python has not dealt with take window, so they can't pile up."""
    to, answering = stepping
    peer = Peer(to, answering)
    held = peer.open("/test.Echo/Held")
    message = framed(bytes(1000))
    sent = 0

    def fill() -> int:
        nonlocal sent
        while peer.h2.local_flow_control_window(held) >= len(message):
            peer.h2.send_data(held, message)
            sent += 1
            peer.flush()
            peer.turn()
        peer.echo()
        return sent

    first = fill()
    assert first == Limits.stream_window // len(message)
    assert fill() == first
    call = next(event[0] for event, _, _ in answering.events if event[5] == edge.BEGUN)
    assert to.deliver(edge.record(edge.GRANT, call)) == 1
    peer.turn()
    assert fill() >= 2 * first - 1
    peer.close()


def test_a_message_over_the_window_passes_a_stream_that_is_granted(peer: Peer) -> None:
    held = peer.open("/test.Echo/Held")
    left = framed(bytes(1_000_000))
    while left:
        room = min(peer.h2.local_flow_control_window(held), 16384)
        peer.h2.send_data(held, left[:room])
        left = left[room:]
        peer.flush()
        peer.turn()
    peer.until(lambda: any(event[5] == edge.MESSAGE and len(p) == 1_000_000 for event, p, _ in peer.answering.events))


def test_unfinished_messages_are_bounded_and_others_are_served() -> None:
    """Clients that ignore flow control reach the limits, and the call that wants more memory ends."""
    limits = Limits(message_max=100_000, inbound_connection_max=300_000, inbound_max=500_000)
    with stepped(limits) as (to, answering):
        peers = [Peer(to, answering) for _ in range(3)]
        for peer in peers:
            for _ in range(8):
                peer.begin_message(100_000, 49_152)
                work_until_read(peer)
        for peer in peers:
            peer.turn()
        assert to.stats()["inbound"] <= 500_000
        assert to.stats()["memory"] < 2_000_000
        refused = [dict(e.headers) for peer in peers for e in peer.of(h2.events.ResponseReceived)]
        assert refused
        assert {h["grpc-message"] for h in refused} == {"etcdserver: too many requests"}
        others_are_served((to, answering))
        for peer in peers:
            peer.close()
        while to.stats()["connections"]:
            answering(to.poll(0.01))
        assert to.stats()["inbound"] == 0


def test_strangers_with_unfinished_messages_keep_nobody_out() -> None:
    """Whoever holds most of them makes room for a client that holds less."""
    limits = Limits(message_max=20_000, inbound_connection_max=100_000, inbound_max=200_000)
    with stepped(limits) as (to, answering):
        strangers = [Peer(to, answering) for _ in range(2)]
        for stranger in strangers:
            for size in (16_000, 1_600, 160):
                for _ in range(10):
                    stranger.begin_message(size, size + 4)
                    work_until_read(stranger)
        assert to.stats()["inbound"] > 199_000
        client = Peer(to, answering)
        assert client.result(client.call(bytes(16_000)))[0] == 0
        assert to.stats()["over_inbound_max"]
        for stranger in strangers:
            stranger.turn()
        assert sorted(stranger.ended for stranger in strangers) == [False, True]
        for peer in (client, *strangers):
            peer.close()


def test_a_batch_of_calls_is_bounded() -> None:
    """However many messages one read completes: what has no room in `calls` is told as events."""
    with stepped(Limits(batch_bytes=5_000, batch_records=100)) as (to, answering):
        peer = Peer(to, answering)
        small = [peer.call(b"x" * 300) for _ in range(60)]
        peer.flush()
        sizes, told = [], 0
        while answering.edge.stats()["messages_in"] < 60 or sizes[-1:] != [0]:
            batch = to.poll(0)
            sizes.append(len(batch.calls))
            told += sum(event[5] == edge.CALL for event in batch.events)
            answering(batch)
        assert max(sizes) <= 5_000 + 16 + 300
        assert sum(sizes) // 316 + told == 60
        assert told
        assert all(peer.result(stream)[0] == 0 for stream in small)
        peer.close()


def test_a_message_that_never_ends_has_a_deadline() -> None:
    with stepped(Limits(assembly_ms=20)) as (to, answering):
        peer = Peer(to, answering)
        stream, chat = peer.open(), peer.open("/test.Echo/Chat")
        peer.h2.send_data(stream, framed(b"abc")[:-1])
        peer.h2.send_data(chat, b"\0")
        assert peer.result(stream)[:2] == (8, "the message was not whole within 20 ms")
        assert peer.result(chat)[:2] == (8, "the message was not whole within 20 ms")
        idle = peer.open("/test.Echo/Chat")
        peer.message(idle, b"x", end=False)
        peer.until(lambda: peer.of(h2.events.DataReceived, idle))
        for _ in range(5):
            answering(to.poll(0.02))
        peer.h2.end_stream(idle)
        assert peer.result(idle) == (0, "", framed(b"x"))
        peer.close()


@pytest.mark.integration
def test_each_message_of_a_stream_has_a_deadline_of_its_own() -> None:
    """A frame completes one message and begins the next, so the stream always has an incomplete one."""
    with stepped(Limits(assembly_ms=500)) as (to, answering):
        peer = Peer(to, answering)
        chat, message = peer.open("/test.Echo/Chat"), framed(b"abc")
        peer.h2.send_data(chat, message[:6])
        peer.flush()
        peer.turn()
        peer.h2.send_data(chat, message[6:] + message[:6])
        peer.flush()
        time.sleep(0.55)
        peer.turn()
        peer.h2.send_data(chat, message[6:], end_stream=True)
        assert peer.result(chat) == (0, "", 2 * message)
        peer.close()


def test_who_does_not_read_is_given_up_at_last() -> None:
    """Windows wide open, and nothing read: past memory_max the connection goes, and its memory with it."""
    limits = Limits(outbound_high=50_000, outbound_connection_high=100_000, memory_max=1_000_000)
    with stepped(limits) as (to, answering):
        peer = Peer(to, answering, window=2**31 - 1)
        topic = [peer.open("/test.Echo/Topic") for _ in range(3)]
        assert topic
        peer.until(lambda: len(answering.topic) == 3)
        peer.h2.increment_flow_control_window(2**30)
        peer.flush()
        answering(to.poll())
        for _ in range(200):  # a Python that does not listen to BLOCKED
            for call in answering.topic:
                to.deliver(edge.record(edge.SEND, call, bytes(20_000)))
            answering(to.poll())
        kinds = [event[5] for event, _, _ in answering.events]
        assert edge.BLOCKED in kinds
        assert closed_for(answering) == [edge.TOO_MUCH]
        assert to.stats()["outbound"] == 0
        others_are_served((to, answering))
        peer.close()


def test_a_shared_payload_is_charged_once_to_a_connection() -> None:
    """1000 watches on one connection, all of them waiting for the same large event: no reason to give it up."""
    with stepped(Limits(memory_max=2_000_000)) as (to, answering):
        peer = Peer(to, answering)
        for _ in range(100):
            peer.open("/test.Echo/Topic")
        peer.until(lambda: len(answering.topic) == 100)
        for _ in range(8):
            assert to.fan_out(bytes(100_000), array("Q", answering.topic), b"", array("I", [0] * 100)) == 100
        answering(to.poll())
        assert to.stats()["outbound"] > 70_000_000
        assert closed_for(answering) == []
        for _ in range(12):
            to.fan_out(bytes(100_000), array("Q", answering.topic), b"", array("I", [0] * 100))
        answering(to.poll())
        assert closed_for(answering) == [edge.TOO_MUCH]
        assert to.stats()["outbound"] == 0
        peer.close()


def test_short_memory_is_taken_back_from_who_holds_most() -> None:
    with stepped(Limits(memory_max=5_000_000)) as (to, answering):
        hog, modest = Peer(to, answering), Peer(to, answering)
        hog.open("/test.Echo/Topic")
        hog.until(lambda: answering.topic)
        call = answering.topic[0]
        for _ in range(100):
            modest.call(b"fail 5 no")
            modest.flush()
            modest.turn()
            to.deliver(edge.record(edge.SEND, call, bytes(100_000)))
            modest.echo()
        assert closed_for(answering) == [edge.TOO_MUCH]
        assert to.stats()["memory"] < 1_000_000
        hog.close()
        modest.close()


@pytest.mark.integration
def test_calls_that_only_wait_are_counted_too() -> None:
    """Calls without a message, each with a token of 8 kB: bounded per connection; and by the thousand: in all."""
    with stepped(Limits(message_max=500_000, inbound_connection_max=500_000)) as (to, answering):
        peer = Peer(to, answering)
        streams = [peer.open(token="x" * 8000 + str(i)) for i in range(100)]
        peer.until(lambda: len(peer.of(h2.events.StreamEnded)) > 30)
        assert 400_000 < to.stats()["inbound"] <= 500_000
        assert to.stats()["memory"] < 1_500_000
        refused = [e.stream_id for e in peer.of(h2.events.StreamEnded)]
        assert peer.result(refused[0])[:2] == (8, "received metadata is over 65536 bytes")
        peer.h2.reset_stream(streams[0])
        peer.until(lambda: to.stats()["inbound"] <= 492_000)
        peer.close()
    with stepped(Limits(memory_max=1_200_000)) as (to, answering):
        modest, greedy = Peer(to, answering), Peer(to, answering)
        modest.echo()
        for _ in range(3000):  # the size of a stream depends on the version of nghttp2
            greedy.open("/test.Echo/Silent")
            greedy.flush()
        modest.until(lambda: closed_for(answering))
        assert closed_for(answering) == [edge.TOO_MUCH]
        modest.echo()
        assert to.stats()["memory"] < 1_000_000
        modest.close()
        greedy.close()


def test_one_answer_may_be_of_any_size() -> None:
    """A range of a large keyspace is one message; nobody is given up for asking once."""
    limits = Limits(outbound_max=10_000)
    with stepped(limits) as (to, answering):
        peer = Peer(to, answering, window=2**24)
        stream = peer.call(b"1 100000", "/test.Echo/Pour")
        peer.h2.increment_flow_control_window(2**24)
        assert len(peer.result(stream)[2]) == 100_005
        peer.close()


def test_blocked_calls_are_told_when_they_may_go_on(stepping: tuple[Edge, Answering]) -> None:
    peer = Peer(*stepping)
    stream = peer.call(b"100 100000", "/test.Echo/Pour")  # 10 MB against a window of 64 KiB that nobody renews
    peer.until(lambda: peer.answering.blocked)
    assert stepping[0].stats()["outbound"] < 3_000_000
    peer.h2.increment_flow_control_window(2**30)
    peer.h2.increment_flow_control_window(2**30, stream)
    assert len(peer.result(stream)[2]) == 100 * 100_005
    assert not peer.answering.blocked
    peer.close()


def test_calls_that_nobody_reads_do_not_stop_the_others_of_their_connection() -> None:
    """Together they hold more than a connection's calls should; one that is read goes on all the same."""
    with stepped(Limits(outbound_high=50_000, outbound_connection_high=100_000)) as (to, answering):
        peer = Peer(to, answering)
        for _ in range(5):
            peer.call(b"100 10000", "/test.Echo/Pour")
        peer.until(lambda: len(answering.blocked) == 5)
        assert to.stats()["outbound"] > 100_000
        peer.h2.increment_flow_control_window(2**30)
        read = peer.call(b"100 10000", "/test.Echo/Pour")
        peer.h2.increment_flow_control_window(2**30, read)
        assert len(peer.result(read)[2]) == 100 * 10_005
        assert len(answering.blocked) == 5
        peer.close()


def test_memory_returns_to_where_it_was(stepping: tuple[Edge, Answering]) -> None:
    """Everything that any of it took: nothing is left of calls and connections that are gone."""
    to, answering = stepping

    def rounds() -> int:
        for _ in range(3):
            peers = [Peer(to, answering) for _ in range(20)]
            for peer in peers:
                peer.call(b"x" * 5000, token="secret")
                peer.message(peer.open("/test.Echo/Chat"), b"half"[:2], end=False)
                peer.call(b"5 30000", "/test.Echo/Pour")
                peer.call(path="/nowhere")
                peer.flush()
                peer.turn()
            for peer in peers:
                peer.close()
            while to.stats()["connections"]:
                answering(to.poll(0.01))
        return to.stats()["memory"]

    assert rounds() == rounds()
