"""A watcher that reads catches up, although every turn writes much more than a plain slice holds. Turns are counted."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest

from cluster.watch import catch_up
from cluster.watch.ring import Ring
from kvorum.wire import Kind
from storage.mvcc.history import ROW_BYTES
from storage.sizes.memory import SIZES
from tests.support.sizes import scale_budget
from tests.watch.crowd import GATEWAY, Crowd, Place, Watch

WRITES = 10  # in each turn; a plain slice holds two
BEHIND = 12  # turns
TURNS_MAX = 60
PREFIX = {"key": b"k", "range_end": b"l"}


@pytest.fixture(autouse=True)
def small_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catch_up, "SLICE_BYTES", 2 * ROW_BYTES)
    monkeypatch.setattr(catch_up, "NEAR_REVISIONS", 4)
    monkeypatch.setattr("storage.mvcc.selected_history.DROPPED_BYTES", 50)


class Import(Crowd):
    """It has been written to for BEHIND turns. Its ring holds everything, or about three turns. With `deletes`, the
    keys are deleted at this interval of turns."""

    def __init__(
        self, from_ring: bool = False, value_bytes: int = 1, response_bytes_max: int = 1 << 20, deletes: int = 0
    ) -> None:
        super().__init__(response_bytes_max)
        self.watchd._delivery.ring = Ring(1 << 30 if from_ring else 3 * WRITES * 2 * (value_bytes + 25))
        self.value, self.deletes, self.turns = bytes(value_bytes), deletes, 0
        self.create(self.open(99), key=b"idle", prev_kv=True)
        self.run()
        for _ in range(BEHIND):
            self.write()

    def write(self) -> None:
        self.turns += 1
        self.put_all([b"k%d/%d" % (self.turns % (self.deletes or 2), at) for at in range(WRITES)], self.value)
        if self.deletes and self.turns % self.deletes == 0:
            self.delete(b"k", b"l")
        self.tick() if self.turns % 10 == 0 else self.turn()

    def catches_up(self, watches: list[Watch], each_turn: Callable[[], object] = lambda: None, lag: int = 0) -> bool:
        """Whether each of them comes within `lag` turns of the writes. The first turns don't count, because one that
        begins near the newest revision can still fall behind."""
        for turn in range(TURNS_MAX):
            each_turn()
            self.write()
            if turn >= TURNS_MAX // 2:
                until = self.keyspace.revision - lag * WRITES
                watches = [one for one in watches if not one.next or self.missing(one, until)]
            if not watches:
                return True
        return False

    def resume_another(self) -> None:
        """A client that keeps the lanes of all distances busy. Its keys are never written."""
        place = self.open(50, self.turns)
        for start in (1, self.keyspace.revision // 2, self.keyspace.revision * 7 // 8):
            self.create(place, key=b"noise", start_revision=start)


@pytest.mark.parametrize("from_ring", [False, True])
@pytest.mark.parametrize(("value_bytes", "prev_kv"), [(1, False), (5000, False), (5000, True)])
def test_watchers_at_several_distances(from_ring: bool, value_bytes: int, prev_kv: bool) -> None:
    world = Import(from_ring, value_bytes)
    watches = [world.create(world.open(at), start_revision=at, prev_kv=prev_kv, **PREFIX) for at in (2, 60, 95, 115)]
    assert world.catches_up(watches)
    assert bool(world.asked_history) != from_ring


@pytest.mark.parametrize("from_ring", [False, True])
@pytest.mark.parametrize("speed", [0, catch_up.SPEED])
def test_plain_slices_are_too_slow(from_ring: bool, speed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catch_up, "SPEED", speed)
    world = Import(from_ring)
    world.step_seconds = 1  # a busy process: one step in a turn
    assert world.catches_up([world.create(world.open(1), start_revision=2, **PREFIX)], lag=4) == bool(speed)


@pytest.mark.parametrize("from_ring", [False, True])
@pytest.mark.parametrize("value_bytes", [1, 5000])
def test_quiet_key(from_ring: bool, value_bytes: int) -> None:
    world = Import(from_ring, value_bytes)
    watch = world.create(world.open(1), key=b"quiet", start_revision=2)
    assert world.catches_up([watch], lambda: world.put(b"quiet", b"v"))


@pytest.mark.parametrize("noisy", [False, True])
@pytest.mark.parametrize("hindrance", ["none", "pauses", "pauses beside a stream", "full queue", "full bundle"])
def test_watchers_that_leave_their_passes(hindrance: str, noisy: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Five clients at different distances. Each reads only in some turns."""
    monkeypatch.setattr(catch_up, "SELECTED_SPECS", 0)
    monkeypatch.setattr("cluster.serving.outbox.FRAME_BYTES", 200)
    if hindrance == "full bundle":
        monkeypatch.setattr("cluster.watch.delivery.BUNDLE_BYTES", 1)
    world = Import(response_bytes_max=200)
    world.step_seconds /= 8
    places = [world.open(at + 1, native=hindrance == "full queue") for at in range(5)]
    watches = [world.create(place, start_revision=2 + 20 * at, **PREFIX) for at, place in enumerate(places)]
    if hindrance == "pauses beside a stream":
        for at in range(5):
            world.open(at + 1, 2)
        watches += [world.create(places[0], start_revision=start, **PREFIX) for start in (2, 2, 30)]

    def each_turn() -> None:
        if noisy and world.turns % 2:
            world.resume_another()
        for at, place in enumerate(places):
            reads = (world.turns + at) % 4 < (2 if hindrance == "full queue" else 1)
            if hindrance == "full queue":
                world.room[place[0]] = 100 * reads
            elif hindrance != "none":
                world.tell(place, Kind.STREAM_RESUME if reads else Kind.STREAM_PAUSE)

    assert world.catches_up(watches, each_turn, lag=0 if hindrance == "none" else BEHIND - 4)


