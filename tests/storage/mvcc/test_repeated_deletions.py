"""After many mass deletions, a reader costs what its result needs. The costs are rows that the engine returns."""

from __future__ import annotations

import random
from collections import Counter
from functools import partial
from itertools import chain
from zlib import crc32

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage import row_keys
from storage.engine.base import Batch
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.mvcc import deleted_keys, key_history, range_tombstones, survivors, usage
from storage.mvcc.history import HistoricalState
from storage.mvcc.obsolete import obsolete
from storage.mvcc.range_tombstones import RangeTombstone, RangeTombstones
from storage.mvcc.reads import run_steps
from storage.sizes.memory import SIZES
from storage.snapshot import export
from tests.support.memory_engine import LossyEngine, MemoryEngine
from tests.support.stores import Store, finished, put_op

KEYS, YOUNG, OLD = 30, 3, 24


class CountedRows:
    def __init__(self, engine, rows):
        self._engine, self._rows = engine, rows

    def __iter__(self):
        return self

    def __next__(self):
        row = next(self._rows)
        self._engine.read += 1
        return row

    def seek(self, key):
        self._rows.seek(key)


class CountingEngine(MemoryEngine):
    read = 0

    def get(self, key):
        self.read += 1
        return super().get(key)

    def get_many(self, keys, *, brief=False):
        self.read += len(keys)
        return super().get_many(keys)

    def scan(self, start, end, *, reverse=False):
        return CountedRows(self, super().scan(start, end, reverse=reverse))

    def scan_keys(self, start, end):
        return CountedRows(self, super().scan_keys(start, end))

    def rows(self, start, end, *, brief=False):
        rows = super().rows(start, end)
        rows._pairs = MemoryEngine.scan(self, start, end)  # a seek reads nothing
        return CountedRows(self, rows)


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", KEYS // 3)


def scattered(run, n):
    return b"%08x" % crc32(b"%d %d" % (run, n))


SHAPES = {  # the key for a run and a number, and the range that a run deletes
    "ascending keys": (lambda run, n: b"j/%03d/%03d" % (run, n), lambda run: (b"j/", b"j0")),
    "scattered keys": (lambda run, n: b"j/" + scattered(run, n), lambda run: (b"j/", b"j0")),
    "the same keys": (lambda run, n: b"j/%03d" % n, lambda run: (b"j/", b"j0")),
    "nested": (lambda run, n: b"j/a/" + scattered(run, n), lambda run: [(b"j/", b"j0"), (b"j/a/", b"j/a0")][run % 2]),
    "overlapping": (lambda run, n: b"j/m" + scattered(run, n), lambda run: [(b"j/", b"j/n"), (b"j/m", b"j0")][run % 2]),
    "a growing range": (lambda run, n: b"j/%03d/%03d" % (run, n), lambda run: (b"j/", b"j/%03d0" % run)),
}


def aged(shape, runs, *, settled=True, engine=None):
    """A store, and the revisions of its deletions. Its keys have a lease, so there is something to clean."""
    (key, deleted), store = SHAPES[shape], Store(engine or CountingEngine())
    store.grant(7)
    store.put(b"other", lease=7)
    revisions = []
    for run in range(runs):
        store.txn(success=[put_op(key(run, n), b"done", lease=7) for n in range(KEYS)])
        revisions.append(store.delete(*deleted(run)).header.revision)
        if settled:
            store.sweep()
    return store, revisions


def events(store, revision, prev=False):
    return list(chain.from_iterable(store.keyspace.revision_changes(revision, prev=prev)))


