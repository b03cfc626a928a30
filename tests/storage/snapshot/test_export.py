"""Snapshots for etcd's tools: what is in their buckets. That etcd takes them is in tests/system."""

from __future__ import annotations

import hashlib
import random
import struct

import pytest

from cluster import version
from kvorum import etcd_pb2 as pb
from storage import protobuf
from storage.engine.base import Engine
from storage.keyspace import Keyspace
from storage.mvcc import deleted_keys
from storage.snapshot import export
from tests.storage.bolt_files import read
from tests.support.stores import Store, delete_op, put_op


def exported(keyspace: Keyspace) -> dict[bytes, dict[bytes, bytes]]:
    """The buckets. The checksum is right, and the size what was said."""
    size, pieces = export.snapshot(keyspace)
    data = b"".join(pieces)
    assert len(data) == size + export.CHECKSUM_BYTES
    assert hashlib.sha256(data[:size]).digest() == data[size:]
    return {name: dict(entries) for name, entries in read(data[:size]).items()}


def place(main: int, sub: int = 0, *, deleted: bool = False) -> bytes:
    return struct.pack(">QcQ", main, b"_", sub) + b"t" * deleted


def test_an_empty_store_has_all_buckets_and_nothing_in_them(engine: Engine) -> None:
    buckets = exported(Keyspace(engine))
    assert set(buckets) >= {b"key", b"lease", b"meta", b"members", b"cluster", b"auth", b"alarm"}
    assert not any(content for name, content in buckets.items() if name != b"meta")


def test_every_change_is_there_and_all_leases(store: Store) -> None:
    store.grant(77, 500)
    store.grant(-77, 600)
    for value in (b"one", b"two"):
        store.write(pb.PutRequest(key=b"a\0b", value=value, lease=77))
    store.write(pb.DeleteRangeRequest(key=b"a", range_end=b"b"))
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"")) for key in (b"x", b"y")]
    store.write(pb.TxnRequest(success=puts))
    buckets = exported(store.keyspace)
    key = {where: pb.KeyValue.FromString(kv) for where, kv in buckets[b"key"].items()}
    a = {"key": b"a\0b", "create_revision": 2, "lease": 77}
    assert key == {
        place(2): pb.KeyValue(**a, mod_revision=2, version=1, value=b"one"),
        place(3): pb.KeyValue(**a, mod_revision=3, version=2, value=b"two"),
        place(4, deleted=True): pb.KeyValue(key=b"a\0b"),
        place(5, 0): pb.KeyValue(key=b"x", create_revision=5, mod_revision=5, version=1),
        place(5, 1): pb.KeyValue(key=b"y", create_revision=5, mod_revision=5, version=1),
    }
    assert buckets[b"lease"] == {
        struct.pack(">q", 77): protobuf.int_field(b"\x08", 77) + protobuf.int_field(b"\x10", 500),
        struct.pack(">q", -77): protobuf.int_field(b"\x08", -77) + protobuf.int_field(b"\x10", 600),
    }
    index, term = store.keyspace.applied
    assert buckets[b"meta"] == {
        b"consistent_index": struct.pack(">Q", index),
        b"term": struct.pack(">Q", term),
        b"storageVersion": version.ETCD.encode(),
    }  # the version in each SnapshotResponse


@pytest.mark.parametrize("swept", [False, True])
def test_after_a_compaction_the_state_at_its_revision_is_there(store: Store, swept: bool) -> None:
    """Both before the space is given back and after: etcd goes on with the sweep where it finds it unfinished."""
    for number in range(6):
        store.write(pb.PutRequest(key=b"a", value=b"%d" % number))
    store.write(pb.DeleteRangeRequest(key=b"a"))
    store.write(pb.PutRequest(key=b"b"))
    store.write(pb.CompactionRequest(revision=5))
    if swept:
        store.sweep()
    buckets = exported(store.keyspace)
    first = 5 if swept else 2
    assert list(buckets[b"key"]) == [*map(place, range(first, 8)), place(8, deleted=True), place(9)]
    assert buckets[b"meta"][b"scheduledCompactRev"] == place(5)
    assert buckets[b"meta"].get(b"finishedCompactRev") == (place(5) if swept else None)


@pytest.mark.parametrize("seed", range(8))
def test_listed_deletions_are_exported_like_their_events(store: Store, monkeypatch, seed: int) -> None:
    """Range tombstones are alone in their revision or not, have long keys, and come from leases too."""
    monkeypatch.setattr("storage.mvcc.range_tombstones.KEYS_MAX", 2)
    rng = random.Random(seed)
    for lease in range(1, 9):
        store.grant(lease)
        for _ in range(12):
            store.put(b"k%02d" % rng.randrange(30) + b"x" * rng.choice([0, 400]), lease=rng.choice([0, lease]))
        deletion = delete_op(b"k%02d" % rng.randrange(10), b"l")
        if rng.random() < 0.3:
            store.revoke(lease)
        else:
            store.txn(success=rng.choice([[deletion], [deletion], [put_op(b"a"), deletion], [deletion, put_op(b"z")]]))
    store.sweep()
    assert any(deleted_keys.is_listed(store.keyspace.engine, one) for one in store.keyspace.tombstones.all)
    from_lists = exported(store.keyspace)
    monkeypatch.setattr(deleted_keys, "is_listed", lambda *_: False)
    assert exported(store.keyspace) == from_lists