@pytest.mark.parametrize(("noisy", "prev_kv"), [(False, False), (False, True), (True, False)])
def test_repeated_mass_deletions(noisy: bool, prev_kv: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """A part of a large revision is as small as a plain slice."""
    monkeypatch.setattr("storage.mvcc.range_tombstones.KEYS_MAX", 20)
    monkeypatch.setattr("storage.mvcc.history.STEP_ROWS", 2)
    monkeypatch.setattr(catch_up, "SELECTED_SPECS", 0)
    world = Import(deletes=10)
    world.step_seconds /= 8
    watch = world.create(world.open(1), start_revision=2, prev_kv=prev_kv, **PREFIX)
    assert world.catches_up([watch], world.resume_another if noisy else lambda: None, lag=2)
    assert world.watchd._session._revision_id > 1


@pytest.mark.parametrize("reads_once", [False, True])
def test_stalled_watchers_keep_slices_only_within_their_share(
    reads_once: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    scale_budget(monkeypatch, 600_000)
    monkeypatch.setattr(catch_up, "SLICE_BYTES", 20_000)
    world = Import(value_bytes=5000)
    place, _ = world.open(1), world.open(1, 2)
    watches = [world.create(place, start_revision=2, **PREFIX) for _ in range(20)]
    while not watches[-1].next:
        world.turn()
    kinds = [Kind.STREAM_PAUSE]
    if reads_once:
        kinds += [Kind.STREAM_RESUME, Kind.STREAM_PAUSE]
    for kind in kinds:
        world.tell(place, kind)
        world.run() if kind == Kind.STREAM_PAUSE else world.turn()
    held = world.watchd.budget.total.held
    assert 0 < held < SIZES.unread // 4 if reads_once else not held
    world.tell(place, Kind.STREAM_RESUME)
    world.run()
    assert not any(world.missing(watch) for watch in watches)
    assert not world.watchd.budget.total.held


def take_one_response(world: Import, places: list[Place]) -> None:
    """Take turns until one of the watchers has advanced."""
    watches = [world.watches[place][1] for place in places]
    before = [watch.next for watch in watches]
    while [watch.next for watch in watches] == before:
        world.turn()


def hold_after_pause(world: Import, places: list[Place]) -> int:
    """Pause the streams. Returns the bytes of events that the process then still holds."""
    tell_all(world, places, Kind.STREAM_PAUSE)
    for _ in range(5):
        world.tick()
        world.run()
    return world.watchd.budget.total.building


def far_behind(world: Import, count: int, stall: Callable[[list[Place]], object]) -> list[Place]:
    """Clients of the gateway whose watchers have left a pass, because of `stall`."""
    places = [world.open(100 + at) for at in range(count)]
    watches = [world.create(place, start_revision=2, **PREFIX) for place in places]
    while not all(watch.next > 2 for watch in watches):
        world.turn()
    stall(places)
    for _ in range(4 * BEHIND):
        world.write()
    return places


def tell_all(world: Import, places: list[Place], kind: Kind) -> None:
    for place in places:
        world.tell(place, kind)


@pytest.mark.parametrize("from_ring", [False, True])
def test_a_full_gateway_gives_no_client_a_copy_of_a_slice(from_ring: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cluster.serving.outbox.FRAME_BYTES", 200)
    world = Import(from_ring, value_bytes=5000, response_bytes_max=20_000)
    places = far_behind(world, 20, lambda _: world.room.update({GATEWAY: 0}))
    world.room[GATEWAY] = 30
    take_one_response(world, places)
    for _ in range(5):
        world.tick()
        world.run()
    assert not any(stream.unsent for stream in world.watchd._clients.streams)
    assert not hold_after_pause(world, places)
    tell_all(world, places, Kind.STREAM_RESUME)
    del world.room[GATEWAY]
    world.tick()
    world.run()
    assert not any(world.missing(world.watches[place][1]) for place in places)


@pytest.mark.integration
def test_readers_that_share_a_slice_and_stall_stay_within_the_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each one's part of the shared slice is so small that it always has room."""
    monkeypatch.setattr(SIZES, "building", 30 << 20)
    world = Import(value_bytes=5000, response_bytes_max=20_000)
    places = far_behind(world, 100, lambda places: tell_all(world, places, Kind.STREAM_PAUSE))
    tell_all(world, places, Kind.STREAM_RESUME)
    take_one_response(world, places)
    assert 0 < hold_after_pause(world, places) < SIZES.building // 2
    tell_all(world, places, Kind.STREAM_RESUME)
    world.run()
    assert not any(world.missing(world.watches[place][1]) for place in places)


@pytest.mark.parametrize("reads_every", [2, 6])
def test_a_slow_reader_catches_up_beside_stalled_ones(reads_every: int) -> None:
    world = Import(response_bytes_max=200)
    world.step_seconds /= 8
    far_behind(world, 200, lambda places: tell_all(world, places, Kind.STREAM_PAUSE))
    place, _ = world.open(1), world.open(1, 2)
    watch = world.create(place, start_revision=world.keyspace.revision - BEHIND * WRITES, **PREFIX)

    def each_turn() -> None:
        world.tell(place, Kind.STREAM_PAUSE if world.turns % reads_every else Kind.STREAM_RESUME)

    assert world.catches_up([watch], each_turn, lag=2 * BEHIND)


@pytest.mark.parametrize("from_ring", [False, True])
@pytest.mark.parametrize("buffers_bytes", [200, 1 << 30])
def test_a_reader_that_never_pauses_catches_up_behind_a_gateway_that_is_often_full(
    from_ring: bool, buffers_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cluster.serving.outbox.FRAME_BYTES", 200)
    monkeypatch.setattr("cluster.serving.outbox.BUFFERED_BYTES", 0)
    monkeypatch.setattr("cluster.watch.clients.WAIT_TICKS", 0)
    monkeypatch.setattr("cluster.watch.streams.BUFFERS_BYTES", buffers_bytes)
    world = Import(from_ring, response_bytes_max=200)
    world.step_seconds /= 8
    watch = world.create(world.open(1), start_revision=2, **PREFIX)

    def each_turn() -> None:
        world.room[GATEWAY] = 100 if world.turns % 4 < 2 else 0

    assert world.catches_up([watch], each_turn, lag=BEHIND - 4)


@pytest.mark.integration(except_every=3)
@pytest.mark.parametrize("room", [3, 10, 30])
def test_watchers_that_catch_up_share_an_overloaded_gateway(room: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cluster.serving.outbox.FRAME_BYTES", 200)
    monkeypatch.setattr("cluster.serving.outbox.BUFFERED_BYTES", 0)
    world = Import(response_bytes_max=200)
    world.step_seconds /= 32
    world.watchd.scheduler.clock = lambda: world.work_clock() + 5 * world.step_seconds * world.seen["frames"]
    places = far_behind(world, 20, lambda _: world.room.update({GATEWAY: 0}))
    rng = Random(1)
    for _ in range(300):
        world.room[GATEWAY] = rng.randrange(room)
        world.write()
    positions = [world.watches[place][1].next for place in places]
    assert min(positions) > max(positions) / 4