def costs(shape, runs, settled):
    """The rows for each reader. Those that return the whole history are charged for one run of it."""
    store, revisions = aged(shape, runs, settled=settled)
    keyspace, engine, found = store.keyspace, store.engine, Counter()

    def measure(name, read, share=1):
        engine.read = 0
        result = read()
        found[name] = max(found[name], engine.read / share)
        return result

    def compact(revision):
        store.compact(revision)
        store.sweep()

    for run in (0, runs // 2, runs - 1):
        at, (start, end) = revisions[run], SHAPES[shape][1](run)
        assert len(measure("events", partial(events, store, at))) == KEYS
        assert all(change.prev for change in measure("previous values", partial(events, store, at, True)))
        assert len(measure("range", partial(store.keys, start, end, revision=at - 1))) == KEYS
        assert measure("count", partial(store.range, b"j", end, revision=at - 1, count_only=True)).count == KEYS
    tombstones, key = keyspace.tombstones, SHAPES[shape][0](0, 0)
    assert not measure("current range", lambda: store.keys(b"j/", b"j0"))
    measure("key history", lambda: key_history.page(engine, tombstones, key, keyspace.revision, -1, 2))
    assert not measure("corruption check", lambda: run_steps(keyspace.state_hashes()), runs).inconsistent
    measure("usage", lambda: usage.page(engine, tombstones, [(b"j/", b"j0")], 2, b"/", b"", 0), runs)
    measure("snapshot", lambda: list(export.snapshot(keyspace)[1]), runs)
    measure("forecast", lambda: list(obsolete(engine, tombstones, 1, keyspace.revision)), runs)
    measure("restart", lambda: Keyspace(engine), runs)
    measure("background work", store.sweep, runs)
    measure("compaction at a deletion", lambda: compact(revisions[0]))
    measure("compaction of one run", lambda: compact(revisions[1] + 1))
    measure("HashKV", lambda: finished(keyspace.read(Method.HASH_KV, b"")), runs - 2)  # those that are left
    measure("compaction of all", lambda: compact(revisions[-1]), runs)
    return found


@pytest.mark.soak(except_every=3)
@pytest.mark.integration
@pytest.mark.parametrize("settled", [True, False])
@pytest.mark.parametrize("shape", SHAPES)
def test_an_old_store_costs_at_most_twice_a_young_one(shape, settled):
    young, old = costs(shape, YOUNG, settled), costs(shape, OLD, settled)
    young["compaction of all"] = young["compaction of one run"]  # the young store has little left
    assert {name: (young[name], rows) for name, rows in old.items() if rows > 2 * young[name] + 2} == {}


@pytest.mark.parametrize("by_lease", [False, True])
def test_a_listed_deletion_is_read_without_the_changes_of_others(by_lease):
    store, revisions = Store(CountingEngine()), []
    for run in range(4):
        for job in range(1, 5):
            store.grant(job)
            store.txn(success=[put_op(b"%d/" % job + scattered(run, n), lease=job) for n in range(KEYS)])
        for job in range(1, 5):
            if not by_lease:
                store.delete(b"%d/" % job, b"%d0" % job)
            revisions.append(store.revoke(job).header.revision)
    expected = [events(store, revision) for revision in revisions]
    store.sweep()
    store.keyspace = Keyspace(store.engine)
    store.engine.read = 0
    assert [events(store, revision) for revision in revisions] == expected
    assert store.engine.read <= 3 * len(revisions)


def lists(store):
    return dict(store.engine.scan(row_keys.DELETED, row_keys.DELETED_END))


@pytest.mark.parametrize("lost", [0, 1])
def test_a_list_continues_after_a_crash_at_any_step(monkeypatch, lost):
    monkeypatch.setattr(deleted_keys, "STEP_ROWS", 7)
    monkeypatch.setattr(deleted_keys, "BLOCK_BYTES", 100)
    whole, revisions = aged("scattered keys", 2)
    for steps in range(1, 25):
        store, _ = aged("scattered keys", 2, settled=False, engine=LossyEngine())
        store.engine.crash(store.engine.unflushed)
        for _ in range(steps):
            store.keyspace.sweep()
        store.engine.crash(max(store.engine.unflushed - lost, 0))
        store.keyspace = Keyspace(store.engine)
        assert [events(store, at, True) for at in revisions] == [events(whole, at, True) for at in revisions]
        store.sweep()
        assert (lists(store), store.contents()) == (lists(whole), whole.contents())


@pytest.mark.parametrize("block_bytes", [1, 100, 10_000])
@pytest.mark.parametrize("key_bytes", [3, 4, 9], ids=["one beginning", "shared beginnings", "own beginnings"])
def test_shortened_keys_are_read_like_whole_ones_from_any_start(monkeypatch, key_bytes, block_bytes):
    def read(store):
        starts = [b"", *(row for row, _ in store.engine.scan(b"hj", b"hk"))]
        tombstones = store.keyspace.tombstones.all
        return [list(deleted_keys.listed(store.engine, one, start)) for one in tombstones for start in starts]

    monkeypatch.setattr(deleted_keys, "BLOCK_BYTES", block_bytes)
    whole, _ = aged("scattered keys", 3)
    monkeypatch.setattr(deleted_keys, "KEY_BYTES_MAX", key_bytes)
    shortened, _ = aged("scattered keys", 3)
    assert read(shortened) == read(whole)
    assert sum(map(len, lists(shortened).values())) < sum(map(len, lists(whole).values()))


def test_lists_go_with_their_tombstones_even_if_another_release_has_swept_those():
    store, revisions = aged("scattered keys", 3)
    before = lists(store)
    store.compact(revisions[1])
    store.sweep()
    assert len(lists(store)) == len(before) - 1 == 2
    batch = Batch()
    batch.rows.update(before)
    store.engine.write(batch)
    store.compact(store.put(b"last").header.revision)
    store.sweep()
    assert not lists(store)


@pytest.mark.parametrize("obstacle", ["none", "memory", "damage", "sweep"])
def test_a_scan_is_complete_without_the_survivors(monkeypatch, obstacle):
    store, revisions = aged("scattered keys", OLD, settled=False)
    expected, engine = events(store, revisions[5]), store.engine
    slices = store.keyspace.revision_changes(revisions[5], prev=False)

    def damaged(*args):
        raise StoreDamaged("a value")

    if obstacle == "memory":
        monkeypatch.setattr(SIZES, "transaction_cache", 500)
    elif obstacle == "damage":
        monkeypatch.setattr(engine, "scan", damaged)
    elif obstacle == "sweep":
        store.compact(revisions[5])
        store.sweep()
    engine.read = 0
    assert list(chain.from_iterable(slices)) == expected
    assert (engine.read < OLD * KEYS) == (obstacle == "none")


def test_guided_scans_agree_with_the_model(engine, monkeypatch):
    """Random ranges are deleted and read, so scans cross segments with tombstones of different ages."""
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 1)
    dice, store, skip, seen = random.Random(1), Store(engine), survivors.Survivors.skip, Counter()
    keys, states = [b"%02d" % n for n in range(60)], {1: set()}

    def counted(self, start):
        following = skip(self, start)
        seen["skipped" if following > start else "gave up" if self._has_given_up else "scanned"] += 1
        return following

    monkeypatch.setattr(survivors.Survivors, "skip", counted)
    for _ in range(200):
        state, (start, end) = states[store.keyspace.revision], sorted(dice.sample(keys, 2))
        if dice.random() < 0.5:
            added = dice.sample(keys, 5)
            states[store.txn(success=[put_op(key) for key in added]).header.revision] = state | set(added)
        else:
            states[store.delete(start, end).header.revision] = {key for key in state if not start <= key < end}
        if dice.random() < 0.05:
            store.compact(max(store.keyspace.compacted, 1, store.keyspace.revision - 20) + 1)
        for _ in range(dice.choice([0, 3])):
            store.keyspace.sweep()
        monkeypatch.setattr(survivors, "ROWS_PER_MISS", dice.choice([2, 10, 100]))
        monkeypatch.setattr(SIZES, "transaction_cache", dice.choice([300, 1 << 20]))
        for _ in range(3):
            revision = dice.randint(max(store.keyspace.compacted, 1), store.keyspace.revision)
            start, end = sorted(dice.sample(keys, 2))
            past = HistoricalState(engine, store.keyspace.tombstones, revision)
            found = [row_keys.history_user_key(entry[0]) for entry in past.entries(start, end) if entry]
            assert found == sorted(key for key in states[revision] if start <= key < end)
    assert min(seen[name] for name in ("skipped", "gave up", "scanned")) > 100


@pytest.mark.parametrize("seed", range(10))
def test_a_coverage_hides_what_one_of_its_tombstones_does(monkeypatch, seed):
    monkeypatch.setattr(range_tombstones, "COVERAGES_MAX", 3)
    dice, tombstones = random.Random(seed), RangeTombstones(MemoryEngine())
    keys = [b"a", b"a\0", b"ab", b"b", b"c", b"d"]
    for main in range(2, 40):
        start, end = sorted(dice.sample(keys, 2))
        tombstones.add([RangeTombstone(main, 1, start, dice.choice([end, end, None]), dice.choice([0, 0, 1, 2]))])
        if dice.random() < 0.2:
            tombstones.remove(tombstones.all[0])
        count = tombstones.count_upto(dice.randint(1, main), dice.randint(0, 1))
        for key in keys * 3:
            change = row_keys.history_key(key, dice.randint(1, main), dice.choice([0, 2]))
            head = row_keys.history_head(pb.Event(kv=pb.KeyValue(key=key)).SerializeToString()[:2], dice.randrange(3))
            expected = any(one.ended(change, head) for one in tombstones.all[:count])
            assert tombstones.coverage(count).ended(change, head) == expected
