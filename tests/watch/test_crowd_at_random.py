"""Every watcher of a crowd gets each of its changes once, with all limits scaled down, and nothing is left behind."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from cluster.ipc.message_types import Changes
from cluster.ipc.transport import ClientFrame
from cluster.serving.budget import Budget
from cluster.serving.intake import Intake
from cluster.serving.outbox import Outbox
from cluster.watch import catch_up
from cluster.watch.catch_up import CatchUp
from cluster.watch.clients import WatchClients
from cluster.watch.delivery import Delivery
from cluster.watch.response_rates import ResponseRates
from cluster.watch.streams import Parcel, Task
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind
from storage.sizes.memory import SIZES
from tests.support.sizes import scale_budget
from tests.watch.crowd import GATEWAY, Crowd, Place

LIMITS = {
    "storage.mvcc.selected_history.DROPPED_BYTES": (1, 100),
    "cluster.serving.budget.SMALL_BYTES": (100, 1000),
    "cluster.serving.intake.SLICE_RECORDS": (1, 3, 256),
    "cluster.serving.outbox.BUFFERED_BYTES": (0, 16 << 10),
    "cluster.serving.outbox.FRAME_BYTES": (50, 1 << 20),
    "cluster.serving.outbox.RETRIES": (1, 32),
    "cluster.watch.catch_up.NEAR_REVISIONS": (1, 64),
    "cluster.watch.catch_up.SLICE_BYTES": (1, 3000, 256 << 10),
    "cluster.watch.catch_up.SLICE_BYTES_MAX": (4000, 16 << 20),
    "cluster.watch.catch_up.STEP_WATCHERS": (1, 64),
    "cluster.watch.clients.STEP_WORK": (1, 32),
    "cluster.watch.delivery.BUNDLE_BYTES": (300, 1 << 20),
    "cluster.watch.delivery.DIRECT_WORK": (0, 5, 1024),
    "cluster.watch.delivery.JOINED_BYTES": (50, 1 << 20),
    "cluster.watch.streams.BUFFERS_BYTES": (300, 16 << 20),
    "storage.sizes.memory.SIZES.event_ring": (0, 500, 1 << 20),
    "cluster.watch.watchd.BUNDLES_PER_TURN": (1, 200),
    "storage.mvcc.range_tombstones.KEYS_MAX": (1, 5000),
}
COUNTED = (
    (Parcel, "joined"),
    (Delivery, "move_to_head"),
    (Delivery, "leave_swept"),
    (Delivery, "_send_large"),
    (Delivery, "_send_directly"),
    (WatchClients, "defer"),
    (CatchUp, "adopt"),
    (CatchUp, "on_history"),
    (WatchClients, "_count_stall"),
)
THRESHOLDS = {  # a method, and whether its result and arguments show that the threshold was reached
    "no room": (Budget, "has_room", lambda result, *_: not result),
    "no room for a copy": (Budget, "has_room_for_copy", lambda result, *_: not result),
    "unread": (Budget, "keeps_up", lambda result, *_: not result),
    "refused": (Budget, "accepts_request", lambda result, *_: not result),
    "sliced input": (Intake, "add", lambda _, intake, connection, share, frames, handle: len(frames) > 1),
    "paused input": (Intake, "add", lambda _, intake, connection, *rest: intake.inputs[connection.identity].paused),
    "full frame": (Outbox, "count", lambda _, box, connection, size: not connection.records),
    "grown slice": (CatchUp, "_slice_bytes", lambda size, *_: catch_up.SLICE_BYTES < size < catch_up.SLICE_BYTES_MAX),
    "largest slice": (
        CatchUp,
        "_slice_bytes",
        lambda size, *_: catch_up.SLICE_BYTES < size == catch_up.SLICE_BYTES_MAX,
    ),
}
KEYS = [b"a", b"b", b"c", b"d"]


def join_frames(world: Crowd) -> None:
    """A connection's waiting frames become one."""
    frames: dict[bytes, bytes] = {}
    for item in [item for item in world.to_watch if isinstance(item, ClientFrame)]:
        world.to_watch.remove(item)
        frames[item.identity] = frames.get(item.identity, b"") + item.frame
    world.to_watch += [ClientFrame(*one) for one in frames.items()]


