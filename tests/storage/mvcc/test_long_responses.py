"""A long response is built in steps of bounded work, counted while it grows, and never copied as a whole."""

from __future__ import annotations

import tracemalloc
from contextlib import closing

import pytest

from kvorum import etcd_pb2 as pb
from storage import key_values, proposal_format
from storage.engine import range_cache
from storage.engine.rocks import RocksEngine
from storage.keyspace import Result, Scan
from storage.mvcc import limits, range_tombstones, reads
from tests.storage.model import Model
from tests.support.stores import METHOD_OF, Store, answer, batch, delete_op, put_op, range_op, txn_op

SLICE_BYTES = 32 << 10
STEP_KEYS = 2 * SLICE_BYTES // reads.KEY_COST
STEP_BYTES = 4 * SLICE_BYTES
KEYS, VALUE = 1200, bytes(400)
LARGE_KEYS, LARGE_VALUE = 20, bytes(SLICE_BYTES)
ALL = {"key": b"k", "range_end": b"l"}
OPTIONS = [
    {},
    {"limit": KEYS - 1},
    {"revision": KEYS},
    {"min_mod_revision": 3},
    {"sort_target": "MOD", "sort_order": "DESCEND"},
]


@pytest.fixture(autouse=True)
def scaled_down(monkeypatch):
    for name in ("SLICE_BYTES", "LONG_BYTES", "PIECE_BYTES"):
        monkeypatch.setattr(reads, name, SLICE_BYTES)
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 10)
    monkeypatch.setattr(range_cache, "RANGE_BYTES", SLICE_BYTES)


class Measured:
    """A store and its model. It records the bytes that each step allocates, and those that it adds to the response."""

    def __init__(self, path):
        self.engine = RocksEngine(path, value_cache_bytes=0)
        self.keyspace, self.model = Store(self.engine).keyspace, Model()
        self.allocated, self.kept = [], [0]
        self.write(pb.PutRequest(key=b"first"))

    def close(self):
        self.engine.close()

    def write(self, *requests):
        """Returns the last result, and the model's response."""
        txn = self.keyspace.begin()
        index, mark = txn.index + 1, limits.MARK + proposal_format.time_record(1000, proposal_format.RESULT_COSTS)
        outcome = txn.apply(index, 1, proposal_format.pack_proposal(1, 1, index, mark, batch(*requests)))
        self.keyspace.commit(txn)
        return outcome.results[-1], [self.model.do(request) for request in requests][-1]

    def fill(self, count, value):
        self.write(*[pb.PutRequest(key=b"k%04d" % number, value=value) for number in range(count)])

    def _step(self, step):
        tracemalloc.start()
        try:
            outcome = step()
            self.allocated.append(tracemalloc.get_traced_memory()[1])
        finally:
            tracemalloc.stop()
        return outcome

    def start(self, request):
        payload = request.SerializeToString()
        return self._step(lambda: self.keyspace.read(METHOD_OF[type(request)], payload, in_parts=True))

    def check(self, request, scan, expected):
        assert isinstance(scan, Scan)
        result = None
        while result is None:
            self.kept.append(scan.kept_bytes)
            result = self._step(scan.step)
        body = b"".join(result.parts)
        assert (result.body, scan.kept_bytes) == (b"", len(body))
        assert answer(request, Result(0, result.revision, body)) == expected
        assert len(body) > 3 * STEP_BYTES
        assert max(self.allocated) <= STEP_BYTES + SLICE_BYTES
        assert max(map(len, result.parts)) <= 2 * SLICE_BYTES
        assert max(self.kept) >= len(body) - STEP_BYTES


@pytest.fixture
def measured(tmp_path):
    with closing(Measured(tmp_path)) as store:
        yield store


@pytest.mark.parametrize("options", OPTIONS, ids=str)
@pytest.mark.parametrize("in_txn", [False, True])
def test_lists(measured, options, in_txn):
    measured.fill(KEYS, VALUE)
    request = pb.RangeRequest(**ALL, **options)
    if in_txn:
        request = pb.TxnRequest(success=[pb.RequestOp(request_range=request)] * 3)
    measured.check(request, measured.start(request), measured.model.do(request))
    assert len(measured.allocated) >= (3 if in_txn else 1) * KEYS // STEP_KEYS


@pytest.mark.parametrize("revision", [0, LARGE_KEYS + 2])
def test_large_values_of_single_keys_are_loaded_one_by_one_as_of_the_start(measured, revision):
    measured.fill(LARGE_KEYS, LARGE_VALUE)
    measured.write(pb.PutRequest(key=b"later"))
    keys = [b"k%04d" % number for number in range(LARGE_KEYS)]
    assert key_values.place_of(measured.engine.get_many([b"k" + keys[0]], brief=True)[0])
    request = pb.TxnRequest(
        compare=[pb.Compare(key=key, target="VALUE", result="NOT_EQUAL", value=b"new") for key in keys],
        success=[range_op(key, revision=revision) for key in keys],
        failure=[range_op(key) for key in keys],
    )
    scan, expected = measured.start(request), measured.model.do(request)
    measured.fill(LARGE_KEYS, b"new")
    if not revision:
        measured.write(pb.CompactionRequest(revision=measured.keyspace.revision))
        while measured.keyspace.sweep():
            pass
    measured.check(request, scan, expected)


def deletions(count):
    size = KEYS // count
    return [delete_op(b"k%04d" % at, b"k%04d" % (at + size), prev_kv=True) for at in range(0, KEYS, size)]


WRITES = {
    "deletion": pb.DeleteRangeRequest(**ALL, prev_kv=True),
    "deletions": pb.TxnRequest(success=[put_op(b"a"), *deletions(3), range_op(b"a")]),
    "short deletions": pb.TxnRequest(success=deletions(100)),
    "nested": pb.TxnRequest(
        success=[txn_op(success=[range_op(b"first"), txn_op(success=[op])]) for op in deletions(2)]
    ),
    "lists around a deletion": pb.TxnRequest(
        success=[txn_op(success=[range_op(b"k", b"l")]), delete_op(b"k0", b"k0100"), range_op(b"k", b"l")]
    ),
}


@pytest.mark.parametrize("name", WRITES)
def test_writes(measured, name):
    measured.fill(KEYS, VALUE)
    result, expected = measured.write(WRITES[name])
    measured.check(WRITES[name], measured.keyspace.finish(result), expected)
