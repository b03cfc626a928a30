"""Flow control with small thresholds, against a model: every call of a client that keeps HTTP/2's rules succeeds, a
write is passed on once and a read at most twice, and the edge's memory stays within its bounds."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest

from native.edge import Limits
from tests.native.flow_world import (
    CHAT,
    LIMITS,
    READ,
    WRITE,
    world,
)

from .edges import WAIT


@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(n, marks=pytest.mark.soak) for n in range(4, 100))])
def test_any_mix_of_calls_succeeds(seed: int) -> None:
    with world(seed=seed) as w:
        draw = w.random
        count = (1, 3, 12, 30)[seed % 4]
        for _ in range(count):
            client = w.client(draw.choice([1_000, 16_384]))
            for _ in range(240 // count):
                method = draw.choice([WRITE, WRITE, READ, CHAT])
                sizes = [draw.choice([8, 30, 130, 5_000, 40_000]) for _ in range(3 if method == CHAT else 1)]
                requests = [w.request(size, draw.choice([0, 10, 200, 30_000])) for size in sizes]
                client.call(method, requests, token=draw.random() < 0.3, packed=draw.random() < 0.2)
        for _ in range(30):
            w.step(draw.randrange(3))
            client = draw.choice(w.clients)
            client.cancel(draw.choice(list(client.calls)))
        w.finish()
        while w.edge.stats()["streams"]:
            w.step(3)
        assert w.edge.stats()["inbound"] == w.edge.stats()["outbound"] == w.edge.share(0) == 0


@pytest.mark.parametrize(("connections", "calls"), [(1, 150), (8, 20), (100, 1)])
@pytest.mark.parametrize("piece", [3_000, 16_384])
def test_large_writes_are_slowed_down(connections: int, calls: int, piece: int) -> None:
    """Together they are several times the limit. The backend answers nothing at first."""
    with world() as w:
        for _ in range(connections):
            client = w.client(piece)
            for _ in range(calls):
                client.call(WRITE, [w.request(40_000)])
        for _ in range(50):
            w.step(0)
        w.finish()
        assert w.peak["pending"] < LIMITS.passed_max + LIMITS.message_max
        for _ in range(20):
            w.step(0)
        assert {client.stream_window for client in w.clients} == {LIMITS.stream_window}


def test_compressed_writes_wait_compressed() -> None:
    with world() as w:
        client = w.client()
        for _ in range(100):
            client.call(WRITE, [w.request(40_000)], packed=True)
        w.finish()
        assert w.peak["pending"] < LIMITS.passed_max + LIMITS.message_max


def test_small_calls_and_streams_pass_large_writes_that_wait() -> None:
    with world() as w:
        client = w.client()
        for _ in range(40):
            client.call(WRITE, [w.request(40_000)])
        for _ in range(100):
            w.step(0)
        assert client.stream_window == LIMITS.stream_window_min
        unanswered, w.pending = w.pending, []
        w.finish([client.call(WRITE, [w.request(20)]), client.call(CHAT, [w.request(11) for _ in range(30)])])
        w.pending += unanswered
        w.finish()


@pytest.mark.soak
def test_waiting_for_the_edge_does_not_count_as_a_slow_request() -> None:
    with world(replace(LIMITS, assembly_ms=1_500)) as w:
        client = w.client()
        for _ in range(20):
            client.call(WRITE, [w.request(40_000)])
        for _ in range(100):
            w.step(0)
        time.sleep(1.6)
        w.finish()


@pytest.mark.parametrize("token", [False, True])
def test_large_responses_to_reads_are_bounded_while_the_client_pauses(token: bool) -> None:
    with world() as w:
        client = w.client()
        client.reads = False
        for _ in range(200):
            client.call(READ, [w.request(8, 30_000)], token=token)
        for _ in range(20):
            w.step(200)
        client.reads = True
        w.finish(answers=200)
        assert w.peak["outbound"] < LIMITS.outbound_max + 31_000


def test_writes_wait_while_the_responses_to_earlier_ones_are_unread() -> None:
    with world() as w:
        client = w.client()
        client.reads = False
        for _ in range(100):
            client.call(WRITE, [w.request(8, 30_000)])
            w.step(1)
        client.reads = True
        w.finish(answers=100)
        assert w.peak["outbound"] < LIMITS.outbound_max + 31_000


def test_only_a_client_that_reads_nothing_is_closed() -> None:
    """A quarter of stall_ms must exceed any time for which a busy machine interrupts a poll."""
    with world(replace(LIMITS, stall_ms=400)) as w:
        client = w.client()
        client.call(CHAT, [w.request(8, 200_000) for _ in range(20)])
        client.send()
        w.poll()
        for _ in range(4):
            time.sleep(0.42)
            client.receive(1 << 20)
            w.poll()
        assert w.edge.stats()["connections"] == 1
        assert w.edge.stats()["outbound"] > LIMITS.outbound_max
        end = time.monotonic() + WAIT
        while w.edge.stats()["connections"]:
            assert time.monotonic() < end
            w.edge.poll(0.01)
        assert w.edge.stats()["over_outbound_max"] == 1


def test_requests_that_never_end_keep_no_other_client_waiting() -> None:
    """They take more than half of inbound_max, and their connections are throttled before the other client's."""
    with world() as w:
        for _ in range(20):
            w.client().call(WRITE, [w.request(40_000)])
        for _ in range(2):
            w.step(0)
        for client in w.clients:
            client.piece = 1
        assert w.edge.stats()["inbound"] > LIMITS.inbound_max // 2
        for _ in range(3):
            w.step(0)
        for client in w.clients:
            client.piece = 0
        w.finish([w.client().call(WRITE, [w.request(40_000)])])


def test_a_request_within_the_stream_window_needs_no_round_trip() -> None:
    with world(Limits()) as w:
        client = w.client()
        for _ in range(10):
            w.step(0)
        for _ in range(6):
            assert min(client.window, client.stream_window) > 1_572_864
            w.finish([client.call(WRITE, [w.request(1_000_000)])])
