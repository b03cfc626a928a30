"""One client of the watch process cannot hurt the others. Work and turns are counted, and there is no clock."""

from __future__ import annotations

import pytest

from cluster.ipc.message_types import History, HistoryRequest
from cluster.serving import budget, intake, outbox
from cluster.watch import catch_up, clients, response_rates
from cluster.watch.range_index import RangeIndex
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.mvcc.history import ROW_BYTES
from storage.sizes.memory import SIZES
from tests.support.sizes import scale_budget
from tests.watch.crowd import GATEWAY, TURN_STEPS, Crowd, Watch
from tests.watch.guarded import DENIED, Guarded

MANY = 1500
TURN_WORK_MAX = TURN_STEPS * (intake.SLICE_RECORDS + 1)
POLITE = 9999


@pytest.fixture
def crowd() -> Crowd:
    return Crowd()


@pytest.fixture
def polite(crowd: Crowd) -> Watch:
    """It has the same address and the same gateway as the noisy clients."""
    watch = crowd.create(crowd.open(POLITE), key=b"polite")
    crowd.run()
    return watch


def keys(count: int) -> list[bytes]:
    return [b"key %05d" % number for number in range(count)]


def run_beside(crowd: Crowd, polite: Watch) -> None:
    """Finish the noise. Meanwhile every turn is short, and sends the polite watcher its new event."""
    turns = 0
    while crowd.watchd.busy or crowd.to_watch:
        turns += 1
        has_event = turns % 3 == 0
        if has_event:
            crowd.put(b"polite", b"v")
        assert crowd.turn() <= TURN_WORK_MAX
        assert not has_event or polite.next == crowd.keyspace.revision + 1
    assert turns > 6


@pytest.mark.parametrize("streams", [1, MANY])
def test_creating_serving_and_closing_many_watchers_delays_no_one(crowd: Crowd, polite: Watch, streams: int) -> None:
    places = [crowd.open(1, number + 1) for number in range(streams)]
    watches = [crowd.create(places[number % streams], key=b"hot") for number in range(MANY)]
    run_beside(crowd, polite)
    crowd.put(b"hot", b"v")
    hot = crowd.keyspace.revision
    run_beside(crowd, polite)
    assert {watch.next for watch in watches} == {hot + 1}
    for place in places:
        crowd.tell(place, Kind.STREAM_CLOSE)
    run_beside(crowd, polite)
    assert crowd.watchd._clients.watcher_count == 1


def test_progress_notifications_are_sliced(crowd: Crowd) -> None:
    place = crowd.open(1)
    for _ in range(MANY):
        crowd.create(place, key=b"quiet", progress_notify=True)
    crowd.run()
    for _ in range(10):
        crowd.tick()
    assert 0 < crowd.seen["periodic progress"] < TURN_WORK_MAX
    assert max(crowd.run()) <= TURN_WORK_MAX
    assert crowd.seen["periodic progress"] == MANY


def test_burst_shares_frames_and_continues_without_a_tick(crowd: Crowd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbox, "FRAME_BYTES", 2000)
    places = [crowd.open(client + 1) for client in range(100)]
    watches = [crowd.create(places[at % 100], key=key) for at, key in enumerate(keys(500))]
    crowd.run()
    crowd.put_all(keys(500))
    crowd.seen.clear()
    work = 0
    for _ in range(50):
        crowd.room[GATEWAY] = 1
        work += sum(crowd.run())
    assert all(watch.next == 3 + at for at, watch in enumerate(watches))
    assert crowd.seen["frames"] < 50
    assert work < 5 * 500
    assert not crowd.watchd.metrics.dropped_batches.value


def test_small_event_does_not_wait_for_a_round_of_large_ones(crowd: Crowd, polite: Watch) -> None:
    """The gateway is the bottleneck: it takes one frame in a turn."""
    watches = [crowd.create(crowd.open(client + 1), key=b"hot") for client in range(100)]
    crowd.run()
    crowd.room[GATEWAY] = 0
    for _ in range(100):
        crowd.put(b"hot", bytes(2000))
    crowd.put(b"hot", bytes(100_000))
    crowd.run()
    crowd.put(b"polite", b"v")
    crowd.run()
    for _ in range(4):
        crowd.room[GATEWAY] = 1
        crowd.run()
    assert not crowd.missing(polite)
    assert sum(watch.next == 2 for watch in watches) > 80


