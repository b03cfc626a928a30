"""A restore into RocksDB, compared with one into the model of an engine."""

from __future__ import annotations

import random
from contextlib import closing
from pathlib import Path

import pytest

from kvorum.wire import Method
from storage import row_keys
from storage.engine import blob_files, rocks_tables
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.sizes.memory import SIZES
from storage.snapshot import export, restore
from tests.storage.stored_references import stored_references
from tests.support.filled_stores import opened
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store, contents, delete_op, finished, put_op


@pytest.fixture(autouse=True)
def small_thresholds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.mvcc.range_tombstones.KEYS_MAX", 8)
    monkeypatch.setattr("storage.snapshot.change_rows.BATCH_BYTES", 4000)
    monkeypatch.setattr(SIZES, "import_memtable", 64 << 10)


def original(seed: int) -> Store:
    """Has re-created keys, long ones, large values, range tombstones of ranges and leases, and perhaps a compaction."""
    rng, store = random.Random(seed), Store()
    prefixes = b"a", b"b\0", b"\xff" + b"long" * 100

    def key() -> bytes:
        return rng.choice(prefixes) + b"%d" % rng.randrange(30)

    def value() -> bytes:
        return rng.randbytes(rng.choice([0, 20, 20, 20, rng.randrange(980, 1030), 5000]))

    for lease in (1, 2, -3):
        store.grant(lease)
    for step in range(1, 481):
        if step % 160 == 80:
            prefix = rng.choice(prefixes)
            store.txn(success=[put_op(b"c", value()), delete_op(prefix, prefix + b"\xff"), put_op(b"d", value())])
        elif step == 380:
            store.revoke(2)
            store.grant(2)
        elif rng.random() < 0.15:
            store.delete(key())
        else:
            store.put(key(), value(), lease=rng.choice([0, 1, 2, 2, -3]))
    if seed % 3:
        store.compact(store.keyspace.revision // 3)
    if seed % 3 == 2:
        store.sweep()
    return store


def exported(keyspace: Keyspace) -> bytes:
    return b"".join(export.snapshot(keyspace)[1])


def hash_kv(keyspace: Keyspace) -> bytes:
    result = finished(keyspace.read(Method.HASH_KV, b""))
    assert not result.status
    return result.body


@pytest.mark.soak(except_every=10)
@pytest.mark.parametrize("seed", range(20))
def test_the_store_has_the_rows_of_the_model(tmp_path: Path, seed: int) -> None:
    source, model = original(seed), MemoryEngine()
    assert {bool(tombstone.lease) for tombstone in source.keyspace.tombstones.all} == {False, True}
    data = exported(source.keyspace)
    expected = restore.restore(opened(data), model)
    path = tmp_path / "store"
    with closing(RocksEngine.for_import(path)) as engine:
        batches: list[int] = []
        assert restore.restore(opened(data), engine, progress=batches.append) == expected
        engine.flush()
    assert len(batches) > 20
    assert (path / "LOG").read_text().count("Write Buffer Full") > 1
    for table in path.glob("*.sst"):  # as before it is sent to another member
        with open(table, "rb") as file:
            rocks_tables.verify(table, file.fileno())
    with closing(RocksEngine(path)) as store:
        assert contents(store) == contents(model)
        restored = Keyspace(store)
        assert hash_kv(restored) == hash_kv(source.keyspace)
        assert exported(restored) == exported(Keyspace(model))
        large = [event for _, event in model.scan(b"r", b"s") if len(event) >= row_keys.LARGE_BYTES]
        saved = sum(map(blob_files.saved_bytes, path.glob("*.blob")))
        assert store.blob_bytes().total + saved >= sum(map(len, large))
        assert stored_references(store)
