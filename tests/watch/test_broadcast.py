"""Broadcasts: the publications of a group, and that a subscriber gets every change once whatever publications are lost.

The shipped client core (kvorum.core.watch) against the shipped watch process and feed. The queues between them drop
publications, stall, break and restart. No sockets, no clock.
"""

from __future__ import annotations

import itertools
import random

import pytest

import storage.mvcc.history
import storage.mvcc.range_tombstones
from cluster.ipc.message_types import Tick
from cluster.watch.broadcast import (
    GRACE_TICKS,
    HEAD,
    HEARTBEAT_TICKS,
    IDLE_TICKS,
    Group,
    Groups,
    ParsedChange,
    WatchSpec,
    event_field,
)
from kvorum import errors
from kvorum.core.watch import State, Watch
from kvorum.core.watch_channel import SILENCE_SECONDS
from tests.watch.broadcast_world import BroadcastWorld, Subscriber, expected, heal

NOTHING: frozenset[int] = frozenset()


def matching(all: Groups, key: bytes) -> list[Group]:
    return [group for interval in all._ranges.containing(key) for group in interval.values]


def in_range(one: WatchSpec, key: bytes) -> bool:
    if one.end is None:
        return key == one.key
    return key >= one.key and (not one.end or key < one.end)


def groups() -> Groups:
    numbers = itertools.count(1)
    return Groups(lambda: next(numbers).to_bytes(16, "big"))


def join(all: Groups, one: WatchSpec, head: int, now: int) -> Group:
    group = all.join(one, head, now, create=True)
    assert group is not None
    return group


def spec(key: bytes, end: bytes | None = None, filters: frozenset[int] = NOTHING, prev_kv: bool = False) -> WatchSpec:
    return WatchSpec(key, end, filters, prev_kv)


def seen(revision: int, key: bytes, kind: int = 0) -> ParsedChange:
    return ParsedChange(revision, kind, key, b"event of " + key, b"before")


def told(frames: list[bytes] | tuple[bytes, ...]) -> list[tuple[int, int, int, bytes]]:
    """(number of the topic, first, last, payload)"""
    return [
        (int.from_bytes(topic, "big"), first, last, frame[HEAD.size :])
        for frame in frames
        for topic, first, last in [HEAD.unpack_from(frame)]
    ]


# ---- groups


def test_watchers_of_the_same_keys_share_a_group_and_others_do_not() -> None:
    all = groups()
    one = join(all, spec(b"a"), 5, 0)
    assert join(all, spec(b"a"), 9, 3) is one
    others = [spec(b"a", b"b"), spec(b"a", None, frozenset({1})), spec(b"a", None, NOTHING, True), spec(b"b")]
    assert len({join(all, other, 5, 0).topic for other in others} | {one.topic}) == 5


def test_a_group_is_created_only_when_asked_and_up_to_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cluster.watch.broadcast.GROUPS_MAX", 2)
    all = groups()
    assert all.join(spec(b"a"), 5, 0, create=False) is None
    one = join(all, spec(b"a"), 5, 0)
    assert all.join(spec(b"a"), 5, 0, create=False) is one
    join(all, spec(b"b"), 5, 0)
    assert all.join(spec(b"c"), 5, 0, create=True) is None
    assert len(all) == 2


def test_a_publication_has_the_groups_events_once_and_the_revisions_it_covers() -> None:
    all = groups()
    for number, one in enumerate([spec(b"a"), spec(b"a", b"b"), spec(b"\0", b""), spec(b"aa", b"zz"), spec(b"x")]):
        group = join(all, one, 5, 0)
        assert told([all.subscribe(group.topic, 5, 0) or b""]) == [(number + 1, 6, 5, b"")]
    frames = list(all.publications([seen(6, b"a"), seen(6, b"ab"), seen(7, b"c")], 7, b"H", 0))
    a, ab, c = (event_field(seen(0, key), False) for key in (b"a", b"ab", b"c"))
    assert sorted(told(frames)) == [
        (1, 6, 7, b"H" + a),
        (2, 6, 7, b"H" + a + ab),
        (3, 6, 7, b"H" + a + ab + c),
        (4, 6, 7, b"H" + ab + c),
    ]
    frames = list(all.publications([seen(9, b"x")], 9, b"H", 0))
    x = event_field(seen(0, b"x"), False)
    assert sorted(told(frames)) == [(3, 8, 9, b"H" + x), (4, 8, 9, b"H" + x), (5, 6, 9, b"H" + x)]
    frames = list(all.publications([seen(12, b"a")], 12, b"", 0))
    assert [(number, first) for number, first, _, _ in sorted(told(frames))] == [(1, 7), (2, 7), (3, 10)]