def act(world: Crowd, rng: random.Random, places: list[Place]) -> None:
    what, revision, place = rng.random(), world.keyspace.revision, rng.choice(places)
    if what < 0.25:
        world.put_all(rng.sample(KEYS, rng.randint(1, 3)), bytes(rng.choice([1, 60])))
    elif what < 0.29:
        world.delete(b"a", rng.choice([b"", b"z"]))
    elif what < 0.30 and revision > world.keyspace.compacted + 20:
        world.compact(revision - rng.randint(1, 15))
    elif what < 0.31 and revision > world.keyspace.compacted:
        world.compact(revision)
    elif what < 0.42:
        key, end = rng.choice([(b"a", b""), (b"b", b""), (b"a", b"c"), (b"a", b"z")])
        start = rng.choice([0, 0, rng.randint(max(1, world.keyspace.compacted - 1), revision + 3)])
        flags = {name: rng.random() < 0.2 for name in ("prev_kv", "fragment", "progress_notify")}
        filters = rng.choice([[], [], [], [0], [1]])
        world.create(place, key=key, range_end=end, start_revision=start, filters=filters, **flags)
    elif what < 0.44:
        world.request(place, cancel_request=pb.WatchCancelRequest(watch_id=rng.randint(1, 5)))
    elif what < 0.48 and place[0] != GATEWAY and rng.random() < 0.7:
        world.request_progress_of_all(place[0])
    elif what < 0.48:
        world.request(place, progress_request=pb.WatchProgressRequest())
    elif what < 0.54:
        world.tell(place, rng.choice([Kind.STREAM_PAUSE, Kind.STREAM_RESUME, Kind.STREAM_RESUME]))
    elif what < 0.60:
        world.room[place[0]] = rng.choice([0, 1, 3, 1000, 1000])
        world.queued[place[0]] = rng.choice([0, 0, 0, 2000, 13_000])
    elif what < 0.61:
        for lost in [item for item in world.to_watch if isinstance(item, Changes)][:1]:
            world.to_watch.remove(lost)
    elif what < 0.62 and len(places) > 3:
        if place[0] == GATEWAY and rng.random() < 0.7:
            world.dismiss(place)
        else:
            world.tell(place, Kind.STREAM_CLOSE)
        places.remove(place)
    elif what < 0.70:
        world.tick()
        while not world.keyspace.sweep_held and world.keyspace.sweep():
            pass
    else:
        join_frames(world)
        for _ in range(rng.choice([1, 1, 10])):
            world.turn()
        world.check_state()


def check_resumptions(world: Crowd, rng: random.Random, places: list[Place]) -> None:
    """After a compaction, every watch can resume: by its bookmark, and after the orderly end of its stream."""
    world.put_all([b"~"] * 2)
    world.compact(world.keyspace.revision - rng.randint(0, 1))
    for _ in range(2):
        world.tick()
        world.run()
    watches = [one for place in places for one in world.watches[place].values() if not one.is_canceled]
    assert all(max(one.resumes_at, one.bookmark) >= world.keyspace.compacted for one in watches)
    for place in places:
        world.dismiss(place)
    world.run()
    assert [world.closed[place] for place in places] == [errors.Stopped.code] * len(places)
    assert all(one.resumes_at >= world.keyspace.compacted for one in watches)


