"""The tracker of callers and slow calls against a simple model."""

from __future__ import annotations

import gc
import random
import weakref
from collections import Counter

import pytest

from cluster.runtime import native_calls
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from native.call_meter import CallMeter
from native.call_tracker import HEAD_BYTES, SLOW_MAX, SOURCES_MAX, CallTracker, Client, SlowCall

SLOW_SECONDS = 0.3
NATIVE, GATEWAY = Client(b"native", "10.0.0.1", "ada"), Client(b"gateway", "", "")


class Tracked:
    def __init__(self) -> None:
        self.addresses = {client.identity: client.address for client in (NATIVE, GATEWAY)}
        users = {client.identity: client.key_user for client in (NATIVE, GATEWAY)}
        self.tracker = CallTracker(SLOW_SECONDS, (Method.PUT, Method.RANGE), users.__getitem__)
        self.rows = native_calls.open_rows(None)
        self.meter = CallMeter(self.rows, native_calls.BOUNDS_SECONDS, self.addresses.get, self.tracker)


@pytest.mark.parametrize("seed", range(3))
def test_counts_and_slow_calls_match_a_model(seed: int) -> None:
    rng, tracked, now = random.Random(seed), Tracked(), 0.0
    counts: Counter[tuple[Client, int, int]] = Counter()
    pending: list[tuple[Client, wire.Record, float]] = []
    slow: list[SlowCall] = []
    seen_slow = 0
    for number in range(4000):
        now += rng.random() / 50
        if rng.random() < 0.52 or not pending:
            client, connection, slot = rng.choice((NATIVE, GATEWAY)), rng.randrange(50), rng.randrange(3)
            method = rng.choice((Method.PUT, Method.RANGE, Method.DEFRAGMENT))
            kind = rng.choice((Kind.CALL, Kind.CALL, Kind.STREAM_OPEN))
            call = wire.Record(method, kind, slot, connection << 32 | number, rng.randbytes(rng.randrange(200)))
            tracked.meter.received(client.identity, wire.encode(0, Kind.TOKEN, 0, 1, b"t") + wire.encode(*call), now)
            counts[client, connection if client is GATEWAY else 0, slot] += 1
            pending.append((client, call, now))
        else:
            client, call, began = pending.pop(rng.randrange(len(pending)))
            code, body = rng.choice((0, Code.UNAVAILABLE)), rng.randbytes(rng.randrange(200))
            tracked.meter.sent(client.identity, wire.encode(call.method, Kind.REPLY, code, call.id, body), now)
            if now - began > SLOW_SECONDS and call.kind == Kind.CALL and call.method != Method.DEFRAGMENT:
                details = len(call.payload), len(body), call.payload[:HEAD_BYTES], body[:HEAD_BYTES] if code else b""
                slow.append(SlowCall(client, call.status, call.id, call.method, now - began, code, *details))
        if rng.random() < 0.01:
            assert tracked.tracker.take_slow() == (slow[:SLOW_MAX], len(slow[SLOW_MAX:]))
            assert tracked.tracker.take_counts() == ([(*source, count) for source, count in counts.items()], 0)
            seen_slow += len(slow)
            counts, slow = Counter(), []
    assert seen_slow > 100


def test_sources_beyond_the_limit_count_only_in_the_total() -> None:
    tracked = Tracked()
    calls = [wire.encode(Method.PUT, Kind.CALL, 0, connection << 32, b"") for connection in range(SOURCES_MAX + 5)]
    tracked.meter.received(GATEWAY.identity, b"".join([*calls, calls[0]]), 0.0)
    counts, uncounted = tracked.tracker.take_counts()
    assert (len(counts), counts[0], uncounted) == (SOURCES_MAX, (GATEWAY, 0, 0, 2), 5)
    assert not any(tracked.rows), "a gateway has its own metrics"


def test_a_meter_in_a_reference_cycle_can_be_collected() -> None:
    tracked = Tracked()
    cycle: list[object] = [tracked]
    cycle.append(cycle)
    gone = weakref.ref(tracked)
    del tracked, cycle
    gc.collect()
    assert gone() is None


def test_a_response_in_parts_has_its_whole_size() -> None:
    tracked = Tracked()
    tracked.meter.received(GATEWAY.identity, wire.encode(Method.RANGE, Kind.CALL, 0, 7, b""), 0.0)
    for status, payload in ((1, b""), (1, (5 << 20).to_bytes(4, "little") + b"first"), (0, b"second")):
        tracked.meter.sent(GATEWAY.identity, wire.encode(Method.RANGE, Kind.PART, status, 7, payload), 1.0)
    assert [(call.code, call.response_bytes) for call in tracked.tracker.take_slow()[0]] == [(0, 5 << 20)]


@pytest.mark.parametrize("answered", [False, True])
def test_a_client_that_has_disconnected_is_reported_and_then_forgotten(answered: bool) -> None:
    tracked = Tracked()
    tracked.meter.received(NATIVE.identity, wire.encode(Method.PUT, Kind.CALL, 0, 7, b""), 0.0)
    del tracked.addresses[NATIVE.identity]
    if answered:
        tracked.meter.undeliverable(NATIVE.identity, 0.001)
    tracked.meter.tick(1.0)
    assert tracked.tracker.take_counts() == ([(NATIVE, 0, 0, 1)], 0)
    slow = [(call.client, call.code) for call in tracked.tracker.take_slow()[0]]
    assert slow == ([] if answered else [(NATIVE, Code.CANCELLED)])
    tracked.tracker.take_counts()
    assert not tracked.tracker._clients
