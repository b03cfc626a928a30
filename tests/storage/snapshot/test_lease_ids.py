"""New lease IDs in a store."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from storage import formats
from storage.engine.rocks import RocksEngine
from storage.mvcc import range_tombstones
from storage.mvcc.reads import run_steps
from storage.snapshot import export, lease_ids, restore
from tests.support.filled_stores import opened, random_writes
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store


def test_only_the_ids_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease_ids, "BATCH_BYTES", 500)
    source = Store()
    random_writes(source, 1)
    source.put(b"large", bytes(5000), lease=5)
    size, pieces = export.snapshot(source.keyspace)
    with closing(RocksEngine(tmp_path / "store")) as engine:
        restore.restore(opened(b"".join(pieces)[:size]), engine)
        lease_ids.replace_all(engine, b"salt")
        engine.flush()
    with closing(RocksEngine(tmp_path / "store")) as engine:
        store, old = Store(engine), source.keyspace.leases.granted
        assert store.keyspace.state.format == formats.STORE_COMPRESSED
        by_ttl = {ttl: id for id, ttl in store.keyspace.leases.granted.items()}
        assert old.keys().isdisjoint(by_ttl.values())
        expected = source.range(b"\0", b"\0").kvs
        for kv in expected:
            kv.lease = kv.lease and by_ttl[old[kv.lease]]
        assert store.range(b"\0", b"\0").kvs == expected
        assert not run_steps(store.keyspace.state_hashes()).inconsistent
        size, pieces = export.snapshot(store.keyspace)
        restore.restore(opened(b"".join(pieces)[:size]), again := MemoryEngine())
        assert Store(again).range(b"\0", b"\0").kvs == expected
        assert Store(again).keyspace.size_bytes == store.keyspace.size_bytes
        for id in by_ttl.values():
            store.revoke(id)
        assert store.keys() == [kv.key for kv in expected if not kv.lease]


def test_keys_under_a_range_tombstone_stay_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 2)
    store = Store()
    store.grant(5)
    for key in (b"a", b"b", b"c", b"d", b"z"):
        store.put(key, lease=5)
    store.delete(b"a", b"e")
    assert store.keyspace.tombstones.unclean
    lease_ids.replace_all(store.engine, b"")
    store = Store(store.engine)
    (id,) = store.keyspace.leases.granted
    assert store.keys() == store.keyspace.attached(id) == [b"z"]


def test_the_ids_depend_on_the_salt_and_never_return() -> None:
    def id_after(*salts: bytes) -> int:
        store = Store()
        store.grant(5)
        for salt in salts:
            lease_ids.replace_all(store.engine, salt)
        return min(Store(store.engine).keyspace.leases.granted)

    assert id_after(b"a") == id_after(b"a")
    assert len({5, id_after(b"a"), id_after(b"b"), id_after(b"a", b"a")}) == 4