def test_publications_respect_filters_and_prev_kv() -> None:
    all = groups()
    for one in (spec(b"a", None, frozenset({0})), spec(b"a", None, NOTHING, True)):
        all.subscribe(join(all, one, 5, 0).topic, 5, 0)
    change = seen(6, b"a")
    assert told(list(all.publications([change], 6, b"", 0))) == [(2, 6, 6, event_field(change, True))]
    assert b"before" in event_field(change, True)


def test_changes_without_a_subscriber_are_a_gap_for_the_next_one() -> None:
    """A publication that covered them without their events would hide them."""
    all = groups()
    group = join(all, spec(b"a"), 5, 0)
    assert list(all.publications([seen(6, b"a")], 6, b"", 0)) == []
    assert told([all.subscribe(group.topic, 6, 0) or b""]) == [(1, 7, 6, b"")]
    all.unsubscribe(group.topic, 1)
    assert list(all.publications([seen(7, b"a")], 7, b"", 1)) == []
    assert told([all.subscribe(group.topic, 9, 2) or b""]) == [(1, 8, 9, b"")]
    all.restart(8, 20)
    assert told(list(all.publications([seen(21, b"a")], 21, b"", 3)))[0][1:3] == (21, 21)


def test_a_subscription_to_an_unknown_topic_gets_nothing() -> None:
    assert groups().subscribe(bytes(16), 5, 0) is None


def test_silent_groups_get_empty_publications_and_unused_groups_are_removed() -> None:
    all = groups()
    group = join(all, spec(b"a", b"b"), 5, 0)
    all.subscribe(group.topic, 5, 0)
    list(all.publications([seen(6, b"a")], 6, b"", 1))
    assert all.tick(6, 1 + IDLE_TICKS) == []
    assert all.tick(9, 2 * IDLE_TICKS) == []  # it was looked at a moment ago
    assert told(all.tick(9, 1 + 2 * IDLE_TICKS)) == [(1, 7, 9, b"")]
    assert told(all.tick(9, 1 + 2 * IDLE_TICKS + HEARTBEAT_TICKS)) == [(1, 7, 9, b"")]
    all.unsubscribe(group.topic, 100)
    all.tick(9, 100 + GRACE_TICKS)
    assert len(all) == 1
    all.tick(9, 100 + GRACE_TICKS + IDLE_TICKS)
    assert (len(all), matching(all, b"a")) == (0, [])


