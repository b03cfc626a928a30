"""Flow control with small thresholds, against a model: every call of a client that keeps HTTP/2's rules succeeds, is
passed on once, and the edge's memory stays within its bounds."""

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
        w.check_empty()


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


def test_a_connection_takes_half_of_the_room_for_large_requests_and_another_does_not_wait() -> None:
    with world() as w:
        hog = w.client()
        for _ in range(40):
            hog.call(WRITE, [w.request(5_000)])
        w.settle()
        assert len(w.pending) * 5_000 == LIMITS.passed_max // 2
        unanswered, w.pending = w.pending, []
        w.finish([w.client().call(WRITE, [w.request(40_000)])])
        w.pending += unanswered
        w.finish()


def test_connections_take_turns_when_large_requests_have_no_room() -> None:
    with world() as w:
        hogs = [w.client() for _ in range(6)]
        for hog in hogs:
            for _ in range(10):
                hog.call(WRITE, [w.request(5_000)])
        w.settle()
        assert len(w.pending) * 5_000 == LIMITS.passed_max
        late, before = w.client(), len(w.passed)
        late.call(WRITE, [w.request(40_000)])
        w.settle()
        assert len(w.passed) == before
        while not late.id:
            assert len(w.passed) <= before + len(hogs)
            w.step(1)
        w.finish()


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
@pytest.mark.parametrize("method", [READ, WRITE])
def test_the_reports_let_the_backend_bound_the_responses_while_the_client_pauses(method: int, token: bool) -> None:
    with world() as w:
        w.unread_max = 90_000
        client = w.client()
        client.reads = False
        for _ in range(100):
            client.call(method, [w.request(8, 30_000)], token=token)
        for _ in range(5):
            w.step(100)
        assert w.pending
        client.reads = True
        w.finish(answers=100)
        assert w.peak["outbound"] < w.unread_max + LIMITS.outbound_high + 31_000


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
