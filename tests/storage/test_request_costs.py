"""A request costs what its result needs: ten times the data that it does not return at most doubles its work.

The work is counted by RocksDB: the rows that iterators visit or skip, seeks and lookups, and the bytes of values read.
"""

from __future__ import annotations

import random
import re
from contextlib import closing
from itertools import pairwise

import pytest

from kvorum import etcd_pb2 as pb
from storage import proposal_format
from storage.engine import range_cache
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_options import store_options
from storage.keyspace import Keyspace
from storage.mvcc import compaction, key_counts, limits, listing
from storage.mvcc.recent import RecentKeys
from tests.storage.trial import swept
from tests.support.stores import METHOD_OF, batch, complete, delete_op, finished, put_op, range_op

MARK = limits.MARK + proposal_format.time_record(1000, proposal_format.RESULT_COSTS)
KEYS = [b"d/m%03d" % number for number in range(20)]
ALL = {"key": b"d/", "range_end": b"d0"}
ROWS = ["number.db.seek", "number.db.next", "number.iter.skip", "number.keys.read", "number.multiget.keys.read"]
BYTES = ["db.iter.bytes.read", "bytes.read", "number.multiget.bytes.read"]


@pytest.fixture(autouse=True)
def no_range_cache(monkeypatch):
    monkeypatch.setattr(range_cache, "RANGES_MAX", 0)


class Measured:
    def __init__(self, path):
        self._options = store_options()
        self._options.enable_statistics()
        self.engine = RocksEngine(path, self._options, value_cache_bytes=0)
        self.keyspace = swept(Keyspace(self.engine))
        self.write(pb.PutRequest(key=b"first"))

    def close(self):
        self.engine.close()

    def write(self, *requests):
        txn = self.keyspace.begin(prev=False)
        index = txn.index + 1
        outcome = txn.apply(index, 1, proposal_format.pack_proposal(1, 1, index, MARK, batch(*requests)))
        self.keyspace.commit(txn)
        assert not outcome.rest
        assert not any(complete(self.keyspace, result).status for result in outcome.results)

    def put(self, keys, value=b"v"):
        self.write(*[pb.PutRequest(key=key, value=value) for key in keys])

    def delete(self, keys):
        self.write(*[pb.DeleteRangeRequest(key=key) for key in keys])

    def statistics(self):
        return dict(re.findall(r"^rocksdb\.(\S+) COUNT : (\d+)", self._options.get_statistics(), re.MULTILINE))

    def _counters(self):
        found = self.statistics()
        return [sum(int(found[name]) for name in names) for names in (ROWS, BYTES)]

    def work(self, request):
        """The rows and bytes of a request. A revision of -1 stands for the one before the latest."""
        self.keyspace._cache.clear()
        before = self._counters()
        if request == "ls":
            assert listing.page(self.engine, {}, [(b"d/", b"d0")], 2, b"/").names
        elif isinstance(request, pb.RangeRequest) or request in READ_ONLY:
            request = type(request).FromString(request.SerializeToString())
            if getattr(request, "revision", 0):
                request.revision = self.keyspace.revision - 1
            assert not finished(self.keyspace.read(METHOD_OF[type(request)], request.SerializeToString())).status
        else:
            self.write(request)
        return [after - first for first, after in zip(before, self._counters(), strict=True)]


def txn(*ops, compare=()):
    return pb.TxnRequest(compare=compare, success=[put_op(b"other"), *ops])


COMPARES = [
    pb.Compare(**keys, target=target, result="GREATER")
    for keys in (ALL, {"key": KEYS[3]})
    for target in ("MOD", "VERSION")
]
READ_ONLY = [pb.TxnRequest(compare=COMPARES)]
WITHOUT_VALUES = [
    {"count_only": True},
    {"keys_only": True},
    {"keys_only": True, "limit": 1},
    {"min_mod_revision": 1 << 40},
    {"max_create_revision": 1, "limit": 1},
    *[
        {"keys_only": True, "sort_target": target, "sort_order": "DESCEND"}
        for target in ("KEY", "VERSION", "CREATE", "MOD")
    ],
]
WITH_THE_SMALL_VALUE = [{"limit": 1}, {"limit": 1, "sort_target": "CREATE", "sort_order": "DESCEND"}]
WITH_VALUES = [{}, {"sort_target": "VALUE"}, {"max_mod_revision": 1 << 40}]


def requests(options):
    for each in options:
        for revision in (0, -1):
            yield pb.RangeRequest(**ALL, **each, revision=revision)
        yield txn(range_op(b"d/", b"d0", **each))
    for each in WITHOUT_VALUES:
        for revision in (0, -1):
            yield pb.RangeRequest(key=KEYS[3], **each, revision=revision)
    yield from ["ls", *READ_ONLY, txn(compare=COMPARES)]
    yield from [pb.PutRequest(key=KEYS[0]), pb.DeleteRangeRequest(key=KEYS[1]), txn(delete_op(KEYS[2], KEYS[9]))]


def assert_little_growth(tmp_path, fill, asked):
    costs = []
    for factor in (1, 10):
        with closing(Measured(tmp_path / str(factor))) as store:
            fill(store, factor)
            store.put([b"d/a", b"other"])
            costs.append([store.work(request) for request in asked])
    for request, (rows, size), (more_rows, larger) in zip(asked, *costs, strict=True):
        assert rows, request
        assert more_rows <= 2 * rows, request
        assert larger <= 2 * size, request


