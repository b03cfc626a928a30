"""W11: a compaction does not cancel a watcher whose client keeps up, although its events must first be fetched."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from cluster.apply.watch_feed import HOLD_TICKS
from cluster.watch.broadcast import GAP_TICKS
from cluster.watch.clients import PATIENCE_TICKS
from kvorum.core.watch import State, Watch
from storage.sizes.memory import SIZES
from tests.watch.broadcast_world import BroadcastWorld, Subscriber, expected, heal
from tests.watch.harness import World


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr("storage.mvcc.range_tombstones.KEYS_MAX", 3)
    monkeypatch.setattr("storage.mvcc.history.STEP_ROWS", 2)


def fill(world, prefix, count=6, size=1):
    for number in range(count):
        world.put(b"%s%d" % (prefix, number), bytes(size))


def compact_and_sweep(world):
    """The sweep goes as far as it may before the watch process has its next turn."""
    world.put(b"other", b"")
    world.compact(world.keyspace.revision)
    sweep(world)


def sweep(world):
    while not world.keyspace.sweep_held and world.keyspace.sweep():
        pass


def run(world, ticks):
    for _ in range(ticks):
        world.feed.tick(1)
        world.settle(1)
        sweep(world)


def test_current_watchers_get_every_event_across_compactions(monkeypatch):
    seen = Counter()
    for seed in range(24):
        dice = random.Random(seed)
        monkeypatch.setattr(SIZES, "event_ring", dice.choice([0, 1 << 20]))
        monkeypatch.setattr(SIZES, "change_window", dice.choice([300, 1 << 20]))
        monkeypatch.setattr("cluster.watch.broadcast.PUBLICATION_BYTES_MAX", dice.choice([100, 1 << 20]))
        world = BroadcastWorld(dice, share_from=2)
        subscribers = [Subscriber(world) for _ in range(2)]
        watches = [Watch(b"a", b"c", prev_kv=seed % 2 == 0) for _ in subscribers]
        for subscriber, watch in zip(subscribers, watches, strict=True):
            subscriber.watch(watch)
            heal(world, subscribers, 15)
        for _ in range(3):
            seen.update(watch.state for watch in watches)
            for prefix in dice.sample([b"a", b"b", b"c"], 2):
                fill(world, prefix, dice.choice([2, 6]), dice.choice([1, 200]))
                if dice.random() < 0.7:
                    world.delete(prefix, prefix + b"z")
            seen["range tombstone"] += bool(world.keyspace.tombstones.all)
            seen["session ended"] += not world.feed._open
            compact_and_sweep(world)
            for _ in range(GAP_TICKS + 25):
                heal(world, subscribers, 1)
                sweep(world)
            assert not world.keyspace.sweeping
        for subscriber, watch in zip(subscribers, watches, strict=True):
            assert not subscriber.ended, seed
            assert [(one.mod_revision, one.key) for one in subscriber.given[watch]] == expected(world, watch, 1), seed
    assert min(seen[state] for state in (State.LIVE, State.SUBSCRIBED, "range tombstone", "session ended")) > 10


@pytest.fixture
def watched():
    world = World()
    fill(world, b"a")
    world.watch(b"c", key=b"a", range_end=b"b")
    run(world, 2)
    return world


@pytest.mark.parametrize("ticks", [PATIENCE_TICKS // 2, 2 * PATIENCE_TICKS])
def test_client_that_stops_reading_delays_the_sweep_only_briefly(watched, ticks):
    watched.stall(b"c")
    watched.delete(b"a", b"b")
    compact_and_sweep(watched)
    run(watched, ticks + 10)
    patient = ticks < PATIENCE_TICKS
    assert watched.keyspace.sweeping == patient
    watched.stalled.clear()
    run(watched, 20)
    last = watched.responses(b"c")[-1]
    assert (len(last.events), last.canceled) == ((6, False) if patient else (0, True))
    assert not watched.keyspace.sweeping


def test_silent_watch_process_delays_the_sweep_only_briefly(watched):
    watched.delete(b"a", b"b")
    compact_and_sweep(watched)
    assert watched.keyspace.sweep_held
    for _ in range(HOLD_TICKS):
        watched.feed.tick(1)
    sweep(watched)
    assert not watched.keyspace.sweeping
    run(watched, 5)
    assert watched.responses(b"c")[-1].compact_revision == watched.keyspace.compacted


def test_new_watcher_cannot_start_in_events_that_are_kept_for_another(watched):
    watched.delete(b"a", b"b")
    first = watched.keyspace.revision
    compact_and_sweep(watched)
    watched.watch(b"late", key=b"a", range_end=b"b", start_revision=first)
    run(watched, 20)
    assert [one.compact_revision for one in watched.responses(b"late")] == [0, watched.keyspace.compacted]
    assert len(watched.responses(b"c")[-1].events) == 6
