"""A gateway's watcher that keeps up gets one response for each revision, as from etcd. Who else gets merged ones."""

from __future__ import annotations

import random

import pytest

from cluster.watch import response_rates
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.watch.crowd import GATEWAY, Crowd, Watch

KEYS = [b"a", b"b", b"c", b"d"]
LIMITS = {
    "cluster.serving.outbox.FRAME_BYTES": (50, 1 << 20),
    "cluster.watch.clients.STEP_WORK": (1, 32),
    "cluster.watch.delivery.DIRECT_WORK": (0, 5, 1024),
    "cluster.watch.delivery.JOINED_BYTES": (50, 1 << 20),
    "storage.mvcc.range_tombstones.KEYS_MAX": (1, 5000),
    "cluster.watch.watchd.BUNDLES_PER_TURN": (1, 200),
}


def revisions(watch: Watch) -> list[list[int]]:
    """The revisions of the events in each response."""
    return [[event.kv.mod_revision for event in events] for _, events in watch.received]


def write(world: Crowd, rng: random.Random) -> None:
    keys = rng.sample(KEYS, rng.randint(1, 3))
    value = bytes(rng.choice([1, 60]))
    what = rng.random()
    if what < 0.6:
        world.put_all(keys, value)
    elif what < 0.8:
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key in keys]
        world.commit((Method.TXN, pb.TxnRequest(success=puts).SerializeToString()))
    else:
        world.delete(keys[0], rng.choice([b"", b"z"]))


def responses_of_etcd(world: Crowd, watch: Watch, first: int) -> list[tuple[int, list[pb.Event]]]:
    """The model: for each revision from `first` on that has events for the watch, that revision and these events."""
    responses: dict[int, list[pb.Event]] = {}
    values: dict[bytes, pb.KeyValue] = {}
    for revision, encoded in world.events:
        event = pb.Event.FromString(encoded)
        previous = values.pop(event.kv.key, None)
        if event.type == pb.Event.PUT:
            values[event.kv.key] = event.kv
        if revision >= first and watch.wants(event):
            prev_kv = previous if watch.request.prev_kv else None
            responses.setdefault(revision, []).append(pb.Event(type=event.type, kv=event.kv, prev_kv=prev_kv))
    return list(responses.items())


