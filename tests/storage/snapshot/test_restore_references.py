"""A restore reads the references (storage/engine/references.py) that it has just written, to index the leases."""

from __future__ import annotations

import random
from contextlib import closing

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Database
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.snapshot import export, restore
from tests.storage.stored_references import VALUE, apply, stored_references
from tests.support.memory_engine import MemoryEngine


def test_a_restore_indexes_leases_of_large_values(tmp_path):
    original, keys = Keyspace(MemoryEngine()), [b"%04d" % number for number in range(60)]
    puts = [pb.PutRequest(key=key, value=VALUE + key, lease=at % 3) for at, key in enumerate(keys)]
    random.Random(1).shuffle(puts)
    apply(original, (b"", pb.LeaseGrantRequest(ID=1, TTL=60), pb.LeaseGrantRequest(ID=2, TTL=60), *puts))
    data = b"".join(export.snapshot(original)[1])
    with closing(RocksEngine.for_import(tmp_path)) as target:
        restore.restore(Database(lambda at, size: data[at : at + size], len(data)), target)
        target.flush()
    with closing(RocksEngine(tmp_path)) as store:
        restored = Keyspace(store)
        assert len(stored_references(store)) == len(keys)
        assert (restored.attached(1), restored.attached(2)) == (keys[1::3], keys[2::3])