def test_small_event_does_not_wait_for_a_step_of_each_busy_client(crowd: Crowd, polite: Watch) -> None:
    for client in range(200):
        crowd.create(crowd.open(client + 1), key=b"hot")
    crowd.run()
    for _ in range(3):
        crowd.put(b"hot", bytes(50_000))
        crowd.put(b"polite", b"v")
        crowd.turn()
        assert crowd.watchd.busy
        assert not crowd.missing(polite)


@pytest.mark.parametrize("is_overloaded", [False, True])
def test_changes_that_wait_for_a_busy_process_share_a_task(
    crowd: Crowd, is_overloaded: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(response_rates.ResponseRates, "admit", lambda *_: not is_overloaded)
    monkeypatch.setattr("cluster.watch.delivery.DIRECT_WORK", 10)
    watches = [crowd.create(crowd.open(client + 1), key=b"hot") for client in range(100)]
    crowd.run()
    crowd.put(b"hot", b"v")
    work = crowd.turn()
    assert sum(watch.next == 3 for watch in watches) == 10 + TURN_STEPS
    for _ in range(49):
        crowd.put(b"hot", b"v")
        work += crowd.turn()
    work += sum(crowd.run())
    assert {watch.next for watch in watches} == {52}
    assert any(len(watch.received) < 50 for watch in watches) == is_overloaded
    assert work < 10 * 100 + (0 if is_overloaded else 50 * 100 // clients.WORK_RESPONSES)


# ---- catching up


@pytest.mark.parametrize("from_ring", [False, True])
@pytest.mark.parametrize("client_count", [1, 300])
def test_catching_up_costs_changes_plus_matches(
    from_ring: bool, client_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SIZES, "event_ring", 1 << 20 if from_ring else 500)
    monkeypatch.setattr(catch_up, "SLICE_BYTES", 20 * ROW_BYTES)
    crowd = Crowd()
    crowd.create(crowd.open(POLITE), key=b"polite")
    crowd.run()
    for at in range(0, 900, 30):
        crowd.put_all(keys(900)[at : at + 30])
        crowd.run()
    lookups, containing = list[bytes](), RangeIndex.containing
    monkeypatch.setattr(RangeIndex, "containing", lambda self, key: (lookups.append(key), containing(self, key))[1])
    places = [crowd.open(client + 1) for client in range(client_count)]
    watches = [
        crowd.create(places[at % client_count], key=key, start_revision=2) for at, key in enumerate(keys(900)[-300:])
    ]
    work = []
    while not watches[-1].next:
        work.append(crowd.turn())
    assert len(lookups) <= 2 * 30 * TURN_STEPS * len(work) // 3, "the passes take no more than their share meanwhile"
    lookups.clear()
    work += crowd.run()
    assert [watch.next for watch in watches] == list(range(603, 903))
    assert len(lookups) <= 2 * 900
    assert sum(work) <= 20 * 300
    assert max(work) <= TURN_WORK_MAX
    assert bool(crowd.asked_history) != from_ring


def test_late_joiners_starve_no_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every turn another watcher starts at the first revision. A pass has 40 slices, and takes up to 55 turns."""
    monkeypatch.setattr(catch_up, "SLICE_BYTES", 10 * ROW_BYTES)
    crowd = Crowd()
    crowd.put_all(keys(400))
    noisy, other = crowd.open(1), crowd.open(2)
    pending: list[tuple[int, int, Watch]] = []
    for turn in range(200):
        pending.append((turn, 2 * 55, crowd.create(noisy, key=keys(400)[-1], start_revision=1)))
        if turn % 20 == 10:
            pending.append((turn, 8, crowd.create(other, key=keys(400)[-1], start_revision=395)))
        crowd.turn()
        pending = [one for one in pending if one[2].next != 402]
        assert [(since, turns_max) for since, turns_max, _ in pending if turn - since > turns_max] == []
    assert crowd.asked_history <= 200


def test_slice_of_history_is_bounded_in_changes(crowd: Crowd, polite: Watch) -> None:
    crowd.put_all(keys(100))
    crowd.put_all(keys(100))
    crowd.feed.handle(HistoryRequest(crowd.watchd._session.id, 1, 102, 21 * ROW_BYTES), 1)
    history = crowd.to_watch[-1]
    assert isinstance(history, History)
    assert [(one.revision, one.prev) for one in history.changes] == [(n, b"") for n in range(102, history.covered + 1)]
    assert 20 <= len(history.changes) < 30


# ---- clients that do not read


@pytest.mark.parametrize("same_connection", [False, True])
def test_paused_streams_hold_up_only_themselves(crowd: Crowd, polite: Watch, same_connection: bool) -> None:
    places = [crowd.open(POLITE if same_connection else at + 1, at + 2) for at in range(20)]
    watches = [crowd.create(place, key=b"hot") for place in places]
    crowd.run()
    for place in places:
        crowd.tell(place, Kind.STREAM_PAUSE)
    crowd.run()
    for tick in range(10):
        crowd.put(b"hot", bytes(1000))
        crowd.put(b"polite", b"v")
        work = sum(crowd.run())
        assert not crowd.missing(polite)
        if tick > clients.WAIT_TICKS + 1:
            assert (work, crowd.watchd.budget.total.held) == (0, 0)
        crowd.tick()
    for place in places:
        crowd.tell(place, Kind.STREAM_RESUME)
    crowd.run()
    assert not any(crowd.missing(watch) for watch in watches)


@pytest.mark.parametrize("bytes_max", [20_000, 400_000])
def test_native_clients_that_do_not_read_stay_within_the_budget(
    crowd: Crowd, bytes_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their queues accept every frame, as the sockets' do up to 16 MiB. In the small budget not even one event for
    each fits, so some are disconnected."""
    monkeypatch.setattr(outbox, "FRAME_BYTES", 1000)
    monkeypatch.setattr(budget, "SMALL_BYTES", 500)
    monkeypatch.setattr(outbox, "BUFFERED_BYTES", 100)
    scale_budget(monkeypatch, bytes_max)
    deaf = [crowd.open(client, native=True) for client in range(40)]
    for place in deaf:
        crowd.create(place, key=b"hot")
    reader = crowd.open(POLITE, native=True)
    light, heavy = crowd.create(reader, key=b"polite"), crowd.create(crowd.open(POLITE + 1, native=True), key=b"hot")
    crowd.run()
    send = crowd.send

    def queue(identity: bytes, frame: bytes) -> bool | None:
        if (identity, 1) in deaf and identity not in crowd.gone:
            crowd.queued[identity] = crowd.queued.get(identity, 0) + len(frame)
        return send(identity, frame)

    monkeypatch.setattr(crowd, "send", queue)
    for _ in range(15):
        crowd.put(b"hot", bytes(2000))
        crowd.put(b"polite", b"v")
        crowd.tick()
        crowd.run()
        assert not crowd.missing(light)
        held = sum(size for identity, size in crowd.queued.items() if identity not in crowd.gone)
        assert held <= (bytes_max * 0.6 if bytes_max > 40 * 2000 else 2 * bytes_max)
    assert not crowd.missing(heavy)
    assert crowd.watchd.metrics.clients_dropped.value == len(crowd.gone)
    assert len(crowd.gone) > 20 if bytes_max < 40 * 2000 else not crowd.gone
    assert all((identity, 1) in deaf for identity in crowd.gone)


def test_only_the_heaviest_client_gets_too_many_requests(crowd: Crowd, monkeypatch: pytest.MonkeyPatch) -> None:
    scale_budget(monkeypatch, 1_000_000)
    monkeypatch.setattr(budget, "SMALL_BYTES", 1000)
    heavy, light = crowd.open(1), crowd.open(2)
    for place, count in ((heavy, 400), (light, 20)):
        crowd.tell(place, Kind.STREAM_PAUSE)
        for _ in range(count):
            crowd.create(place, key=b"k")
            crowd.run()
            assert crowd.watchd.budget.total.held < 60_000
            if crowd.closed and place == heavy:
                break
    crowd.tell(light, Kind.STREAM_RESUME)
    crowd.run()
    assert crowd.closed == {heavy: errors.TooManyRequests.code}
    assert all(watch.next for watch in crowd.watches[light].values())
    assert crowd.watchd.metrics.refused.value == 1


# ---- users


def test_queued_events_do_not_carry_later_ones_past_a_revocation() -> None:
    world = Guarded()
    world.enable()
    world.watch_as(b"token of ada", key=b"a")
    assert [stream.client.account for stream in world.watchd._clients.streams] == ["user ada"]
    world.stall(b"token of ada")
    for value in (b"1", b"2"):  # the first task begins, and the second can be extended
        world.put(b"a", value)
        world.watchd.turn()
    world.admin(Method.USER_DELETE, pb.AuthUserDeleteRequest(name="ada"))
    world.put(b"a", b"secret")
    world.watchd.turn()
    world.stalled.clear()
    world.settle(3)
    responses = world.responses(b"token of ada")
    assert [event.kv.value for response in responses for event in response.events] == [b"1", b"2"]
    assert responses[-1].cancel_reason == DENIED