@pytest.mark.parametrize("seed", [*range(8), *[pytest.param(n, marks=pytest.mark.soak) for n in range(8, 100)]])
def test_watchers_that_keep_up_get_the_responses_of_etcd(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(seed)
    for name, values in LIMITS.items():
        monkeypatch.setattr(name, rng.choice(values))
    world = Crowd(rng.choice([20, 150, 1 << 20]), progress_ticks=1)
    places = [world.open(client, number) for client in (1, 2, 3) for number in range(1, client + 1)]
    world.create(world.open(4, native=True), key=b"a", range_end=b"z")
    watches = []
    for _ in range(12):
        key, end = rng.choice([(b"a", b""), (b"a", b"c"), (b"a", b"z")])
        flags = {name: rng.random() < 0.3 for name in ("prev_kv", "fragment", "progress_notify")}
        start = rng.choice([0, world.keyspace.revision + rng.randint(1, 5)])
        filters = rng.choice([[], [], [0], [1]])
        watch = world.create(rng.choice(places), key=key, range_end=end, start_revision=start, filters=filters, **flags)
        world.run()
        watches.append((watch, watch.next))
        for _ in range(3):  # the watch process is late, and the gateway is full for less than a tick
            for _ in range(rng.randint(1, 3)):
                write(world, rng)
            world.room[GATEWAY] = rng.choice([0, 1, 1000])
            world.request(rng.choice(places), progress_request=pb.WatchProgressRequest())
            world.turn()
        world.room.clear()
        world.run()
        world.tick()
        world.run()
    for watch, first in watches:
        assert watch.received == responses_of_etcd(world, watch, first)
    assert not world.seen["mergeable records"]


@pytest.mark.parametrize("count", [3, 128, 129])
def test_native_watchers_history_and_long_backlogs_are_merged(count: int) -> None:
    world = Crowd()
    paused = world.open(1)
    slow, prompt, native = (world.create(one, key=b"a") for one in (paused, world.open(2), world.open(3, native=True)))
    world.run()
    world.tell(paused, Kind.STREAM_PAUSE)
    world.run()
    world.put_all([b"a"] * count)
    for _ in range(5):
        world.tick()
    world.tell(paused, Kind.STREAM_RESUME)
    late = world.create(world.open(4), key=b"a", start_revision=2)
    world.run()
    written = list(range(2, 2 + count))
    separate = [[revision] for revision in written]
    assert revisions(prompt) == separate
    assert revisions(slow) == (separate if count <= 128 else [written])
    assert revisions(native) == revisions(late) == [written]


def test_the_end_of_a_long_backlog_does_not_lower_the_header(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cluster.watch.delivery.BACKLOG_REVISIONS", 3)
    monkeypatch.setattr("cluster.watch.catch_up.SLICE_BYTES", 1)
    monkeypatch.setattr("cluster.watch.catch_up.SLICE_BYTES_MAX", 1)
    monkeypatch.setattr("cluster.watch.delivery.JOINED_BYTES", 0)
    world = Crowd()
    place = world.open(1)
    watch = world.create(place, key=b"a")
    world.run()
    world.tell(place, Kind.STREAM_PAUSE)
    world.run()
    for count in (26, 2):  # each becomes a slice
        world.put_all([b"a"] * count)
        world.run()
    for _ in range(5):
        world.tick()
    world.tell(place, Kind.STREAM_RESUME)
    world.run()
    world.put_all([b"a"] * 2)
    world.run()
    assert revisions(watch) == [list(range(2, 28)), [28, 29], [30], [31]]
    assert [header for header, _ in watch.received] == [29, 29, 30, 31]


def test_a_mass_deletion_in_the_history_does_not_lower_the_header(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.mvcc.range_tombstones.KEYS_MAX", 1)
    world = Crowd()
    world.put_all(KEYS)
    world.delete(b"a", b"z")
    world.put_all(KEYS)
    world.run()
    watch = world.create(world.open(1), key=b"a", range_end=b"z", start_revision=2)
    world.run()
    assert revisions(watch) == [[2, 3, 4, 5], [6] * 4, [7, 8, 9, 10]]
    assert {header for header, _ in watch.received} == {10}


def test_only_an_overloaded_range_is_merged_and_only_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(response_rates, "RESPONSES_PER_SECOND", 100)
    monkeypatch.setattr(response_rates, "BURST_RESPONSES", 19)
    monkeypatch.setattr(response_rates, "BURST_REVISIONS", 2)
    world = Crowd()
    crowd = [world.create(world.open(client), key=b"a") for client in range(1, 6)]
    single = world.create(world.open(6), key=b"a", range_end=b"z")
    world.run()

    def sizes_at(puts_per_second: int) -> list[int]:
        """Write 20 pairs of revisions. Returns the number of revisions in each response to one of the crowd."""
        crowd[0].received.clear()
        for _ in range(20):
            world.now += 2 / puts_per_second
            world.put_all([b"a"] * 2)
            world.run()
        return [len(response) for response in revisions(crowd[0])]

    assert sizes_at(20) == [1] * 40
    assert not world.seen["mergeable records"]
    assert sizes_at(80) == [1] * 6 + [2] * 17
    assert world.seen["mergeable records"] == 17
    world.now += 0.6  # the bucket holds at most two bursts of 29
    assert sizes_at(20) == [1] * 40
    assert revisions(single) == [[revision] for revision in range(2, 122)]


def test_a_client_with_many_watchers_does_not_get_a_single_one_merged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(response_rates, "RESPONSES_PER_SECOND", 100)
    monkeypatch.setattr(response_rates, "BURST_RESPONSES", 1)
    monkeypatch.setattr(response_rates, "BURST_REVISIONS", 0)
    world = Crowd()
    place = world.open(1)
    noisy = [world.create(place, key=b"a") for _ in range(10)]
    single = world.create(world.open(2), key=b"a")
    world.run()
    for seconds, count in ((0.1, 8), (0.1, 8), (0.1, 80)):  # the last is too much for the single watcher too
        world.now += seconds
        world.put_all([b"a"] * count)
        world.run()
    assert [len(response) for response in revisions(noisy[0])] == [8, 8, 80]
    assert [len(response) for response in revisions(single)] == [1] * 16 + [80]


def test_a_delay_of_the_watch_process_is_no_overload(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(response_rates, "RESPONSES_PER_SECOND", 100)
    monkeypatch.setattr(response_rates, "BURST_RESPONSES", 1)
    monkeypatch.setattr(response_rates, "BURST_REVISIONS", 0)
    world = Crowd()
    watch = world.create(world.open(1), key=b"a")
    world.run()
    for seconds, count in ((0.1, 1), (0.4, 40), (0.4, 40), (60, 60)):
        world.now += seconds
        world.put_all([b"a"] * count)
        world.run()
    assert [len(response) for response in revisions(watch)] == [1] * 81 + [60]
