"""Deletions of very many keys: what they cost, and what is left of them. What they mean is tested in test_model.py."""

from __future__ import annotations

import pytest

import storage.mvcc.range_tombstones
from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Database
from storage import row_keys
from storage.engine.base import Batch, Engine
from storage.keyspace import Keyspace
from storage.snapshot import restore
from storage.snapshot.export import snapshot
from tests.storage.bolt_files import written
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store, delete_op, entry, exists, put_op, range_op

KEYS = 60


@pytest.fixture(autouse=True)
def many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage.mvcc.range_tombstones, "KEYS_MAX", 20)


def fill(store: Store, lease: int = 0) -> None:
    for number in range(KEYS):
        store.put(b"k%03d" % number, bytes(100), lease=lease)


class Counting(MemoryEngine):
    written = 0

    def write(self, batch: Batch) -> None:
        super().write(batch)
        self.written = len(batch.rows) + len(batch.ranges)


@pytest.mark.parametrize("how", ["range", "txn", "lease"])
def test_it_writes_a_few_rows_however_many_keys_there_are(how: str) -> None:
    engine = Counting()
    store = Store(engine)
    store.grant(7)
    fill(store, 7)
    before = store.keyspace.revision
    if how == "range":
        assert store.delete(b"k", b"l").deleted == KEYS
    elif how == "txn":
        response = store.txn(success=[put_op(b"a"), delete_op(b"k", b"l", prev_kv=True), put_op(b"z")])
        assert response.responses[1].response_delete_range.deleted == KEYS
        assert len(response.responses[1].response_delete_range.prev_kvs) == KEYS
    else:
        store.revoke(7)
    assert engine.written < 20
    assert store.keyspace.revision == before + 1
    assert store.keys() == ([b"a", b"z"] if how == "txn" else [])
    assert len(store.keys(revision=before)) == KEYS


@pytest.mark.parametrize("lease", [0, 7])
@pytest.mark.parametrize("beyond", [0, 1])
def test_a_compaction_frees_everything(store: Store, lease: int, beyond: int) -> None:
    """The values at once, also if the deletion is the newest revision: this is how users make room."""
    store.grant(7)
    empty = store.keyspace.size_bytes
    fill(store, lease)
    store.revoke(7) if lease else store.delete(b"k", b"l")
    for number in range(beyond):
        store.put(b"later", b"%d" % number)
    store.compact(store.keyspace.revision)
    store.sweep()
    left = store.keyspace.size_bytes - empty
    assert left < 200 if beyond else left <= row_keys.CHANGE_BYTES * (KEYS + 1)
    assert len(list(store.engine.scan(b"r", b"s"))) == 1
    store.put(b"later", b"")
    store.compact(store.keyspace.revision)
    store.sweep()
    assert not list(store.engine.scan(b"s", b"t"))
    assert len(list(store.engine.scan(b"h", b"i"))) == 1


@pytest.mark.parametrize("swept", [False, True])
def test_a_snapshot_has_a_deletion_for_each_key(store: Store, swept: bool) -> None:
    store.grant(7)
    fill(store, 7)
    store.txn(success=[put_op(b"a"), delete_op(b"k01", b"k05"), put_op(b"z")])
    store.put(b"k011", b"again", lease=7)
    store.revoke(7)
    if swept:
        store.compact(store.keyspace.revision - 2)
        store.sweep()
    data = b"".join(snapshot(store.keyspace)[1])
    engine = MemoryEngine()
    restore.restore(Database(lambda at, size: data[at : at + size], len(data)), engine)
    restored = Store(engine)
    buckets = {name: list(Database.from_bytes(data).entries(name)) for name in (b"key", b"lease", b"meta")}
    as_in_etcd = MemoryEngine()
    restore.restore(Database.from_bytes(written(buckets)), as_in_etcd)
    assert not Keyspace(as_in_etcd).tombstones.all
    positions = [[(one.main, one.sub) for one in each.keyspace.tombstones.all] for each in (restored, store)]
    assert positions[0] == [position for position in positions[1] if position[0] > store.keyspace.compacted]
    for revision in range(max(store.keyspace.compacted, 1), store.keyspace.revision + 1):
        read = {"key": b"\0", "end": b"\0", "revision": revision}
        assert restored.range(**read) == Store(as_in_etcd).range(**read) == store.range(**read)


def test_the_answer_takes_slices_and_is_made_only_for_its_caller(engine: Engine) -> None:
    keyspace = Keyspace(engine)
    puts = [pb.PutRequest(key=b"%05d" % number) for number in range(5000)]
    delete = pb.DeleteRangeRequest(key=b"0", range_end=b"1", prev_kv=True)
    results = []
    for index, requests in enumerate((puts, [delete], puts, [delete]), 1):
        turn = keyspace.begin()
        results.append(turn.apply(index, 1, entry(index, *requests), needs_results=index == 2).results)
        keyspace.commit(turn)
    assert results[3][0].steps is None
    scan, steps = keyspace.finish(results[1][0]), 1
    while (result := scan.step()) is None:
        steps += 1
    assert steps > 2
    response = pb.DeleteRangeResponse.FromString(result.body)
    assert (response.deleted, len(response.prev_kvs), result.revision) == (5000, 5000, 5002)
    assert not list(engine.scan(b"k", b"l"))


@pytest.mark.parametrize("earlier", ["deletion", "put and deletion", "read between two range tombstones"])
def test_previous_value_of_a_key_that_is_put_after_a_range_tombstone(earlier, monkeypatch):
    """It is the key's state before the request, not that of the last commit or of a cached lookup."""
    monkeypatch.setattr(storage.mvcc.range_tombstones, "KEYS_MAX", 0)
    store = Store()
    for key in (b"a", b"m", b"z"):
        store.put(key, b"committed")
    stored = store.range(b"z").kvs[0].SerializeToString()
    last = pb.TxnRequest(success=[delete_op(b"a", b"b"), put_op(b"z")])
    twice = [delete_op(b"m", b"\0"), range_op(b"z"), delete_op(b"a", b"\0"), put_op(b"z")]
    requests, prev = {
        "deletion": ([pb.DeleteRangeRequest(key=b"z"), last], b""),
        "put and deletion": ([pb.PutRequest(key=b"z"), pb.DeleteRangeRequest(key=b"z"), last], b""),
        "read between two range tombstones": (
            [pb.TxnRequest(compare=[exists(b"missing")], failure=twice)],  # the keys of `failure` are not prefetched
            stored,
        ),
    }[earlier]
    assert store.outcome(*requests)[1][-1].prev == prev
