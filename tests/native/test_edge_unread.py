"""What clients have not read, with small limits: unary responses are reported, and streams are blocked."""

from __future__ import annotations

import struct
from contextlib import closing

import h2.events
import pytest

from native import edge
from native.edge import Limits, record
from tests.native.flow_world import CHAT, LIMITS, READ, WINDOW_UPDATE, WRITE, Client, World, world

from .edges import Peer, frame, framed, stepped

BUDGET, LARGE, OPEN = 256_000, 30_000, 1 << 30


def stalled(w: World, sizes: list[int]) -> Client:
    """A client that gives no window for its responses."""
    client = w.client()
    client.set_window(0)
    for size in sizes:
        client.call(READ, [w.request(8, size)])
    w.settle()
    w.answer(len(sizes))
    return client


@pytest.mark.parametrize(("connections", "calls"), [(1, 60), (6, 10), (60, 1)])
def test_unread_responses_are_reported_and_kept_and_other_clients_are_served(connections: int, calls: int) -> None:
    with world() as w:
        clients = [stalled(w, [LARGE] * calls) for _ in range(connections)]
        other = w.client()
        w.finish([other.call(READ, [w.request(8, 10 * LARGE)]), other.call(WRITE, [w.request(8, 200)])])
        w.check_unread()
        assert all(w.unread[client.id] > calls * LARGE - LIMITS.outbound_high for client in clients)
        for client in clients:
            client.set_window(OPEN)
        w.finish()
        w.check_empty()


def test_a_short_read_passes_the_unread_ones_of_its_connection() -> None:
    with world() as w:
        client = stalled(w, [LARGE] * 40)
        short = client.call(READ, [w.request(8, 1_000)])
        client.output += frame(WINDOW_UPDATE, 0, max(client.calls), struct.pack(">I", 1 << 20))
        w.finish([short])


def test_responses_are_withheld_only_while_their_connection_could_carry_more() -> None:
    with world() as w:
        client = stalled(w, [LARGE] * 60)
        w.settle()
        assert w.withheld[client.id]
        client.set_window(OPEN)
        client.send()
        for _ in range(3):
            w.poll()
        assert w.unread[client.id]
        assert not w.withheld[client.id]


def test_a_cancellation_is_reported_although_nothing_is_written() -> None:
    with world() as w:
        client = stalled(w, [LARGE])
        w.check_unread()
        assert w.unread[client.id]
        client.cancel(1)
        w.settle()
        assert w.unread[client.id] == 0


def test_streams_are_not_reported() -> None:
    with world() as w:
        client = stalled(w, [])
        client.call(CHAT, [w.request(8, LARGE) for _ in range(5)], ends=False)
        w.settle()
        assert w.edge.stats()["outbound"] > 5 * LARGE
        assert (len(w.blocked), w.unread) == (1, {})


def test_a_dropped_connection_is_closed_at_once_and_frees_all_that_it_holds() -> None:
    """It has unread responses, an unread stream, and large requests that are passed on, wait, or are unfinished."""
    with world() as w:
        hog = stalled(w, [LARGE] * 30)
        hog.call(CHAT, [w.request(8, LARGE)], ends=False)
        for _ in range(20):
            hog.call(WRITE, [w.request(20_000)])
        w.settle()
        assert hog.sending
        with hog.socket.dup() as theirs:
            w.remove(hog, dropped=True)
            assert theirs.recv(1) == b""
        stats = w.edge.stats()
        assert [stats[name] for name in ("connections", "streams", "inbound", "outbound", "dropped")] == [0, 0, 0, 0, 1]
        assert stats["memory"] < 15 * LARGE
        assert w.edge.deliver(record(edge.DROP, hog.id)) == 0
        w.check_empty()


def test_unread_streams_share_outbound_max_and_one_that_is_read_never_blocks() -> None:
    with (
        stepped(Limits(outbound_max=BUDGET)) as (to, answering),
        closing(Peer(to, answering, window=0)) as deaf,
        closing(Peer(to, answering, window=1 << 24)) as reader,
    ):
        for _ in range(50):
            deaf.open("/test.Echo/Topic")
        deaf.until(lambda: len(answering.topic) == 50)
        reader.open("/test.Echo/Topic")
        reader.h2.increment_flow_control_window(1 << 24)
        reader.until(lambda: len(answering.topic) == 51)
        for _ in range(20):
            to.deliver(b"".join(record(edge.SEND, id, bytes(1000)) for id in {*answering.topic} - answering.blocked))
            reader.turn()
        assert answering.blocked == set(answering.topic[:50])
        assert BUDGET * 0.8 < to.stats()["outbound"] <= BUDGET + 50 * 1005
        assert sum(event[5] == edge.BLOCKED for event, _, _ in answering.events) == 50
        assert to.stats()["connections"] == 2


@pytest.mark.parametrize("metadata", [{}, {"token": "secret"}])
def test_a_stream_of_calls_gets_no_window_while_its_responses_are_unread(metadata: dict[str, str]) -> None:
    """Nothing else slows its client down, because the backend responds to every call."""
    with stepped(LIMITS) as (to, answering), closing(Peer(to, answering, window=0)) as peer:
        stream, message, sent = peer.open("/test.Echo/Ask", **metadata), framed(bytes(995)), 0

        def send(most: int) -> None:
            nonlocal sent
            while sent < most and peer.h2.local_flow_control_window(stream) >= len(message):
                peer.h2.send_data(stream, message)
                sent += 1
                peer.flush()
                peer.turn()

        send(400)
        assert sent * len(message) <= LIMITS.stream_window + LIMITS.outbound_high
        peer.h2.increment_flow_control_window(OPEN)
        peer.h2.increment_flow_control_window(OPEN, stream)
        peer.until(lambda: sum(len(one.data) for one in peer.of(h2.events.DataReceived)) == sent * len(message))
        send(400)
        peer.h2.end_stream(stream)
        assert peer.result(stream) == (0, "", 400 * message)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(n, marks=pytest.mark.soak) for n in range(2, 60))])
def test_the_reports_follow_any_mix_of_sizes_pauses_cancellations_and_closed_connections(seed: int) -> None:
    with world(seed=seed) as w:
        draw = w.random
        for _ in range(5):
            w.client()
        for number in range(1, 240):
            client = draw.choice(w.clients)
            for _ in range(draw.choice([1, 1, 4])):
                size, method = draw.choice([0, 100, 2_000, 9_000, 60_000]), draw.choice([READ, READ, WRITE, CHAT])
                client.call(method, [w.request(draw.choice([8, 5_000, 30_000]), size)], token=draw.random() < 0.3)
            client.set_window(draw.choice([0, 0, 0, 5_000, 12_000, 12_000, OPEN]))
            if draw.random() < 0.3:
                client.cancel(draw.choice(list(client.calls)[-8:]))
            w.step(draw.randrange(5))
            if number % 3 == 0:
                w.check_unread()
                w.counts["requests wait"] += w.edge.stats()["inbound"] > 0
            if number % 25 == 0:
                client = max(w.clients, key=lambda one: (w.unread.get(one.id, 0), one.id))
                w.counts["closed with unread"] += w.unread.get(client.id, 0) > 0
                w.remove(client, dropped=number % 2 == 0)
                w.client()
        for client in w.clients:
            client.set_window(OPEN)
        w.finish()
        w.check_empty()
        assert w.edge.stats()["dropped"] == 4
        assert set(+w.counts) == {"rises", "falls", "zeros", "requests wait", "closed with unread"}