def test_values_that_are_not_returned_are_not_read(tmp_path):
    def fill(store, factor):
        store.put(KEYS, bytes(2000 * factor))

    assert_little_growth(tmp_path, fill, list(requests(WITHOUT_VALUES + WITH_THE_SMALL_VALUE)))


@pytest.mark.parametrize("is_old", [False, True])
def test_old_versions_are_not_visited(tmp_path, monkeypatch, is_old):
    def fill(store, factor):
        store.put(KEYS * 10 * factor)
        store.engine.flush()

    asked = list(requests(WITHOUT_VALUES + WITH_THE_SMALL_VALUE + WITH_VALUES))
    if is_old:  # such a revision is read from the history alone
        monkeypatch.setattr(RecentKeys, "covers", lambda self, revision: False)
    assert_little_growth(tmp_path, fill, asked)


def test_a_run_of_deleted_keys_is_crossed_once(tmp_path):
    def fill(store, factor):
        gone = [b"d/%s%04d" % (name, number) for name in (b"b", b"z") for number in range(100 * factor)]
        store.put(KEYS + gone)
        store.delete(gone)
        store.work(pb.RangeRequest(**ALL))

    assert_little_growth(tmp_path, fill, list(requests(WITHOUT_VALUES + WITH_THE_SMALL_VALUE + WITH_VALUES)))


def test_a_sweep_does_not_cross_the_keys_that_it_has_freed(tmp_path):
    def most_rows_in_a_step(count):
        with closing(Measured(tmp_path / str(count))) as store:
            keys = [b"d/m%03d" % number for number in range(count)]
            for _ in range(compaction.STEP_CHANGES + 100):
                store.put(keys)
            store.delete(keys)
            store.put([b"last"])
            store.write(pb.CompactionRequest(revision=store.keyspace.revision))
            totals = [store._counters()[0]]
            while store.keyspace.sweep():
                totals.append(store._counters()[0])
            return max(after - before for before, after in pairwise(totals))

    assert most_rows_in_a_step(30) <= 2 * most_rows_in_a_step(3)


@pytest.mark.parametrize("rows", [[], [b"x1"], [b"x1", b"x2"]])
def test_a_reverse_scan_does_not_cross_the_markers_below_its_range(tmp_path, rows):
    with closing(Measured(tmp_path)) as store:
        changes = Batch()
        for number in range(1000):
            changes.delete(b"w%04d" % number)
        for row in rows:
            changes.put(row, b"")
        store.engine.write(changes)
        before = store._counters()[0]
        assert [row for row, _ in store.engine.scan(b"x", b"y", reverse=True)] == rows[::-1]
        assert store._counters()[0] - before < 10


@pytest.mark.parametrize("names", ["ascending", "random"])
def test_a_queue_does_not_slow_down(tmp_path, names):
    dice, costs = random.Random(1), []
    with closing(Measured(tmp_path)) as store:
        waiting = []
        for number in range(660):
            waiting.append(b"d/%08d" % (number if names == "ascending" else dice.randrange(10**8)))
            store.put(waiting[-1:])
            if number in (30, 90, 590, 650):
                costs.append(store._counters()[0])
            finished(
                store.keyspace.read(METHOD_OF[pb.RangeRequest], pb.RangeRequest(**ALL, limit=1).SerializeToString())
            )
            if len(waiting) > 4:
                store.delete([waiting.pop(0)])
    assert costs[3] - costs[2] <= 2 * (costs[1] - costs[0])


def test_markers_between_live_keys_are_removed_where_reads_meet_them(tmp_path):
    keys = [b"d/%05d" % number for number in range(8000)]
    with closing(Measured(tmp_path)) as store:
        store.put(keys)
        store.delete([key for number, key in enumerate(keys) if number % 40])
        assert not store.engine.collect_garbage(0), "no read has met them"
        request = pb.RangeRequest(**ALL)
        assert store.work(request)[0] > 200 * 30
        for _ in range(1000):
            store.work(request)
            if store.engine.collect_garbage(0):
                break
        store.engine._compactions._collection.result()
        assert store.work(request)[0] < 2 * 200


def test_counts_and_the_first_and_last_keys_do_not_visit_the_range(tmp_path, monkeypatch):
    monkeypatch.setattr(key_counts, "LEAF_MAX", 16)

    def fill(store, factor):
        store.put([b"d/b%04d" % number for number in range(160 * factor)])

    asked = [pb.RangeRequest(**ALL, limit=1, sort_order="DESCEND")]
    for options in ({"count_only": True}, {"limit": 1}):
        asked += [pb.RangeRequest(**ALL, **options, revision=-1), txn(range_op(b"d/", b"d0", **options))]
    assert_little_growth(tmp_path, fill, asked)


@pytest.mark.parametrize("is_ordered", [False, True])
def test_a_past_list_steps_through_keys_that_were_written_in_order(tmp_path, is_ordered):
    keys = [b"d/%03d" % number for number in range(100)]
    if not is_ordered:  # ordered pairs, each of which suggests a run
        keys = [key for at in range(98, -1, -2) for key in keys[at : at + 2]]
    with closing(Measured(tmp_path)) as store:
        for _ in range(3):
            store.write(pb.TxnRequest(success=[put_op(key) for key in keys]))
        before = int(store.statistics()["number.db.seek"])
        store.work(pb.RangeRequest(**ALL, revision=-1))
        seeks = int(store.statistics()["number.db.seek"]) - before
        assert seeks <= (5 if is_ordered else len(keys) + 5)