def test_the_index_finds_the_same_groups_as_a_loop_over_all() -> None:
    dice, all = random.Random(1), groups()
    keys = [b"", b"\xff", b"\xff\xff", *(bytes(dice.choices(b"ab\xff", k=n)) for n in (1, 2, 3) for _ in range(8))]
    specs = {spec(key, end) for key in keys for end in (None, b"", key + b"\0", b"b", b"b\xff", b"ab")}
    for one in specs:
        join(all, one, 0, 0)
    gone = set(dice.sample(sorted(specs, key=repr), len(specs) // 2))
    for one in gone:
        all._forget(all._by_spec[one])
    for key in keys:
        expected = {one for one in specs - gone if in_range(one, key)}
        found = [group.spec for group in matching(all, key)]
        assert (set(found), len(found)) == (expected, len(expected))


# ---- a node and its subscribers


def play(dice: random.Random, steps: int) -> tuple[BroadcastWorld, list[Subscriber]]:
    world = BroadcastWorld(dice)
    subscribers = [Subscriber(world) for _ in range(3)]
    world.put(b"a0", b"first")
    ranges = [(b"a", b"b"), (b"a1", None), (b"\0", b"\0"), (b"a2", b"b")]
    for subscriber in subscribers:
        for _ in range(dice.randint(1, 4)):
            key, end = dice.choice(ranges)
            filters = dice.choice([[], [], ["noput"], ["nodelete"]])
            subscriber.watch(Watch(key, end, start_revision=dice.choice([1, 2, 5, 30]), filters=filters))
    for _ in range(steps):
        chance = dice.random()
        if chance < 0.5:
            key = b"%c%d" % (dice.choice(b"ab"), dice.randrange(4))
            world.put(key, dice.randbytes(dice.choice([3, 150])))
        elif chance < 0.6:
            world.delete(b"a", b"b")
        elif chance < 0.62:
            world.restart_watch()
        elif chance < 0.65:
            dice.choice(subscribers).lose()
        elif chance < 0.7:
            world.loss = dice.choice([0.0, 0.0, 0.3, 1.0])
        elif chance < 0.72:
            world.restart_apply()
        elif chance < 0.75:
            dice.choice(subscribers).break_broadcast()
        run(world, subscribers, dice)
    return world, subscribers


def run(world: BroadcastWorld, subscribers: list[Subscriber], dice: random.Random) -> None:
    if dice.random() < 0.5:
        world.to_watch.append(Tick())
    if dice.random() < 0.8:
        world.watchd.turn()
    if dice.random() < 0.8:
        world.apply_turn()
    for subscriber in subscribers:
        if dice.random() < 0.7:
            subscriber.turn(stream=dice.randint(0, 4), publications=dice.randint(0, 4))


@pytest.mark.soak(except_every=7)
@pytest.mark.parametrize("seed", range(60))
def test_a_subscriber_gets_every_change_once_and_in_order_whatever_publications_are_lost(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """docs/reference/guarantees.md, W1 to W5: across lost publications, silence, broken connections, restarts of the
    watch process, and new sessions with apply."""
    monkeypatch.setattr(storage.mvcc.range_tombstones, "KEYS_MAX", (5000, 0, 1)[seed % 3])
    monkeypatch.setattr(storage.mvcc.history, "STEP_ROWS", 50)
    dice = random.Random(seed)
    world, subscribers = play(dice, 300)
    heal(world, subscribers)
    world.put(b"a1", b"last")
    world.put(b"a2", b"last")
    heal(world, subscribers, 60)
    world.delete(b"a", b"b")
    heal(world, subscribers, 60)
    on_broadcast = on_stream = 0
    for subscriber in subscribers:
        assert not subscriber.ended
        for watch, events in subscriber.given.items():
            found = [(event.mod_revision, event.key) for event in events]
            assert found == expected(world, watch, subscriber.starts[watch])
            on_broadcast += watch.state is State.SUBSCRIBED
            on_stream += watch.state is State.LIVE and subscriber.on_stream.get(watch) == watch.stream
    # A watch whose topic was silent for long stays on its stream until the next one is opened, and so does a watch that
    # had a stream when the broadcast connection broke. The others use the broadcast.
    assert 2 * on_broadcast >= sum(len(subscriber.given) for subscriber in subscribers) - on_stream


def test_a_subscriber_returns_to_its_stream_when_publications_stop() -> None:
    dice = random.Random(1)
    world = BroadcastWorld(dice)
    world.put(b"a0", b"v")
    subscriber = Subscriber(world)
    subscriber.watch(Watch(b"a", b"b", start_revision=1))
    heal(world, [subscriber], 60)
    (watch,) = subscriber.given
    assert watch.state is State.SUBSCRIBED
    world.loss = 1.0
    world.put(b"a1", b"unheard")
    rounds = 0
    while len(subscriber.given[watch]) < 2:
        world.settle(1)
        subscriber.turn()
        rounds += 1
        assert rounds < 3 * SILENCE_SECONDS / 0.1
    assert [event.key for event in subscriber.given[watch]] == [b"a0", b"a1"]


def test_a_topic_is_offered_from_the_second_watcher_of_the_same_keys_on() -> None:
    world = BroadcastWorld(random.Random(1), share_from=2)
    subscribers = [Subscriber(world) for _ in range(3)]
    subscribers[0].watch(Watch(b"a", b"b"))
    heal(world, subscribers, 10)
    subscribers[1].watch(Watch(b"a", b"b", prev_kv=True))  # wants something else
    heal(world, subscribers, 10)
    subscribers[2].watch(Watch(b"a", b"b"))
    heal(world, subscribers, 10)
    world.put(b"a", b"v")
    heal(world, subscribers, 60)
    assert [[watch.state for watch in one.given] for one in subscribers] == [
        [State.LIVE],
        [State.LIVE],
        [State.SUBSCRIBED],
    ]
    assert all(len(events) == 1 for one in subscribers for events in one.given.values())


def test_a_subscriber_without_broadcasts_uses_its_stream_and_subscribes_again() -> None:
    """A watch that has a stream already keeps it: an unreachable broadcast port is not tried for ever."""
    dice = random.Random(1)
    world = BroadcastWorld(dice)
    world.put(b"a0", b"v")
    subscriber = Subscriber(world)
    subscriber.watch(Watch(b"a", b"b", start_revision=1))
    heal(world, [subscriber], 60)
    (watch,) = subscriber.given
    assert watch.state is State.SUBSCRIBED
    subscriber.break_broadcast()
    assert watch.state is State.OPENING
    world.put(b"a1", b"v")
    heal(world, [subscriber], 60)
    assert watch.state is State.SUBSCRIBED
    assert [event.key for event in subscriber.given[watch]] == [b"a0", b"a1"]
    subscriber.break_broadcast()
    while watch.state is not State.LIVE:
        subscriber.turn(publications=0)
        world.settle(1)
    opened = subscriber.core._next_stream
    subscriber.break_broadcast()
    heal(world, [subscriber], 60)
    assert (watch.state, subscriber.core._next_stream) == (State.LIVE, opened)


def test_a_watch_whose_gap_is_compacted_ends_with_the_reason() -> None:
    """The client must not miss events without notice."""
    dice = random.Random(1)
    world = BroadcastWorld(dice)
    world.put(b"a0", b"v")
    subscriber = Subscriber(world)
    subscriber.watch(Watch(b"a", b"b", start_revision=1))
    heal(world, [subscriber], 60)
    world.loss = 1.0
    for number in range(5):
        world.put(b"a0", b"%d" % number)
        world.settle(1)
    world.compact(world.keyspace.revision)
    heal(world, [subscriber], 300)
    (ended,) = subscriber.ended.values()
    assert isinstance(ended, errors.Compacted)
    assert ended.compact_revision == world.keyspace.compacted
    assert len(subscriber.given.popitem()[1]) == 1


def test_a_slow_reader_is_paused_at_a_bound_and_gets_everything_when_it_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvorum.core.watch.BACKLOG_BYTES_MAX", 500)
    dice = random.Random(1)
    world = BroadcastWorld(dice)
    subscriber = Subscriber(world)
    subscriber.watch(Watch(b"a", b"b", start_revision=1))
    heal(world, [subscriber], 60)
    (watch,) = subscriber.given
    for number in range(40):
        world.put(b"a0", b"%d" % number * 20)
        heal(world, [subscriber], 2)
    assert watch.state is State.PAUSED
    assert watch.delivered_bytes < 2000
    while watch.delivered_bytes > watch.read_bytes or watch.state is State.PAUSED:
        watch.read_bytes = watch.delivered_bytes
        subscriber.core.caught_up(watch, subscriber.now)
        heal(world, [subscriber], 60)
    assert len(subscriber.given[watch]) == 40
