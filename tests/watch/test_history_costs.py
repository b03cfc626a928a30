"""A watch from a past revision costs what its events need, in the rows and bytes that the engine reads."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from cluster.ipc.message_types import History, HistoryRequest, WatchAttach, WatchAttached
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage import protobuf
from storage.keyspace import Change
from storage.mvcc import range_tombstones, selected_history
from storage.mvcc.history import ROW_BYTES
from storage.mvcc.selected_history import Selected, SelectedHistory, pack
from tests.watch.harness import World

NOPUT, NODELETE = pb.WatchCreateRequest.NOPUT, pb.WatchCreateRequest.NODELETE


def put(world: World, keys: list[bytes], size: int = 10) -> None:
    """One revision for each key."""
    world.commit(*[(Method.PUT, pb.PutRequest(key=key, value=bytes(size)).SerializeToString()) for key in keys])


def keys(prefix: bytes, count: int) -> list[bytes]:
    return [b"%s%04d" % (prefix, at) for at in range(count)]


def cost(world: World, events: int, **create: Any) -> Counter[str]:
    """What a watch of the prefix "w" reads until it has its events."""
    engine: Any = world.keyspace.engine
    counts, scan, get, first = Counter[str](), engine.scan, engine.get, engine.first

    def counted(row: tuple[bytes, Any] | None) -> Any:
        counts.update(rows=1, bytes=len(row[0]) + len(row[1] or b"") if row else 0)
        return row

    engine.scan = lambda *bounds, **options: map(counted, scan(*bounds, **options))
    engine.first = lambda *bounds: counted(first(*bounds))
    engine.get = lambda key: counted((key, get(key)))[1]
    engine.get_many = lambda rows: [engine.get(row) for row in rows]
    world.watch(b"client", **{"key": b"w", "range_end": b"x", **create})
    world.settle(30)
    assert sum(len(response.events) for response in world.responses(b"client")) == events
    return counts


def other_changes(world: World, times: int, **options: Any) -> Counter[str]:
    for _ in range(5):
        put(world, [b"w", *keys(b"a", 5 * times), *[b"z"] * 5 * times])
    world.delete(b"a", b"b")
    return cost(world, 5, start_revision=1, **options)


def other_values(world: World, times: int, **options: Any) -> Counter[str]:
    for _ in range(5):
        put(world, [b"w"])
        put(world, [b"a", b"z"], 1000 * times)
    return cost(world, 5, start_revision=1, **options)


def other_values_around_many_keys(world: World, times: int, **options: Any) -> Counter[str]:
    """The search of the range is longer than its head start, and than one step."""
    put(world, keys(b"w", 300))
    start = world.keyspace.revision + 1
    for _ in range(50):
        put(world, [b"w"])
        put(world, [b"a", b"z"], 1000 * times)
    return cost(world, 50, start_revision=start, **options)


def earlier_versions(world: World, times: int, **options: Any) -> Counter[str]:
    put(world, keys(b"w", 3) * 10 * times)
    start = world.keyspace.revision + 1
    put(world, keys(b"w", 3) + [b"z"] * 50)
    return cost(world, 3, start_revision=start, **options)


def earlier_deletions(world: World, times: int, **options: Any) -> Counter[str]:
    put(world, keys(b"w", 30 * times))
    world.delete(b"w", b"x")
    start = world.keyspace.revision + 1
    put(world, [b"w", b"z"] * 5)
    return cost(world, 5, start_revision=start, **options)


def filtered_puts(world: World, times: int, **options: Any) -> Counter[str]:
    put(world, keys(b"w", 10), 1000 * times)
    put(world, [b"w"])
    world.delete(b"w")
    return cost(world, 1, start_revision=1, filters=[NOPUT], **options)


def filtered_deletions(world: World, times: int, **options: Any) -> Counter[str]:
    put(world, keys(b"w", 10), 1000 * times)
    start = world.keyspace.revision + 1
    world.delete(b"w", b"x")
    put(world, [b"w"])
    return cost(world, 1, start_revision=start, filters=[NODELETE], **options)


def other_changes_after_the_compaction(world: World, times: int, **options: Any) -> Counter[str]:
    put(world, [b"w", b"w"])
    world.compact(3)
    put(world, [b"z"] * 20 * times + [b"w"])
    return cost(world, 2, start_revision=3, **options)


@pytest.mark.parametrize("options", [{}, {"prev_kv": True, "fragment": True, "progress_notify": True}], ids=len)
@pytest.mark.parametrize(
    "case",
    [
        other_changes,
        other_values,
        other_values_around_many_keys,
        earlier_versions,
        earlier_deletions,
        filtered_puts,
        filtered_deletions,
        other_changes_after_the_compaction,
    ],
)
def test_ten_times_the_unneeded_data_costs_at_most_twice(
    case: Callable[..., Counter[str]], options: dict[str, bool]
) -> None:
    small, large = case(World(), 1, **options), case(World(), 10, **options)
    assert 0 < large["rows"] <= 2 * small["rows"]
    assert large["bytes"] <= 2 * small["bytes"]


def test_previous_values_are_not_read_for_the_sake_of_another_watcher() -> None:
    world = World()
    put(world, [b"w"], 100_000)
    put(world, [b"w"])
    world.watch(b"other", key=b"other", prev_kv=True)
    assert cost(world, 1, start_revision=3)["bytes"] < 1000


@pytest.mark.parametrize("size", [4096, 7000])
def test_a_replay_reads_each_value_about_once(size: int) -> None:
    world = World()
    put(world, (keys(b"w", 10) + keys(b"w", 10)[::-1]) * 10, size)
    read = cost(world, 200, start_revision=1, prev_kv=True)
    assert read["bytes"] <= 1.15 * (200 + 190) * size


def test_a_large_revision_after_a_small_one_is_read_once() -> None:
    world = World()
    put(world, keys(b"w", 100)[::-1], 3000)
    start = world.keyspace.revision + 1
    put(world, [b"w"])
    world.delete(b"w0", b"w1")
    assert cost(world, 101, start_revision=start, prev_kv=True)["bytes"] <= 1.15 * 100 * 3000


def test_only_the_revision_that_is_too_large_becomes_a_placeholder(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.mvcc.history.REVISION_BYTES_MAX", 10_000)
    world = World()
    put(world, keys(b"w", 5), 4000)
    start = world.keyspace.revision + 1
    put(world, [b"z"], 4000)
    world.delete(b"w0000", b"w0002")
    put(world, [b"z"])
    world.delete(b"w", b"x")
    changes = world.keyspace.history(start, start + 1, 10_000) + world.keyspace.history(start + 2, start + 3, 10_000)
    assert [change.revision - start for change in changes] == [0, 1, 1, 2, 3]
    assert [protobuf.is_range_tombstone(change.event) for change in changes] == [False] * 4 + [True]


@pytest.mark.parametrize("start", [1, 4])
def test_a_watcher_that_arrives_during_a_request_for_other_keys_misses_nothing(start: int) -> None:
    world = World()
    put(world, [b"a", b"b"] * 3)
    world.watch(b"idle", key=b"idle")
    world.prompt = False
    world.watch(b"first", key=b"a", start_revision=1)
    assert any(isinstance(one, HistoryRequest) and one.selection for one in world.to_apply)
    world.watch(b"second", key=b"b", start_revision=start)
    world.settle(10)
    revisions = [event.kv.mod_revision for response in world.responses(b"second") for event in response.events]
    assert revisions == [one for one in (3, 5, 7) if one >= start]


# ---- against a model


def selected(changes: list[Change], selection: list[Selected]) -> Iterator[tuple[int, bytes, bytes]]:
    for change in changes:
        event = pb.Event.FromString(change.event)
        key = event.kv.key
        if protobuf.is_range_tombstone(change.event):
            end = event.kv.value or b"\xff"
            found = [one for one in selection if one.deletions and one.start < end and key < (one.end or b"\xff")]
        else:
            found = [one for one in selection if one.start <= key < (one.end or b"\xff")]
            found = [one for one in found if (one.deletions if event.type == pb.Event.DELETE else one.puts)]
        if found:
            yield change.revision, change.event, change.prev if any(one.prev for one in found) else b""


@pytest.mark.parametrize("selection", [b"", pack([Selected(b"", b"", True, True, True)])], ids=["all", "selected"])
@pytest.mark.parametrize("seed", range(3))
def test_a_replay_has_the_previous_values_of_a_model_and_bounded_responses(seed: int, selection: bytes) -> None:
    rng, world = random.Random(seed), World()
    latest: dict[bytes, bytes] = {}
    expected = []
    for _ in range(60):
        chosen = rng.sample(keys(b"w", 60), rng.choice([1, 1, 3, 30]))
        if rng.random() < 0.3:
            chosen.sort()
        operations = []
        for key in chosen:
            if key in latest and rng.random() < 0.1:
                operations.append(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key)))
                expected.append((key, b"", latest.pop(key)))
            else:
                value = rng.randbytes(rng.choice([1, 200, 3000]))
                operations.append(pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)))
                expected.append((key, value, latest.get(key, b"")))
                latest[key] = value
        world.commit((Method.TXN, pb.TxnRequest(success=operations).SerializeToString()))
    world.feed.handle(WatchAttach(1, 1), 1)
    session = next(one.session for one in world.to_watch if isinstance(one, WatchAttached))
    first, replayed = 1, []
    while first <= world.keyspace.revision:
        bytes_max = rng.choice([1, 2000, 20_000, 100_000])
        world.feed.handle(HistoryRequest(session, 1, first, bytes_max, selection), 1)
        history = world.to_watch.pop()
        assert isinstance(history, History)
        before_last = [one for one in history.changes if one.revision < history.changes[-1].revision]
        assert sum(ROW_BYTES + len(one.event) + len(one.prev) for one in before_last) < bytes_max
        for change in history.changes:
            kv = pb.Event.FromString(change.event).kv
            replayed.append((kv.key, kv.value, pb.KeyValue.FromString(change.prev).value))
        first = history.covered + 1
    assert replayed == expected


@pytest.mark.soak(except_every=10)
@pytest.mark.parametrize("seed", range(30))
def test_selected_history_equals_the_filtered_history(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Writes, compactions and the sweep continue between the slices."""
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 2)
    for name, value in ("FIRST_ROWS", 4), ("STEP_ROWS", 6), ("SKIPPED_MAX", 2), ("POSITIONS_MAX", 3):
        monkeypatch.setattr(selected_history, name, value)
    monkeypatch.setattr(selected_history, "DROPPED_BYTES", 300)
    rng, world, reached = random.Random(seed), World(), Counter[str]()
    store, names, step = world.keyspace, [b"a", b"a\0", b"a\0\0", b"b", b"c", b"cc", b"d", b"e"], SelectedHistory.step

    def counted_step(self: SelectedHistory, cost_max: int) -> list[Change]:
        last, searching = self.last, bool(self._unsearched)
        changes = step(self, cost_max)
        if self._unsearched:
            reached["by revision"] += 1
        elif searching:
            reached["switched"] += 1
        else:
            reached["by key"] += 1
        reached["shortened"] += self.last < last
        return changes

    def write() -> None:
        if rng.random() < 0.2:
            world.delete(rng.choice(names), rng.choice([b"", b"", b"d", b"\0"]))
        else:
            puts = [pb.PutRequest(key=key, value=bytes(rng.choice([1, 400]))) for key in rng.sample(names, 2)]
            txn = pb.TxnRequest(success=[pb.RequestOp(request_put=one) for one in puts])
            world.commit((Method.TXN, txn.SerializeToString()))

    monkeypatch.setattr(SelectedHistory, "step", counted_step)
    world.feed.handle(WatchAttach(1, 1), 1)
    session = next(one.session for one in world.to_watch if isinstance(one, WatchAttached))
    for _ in range(80):
        write()
    for _ in range(25):
        selection = []
        for start in rng.sample(names, rng.randint(1, 2)):
            end = rng.choice([start + b"\0", start + b"\0", start + b"z", b"f", b""])
            selection.append(Selected(start, end, rng.random() < 0.7, rng.random() < 0.7, rng.random() < 0.5))
        first = rng.randint(max(store.compacted, 1), store.revision)
        while store.compacted <= first <= store.revision:
            world.feed.handle(HistoryRequest(session, 1, first, 8 * ROW_BYTES, pack(selection)), 1)
            history = world.to_watch.pop()
            assert isinstance(history, History)
            assert history.covered >= first
            everything = store.history(first, history.covered, 1 << 30)
            got = [(one.revision, one.event, one.prev) for one in history.changes if one.revision > store.compacted]
            assert got == list(selected([one for one in everything if one.revision > store.compacted], selection))
            assert history.changes[: len(history.changes) - len(got)] == [
                one for one in everything if one.revision == store.compacted
            ]
            first = history.covered + 1
            if rng.random() < 0.3:
                write()
            if rng.random() < 0.03 and store.compacted + 60 < store.revision:
                world.compact(max(store.compacted, 0) + rng.randint(1, 20))
                store.sweep_limits.clear()
                while store.sweep():
                    pass
    assert all(reached[way] for way in ("by revision", "switched", "by key", "shortened")), reached
