"""The budget of responses, scaled down: who waits, who is served meanwhile, and who is closed."""

from __future__ import annotations

import socket
import struct
from contextlib import closing
from dataclasses import replace

import pytest

from native import edge
from native.edge import Limits, record
from tests.native.flow_world import LIMITS, READ, SETTINGS, WINDOW_UPDATE, WRITE, Client, World, world

from .edges import Peer, frame, stepped

BUDGET, LARGE = 512_000, 30_000
ROOM = replace(LIMITS, outbound_max=BUDGET)


def stalled(w: World, sizes: list[int], method: int = READ) -> Client:
    """A client that gives no window for its responses."""
    client = w.client()
    client.output += frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 0))
    for size in sizes:
        client.call(method, [w.request(8, size)])
    for _ in range(3):
        w.step(len(sizes))
    return client


def resume(client: Client) -> None:
    client.output += frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 30))


@pytest.mark.parametrize(("connections", "calls"), [(1, 60), (6, 10), (60, 1)])
def test_unread_responses_stay_within_the_budget_and_lighter_clients_are_served(connections: int, calls: int) -> None:
    with world(ROOM) as w:
        clients = [stalled(w, [LARGE] * calls) for _ in range(connections)]
        assert w.edge.stats()["repeated"] > 30
        repeated, light = w.edge.stats()["repeated"], w.client()
        w.finish([light.call(READ, [w.request(8, LARGE // 2)]), light.call(WRITE, [w.request(8, 200)])])
        assert w.edge.stats()["repeated"] == repeated
        for client in clients:
            resume(client)
        w.finish(answers=60)
        assert w.peak["outbound"] <= (BUDGET * 3 // 4 if connections == 1 else BUDGET + LARGE)


def test_a_short_read_passes_the_long_ones_that_wait_on_its_connection() -> None:
    with world(ROOM) as w:
        client = stalled(w, [LARGE] * 40)
        repeated = w.edge.stats()["repeated"]
        short = client.call(READ, [w.request(8, BUDGET // 512)])
        short_stream = max(client.calls)
        client.output += frame(WINDOW_UPDATE, 0, short_stream, struct.pack(">I", 1 << 20))
        w.finish([short])
        assert w.edge.stats()["repeated"] == repeated


def test_responses_beyond_the_budget_get_through_one_at_a_time() -> None:
    with world(ROOM) as w:
        clients = [stalled(w, [BUDGET + 1] * 2) for _ in range(2)]
        assert w.edge.share(0) == 0, "the unbounded response leaves the room to others"
        for client in clients:
            resume(client)
        w.finish()
        assert BUDGET < w.peak["outbound"] < 2 * BUDGET


def test_addresses_take_turns_at_the_unbounded_response() -> None:
    with world(ROOM) as w:
        hogs = [stalled(w, [BUDGET]) for _ in range(5)]
        w.clients.append(Client(w.edge, 1000, socket.AF_INET))
        call = w.clients[-1].call(READ, [w.request(8, BUDGET)])
        while w.edge.stats()["repeated"] < 5:
            w.step(1)
        for hog in hogs[:2]:  # the one that has it, and the first that waits
            resume(hog)
        w.finish([call])


def test_the_memory_of_the_caller_counts() -> None:
    with world(ROOM) as w:
        w.edge.share(BUDGET)
        client = stalled(w, [LARGE] * 3)
        assert w.edge.stats()["outbound"] < 2 * LARGE
        resume(client)
        w.finish()


def test_a_client_that_reads_nothing_is_closed_only_when_another_needs_its_room() -> None:
    with world(replace(ROOM, stall_ms=0)) as w:
        hog = stalled(w, [BUDGET, BUDGET, *[LARGE] * 30])
        w.clients.remove(hog)
        w.edge.poll(0.11)
        assert w.edge.stats()["connections"] == 1
        call = w.client().call(READ, [w.request(8, BUDGET)])
        while not call.status:
            w.step(1)
        assert call.received == call.expected
        assert (w.edge.stats()["connections"], w.edge.stats()["over_outbound_max"]) == (1, 1)
        hog.socket.close()


def test_responses_that_cannot_wait_close_their_client_if_it_reads_none() -> None:
    with world(replace(ROOM, stall_ms=0)) as w:
        client = w.client()
        client.reads = False
        for _ in range(60):
            client.call(WRITE, [w.request(8, LARGE)])
        w.step(0)
        w.edge.deliver(b"".join(record(edge.REPLY, id, bytes(LARGE)) for id, _ in w.pending))
        w.poll()
        assert (w.edge.stats()["over_outbound_max"], w.edge.share(0)) == (1, 0)


def test_unread_streams_share_half_of_the_budget_and_one_that_is_read_never_blocks() -> None:
    with (
        stepped(Limits(outbound_max=BUDGET, stall_ms=0)) as (to, answering),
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
        assert to.share(0) <= BUDGET // 2 + 51 * 1100
        assert sum(event[5] == edge.BLOCKED for event, _, _ in answering.events) == 50
        assert to.stats()["connections"] == 2


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.soak) for n in range(1, 60))])
def test_any_mix_of_sizes_pauses_and_cancellations_is_served(seed: int) -> None:
    with world(replace(LIMITS, outbound_max=51_200), seed) as w:
        draw = w.random
        clients = [w.client() for _ in range(5)]
        for _ in range(150):
            client = draw.choice(clients)
            size = draw.choice([0, 100, 150, 2_000, 9_000, 20_000, 60_000])
            client.call(draw.choice([READ, READ, READ, WRITE]), [w.request(8, size)], token=draw.random() < 0.3)
            client.output += frame(SETTINGS, 0, 0, struct.pack(">HI", 4, draw.choice([0, 1 << 30])))
            if draw.random() < 0.15:
                client.cancel(draw.choice(list(client.calls)))
            w.edge.share(draw.choice([0, 0, 30_000]))
            w.step(draw.randrange(3))
        for client in clients:
            resume(client)
        w.finish()
        while w.edge.stats()["streams"]:
            w.step(3)
        assert w.edge.stats()["repeated"]
        assert w.edge.share(0) == 0