def run(seed: int, monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    rng = random.Random(seed)
    scale_budget(monkeypatch, rng.choice((6000, 60_000, 1 << 30)))
    for name, values in LIMITS.items():
        monkeypatch.setattr(name, rng.choice(values))
    monkeypatch.setattr(ResponseRates, "admit", lambda *_: rng.random() < 0.7)
    world = Crowd(rng.choice([20, 150, 1 << 20]), progress_ticks=1)
    places = [
        world.open(client, number, native=client > 3) for client in range(1, 6) for number in (1, 2)[: client % 3 + 1]
    ]
    for _ in range(400):
        act(world, rng, places)
    world.room.clear()
    world.queued.clear()
    for place in places:
        world.tell(place, Kind.STREAM_RESUME)
    for _ in range(3):
        world.tick()
        world.run()
    refusals = {world.closed[place] for place in places if place in world.closed}
    assert refusals <= {errors.TooManyRequests.code}
    assert not refusals or SIZES.unread < 1 << 30
    served = [place for place in places if place not in world.closed and place[0] not in world.gone]
    world.seen["served streams"], world.seen["streams"] = len(served), len(places)
    for watch in [one for place in served for one in world.watches[place].values()]:
        assert watch.is_canceled or (watch.next and not world.missing(watch)), (seed, watch)
    watchd = world.watchd
    assert not watchd._clients.behind_count
    check_resumptions(world, rng, [place for place in served if place[0] == GATEWAY])
    for place in list(world.opened):
        world.tell(place, Kind.STREAM_CLOSE)
    world.run()
    clients = watchd._clients
    assert not any([watchd.budget.total.held, watchd._delivery.synced.bundles, watchd._catch_up._passes])
    assert not any([clients.with_tasks, clients.current, clients.unsent_events])
    world.seen["dropped batches"] = int(watchd.metrics.dropped_batches.value)
    world.seen["disconnected"] = len(world.gone)
    return world.seen


@pytest.mark.parametrize("first", [0, *[pytest.param(n, marks=pytest.mark.soak) for n in (100, 200)]])
def test_every_watcher_gets_each_change_once(first: int, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = Counter[str]()

    def counting(name: str, method):
        return lambda *arguments: (seen.update([name]), method(*arguments))[1]

    def checking(name: str, method, is_reached):
        def call(*arguments):
            result = method(*arguments)
            seen[name] += is_reached(result, *arguments)
            return result

        return call

    for name, (owner, method, is_reached) in THRESHOLDS.items():
        monkeypatch.setattr(owner, method, checking(name, getattr(owner, method), is_reached))
    for owner, name in COUNTED:
        monkeypatch.setattr(owner, name, counting(name, getattr(owner, name)))
    seed_count = 100 if first else 20
    for seed in range(first, first + seed_count):
        seen += run(seed, monkeypatch)
    rare = ["shared records", "fragments", "compacted", "requested progress", "periodic progress", "dropped batches"]
    rare += ["covered streams", "streams left out", "disconnected", *THRESHOLDS]
    rare += ["mergeable records", "rescued", "bookmarks", "withdrawn bookmarks"]
    assert seen["served streams"] > seen["streams"] / 2
    assert [name for name in [*rare, *[name for _, name in COUNTED]] if seen[name] < 3] == []


def test_client_without_room_gets_events_while_its_bundles_keep_leaving(monkeypatch: pytest.MonkeyPatch) -> None:
    world = Crowd()
    world.put_all(KEYS * 20)
    place = world.open(1)
    watches = [world.create(place, key=key, start_revision=2) for key in KEYS]
    monkeypatch.setattr(Budget, "has_room", lambda *_: False)
    monkeypatch.setattr(catch_up, "SLICE_BYTES", 1)
    while not watches[-1].next:
        world.turn()
    (client,) = world.watchd._clients.all

    def add_task() -> None:
        """As the task of a leaving bundle leads to the next one."""
        if any(world.missing(watch) for watch in watches):
            world.watchd._clients.add_task(client, Task({}, lambda watcher: True, None, add_task))

    world.put_all(KEYS)
    add_task()
    world.run()
    assert not any(world.missing(watch) for watch in watches)
