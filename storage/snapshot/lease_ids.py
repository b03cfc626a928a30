"""Gives every lease of a store a new ID, after a recovery that may have lost writes.

A holder that renews its lease then gets "lease not found", so it notices that its locks are gone. Nobody renews the new
ID, so the keys expire after one full TTL. Until then they exclude other clients, as long as a holder that is cut off
can still trust its last renewal.

The latest change of each attached key is rewritten in place, and keeps its revisions and version. Earlier changes keep
the old ID. The new IDs depend only on the old ones and the salt, so all members get the same rows.

The work takes many batches, so the caller must not let a node use the store after a crash. It must also reopen the
engine before it reads values, whose caches assume that a change is never rewritten. Pure.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace

from kvorum import etcd_pb2 as pb
from storage import protobuf, row_keys, store_state
from storage.engine.base import Batch, Engine
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.snapshot.change_rows import BATCH_BYTES
from storage.state import leases


def replace_all(engine: Engine, salt: bytes) -> None:
    """Give every lease a new ID, derived from its old one and `salt`, and move its keys to it.
    Raises the engine's errors."""
    keyspace = Keyspace(engine)
    # Finish the cleanup after mass deletions (range tombstones). Until then, the lease index lists deleted keys.
    while keyspace.tombstones.unclean:
        keyspace.sweep()
    # A new ID must not be 0 (no lease), an existing one, or one that a range tombstone names.
    taken = {0, *keyspace.leases.granted, *(tombstone.lease for tombstone in keyspace.tombstones.all)}
    batch = Batch()
    size = keyspace.state.size
    for old, ttl in sorted(keyspace.leases.granted.items()):
        new = _unused_id(salt, old, taken)
        taken.add(new)
        changes = leases.Changes(keyspace.leases, batch)
        changes.grant(new, ttl, 0)
        changes.end(old)
        for key in keyspace.leases.scan(old):
            size += _move_key(engine, batch, key, old, new)
            if batch.size > BATCH_BYTES:
                engine.write(batch)
                batch = Batch()
    batch.put(row_keys.STATE, store_state.pack_state(replace(keyspace.state, size=size)))
    engine.write(batch)


def _unused_id(salt: bytes, old: int, taken: set[int]) -> int:
    """A new lease ID that is derived from `old` and `salt`, and is not in `taken`. It is positive, like those that the
    server chooses."""
    digest = b"%d %b" % (old, salt)
    new = 0
    while new in taken:
        digest = hashlib.sha256(digest).digest()
        new = int.from_bytes(digest[:8], "big") >> 1
    return new


def _move_key(engine: Engine, batch: Batch, key: bytes, old: int, new: int) -> int:
    """Attach the key to lease `new`. Returns by how many bytes its KeyValue has grown."""
    before = engine.get(row_keys.LATEST + key)
    newest = engine.first(row_keys.history_start(key), row_keys.history_end(key))
    if before is None or newest is None:
        raise StoreDamaged(f"a key of lease {old:x} is missing")
    parsed = pb.KeyValue.FromString(before)
    parsed.lease = new
    kv = parsed.SerializeToString()
    event = protobuf.put_event(kv)
    batch.put(row_keys.LATEST + key, kv)
    batch.put(row_keys.revision_key_of(newest[0]), event)
    batch.put(newest[0], row_keys.history_head(event[: -len(kv)], new))
    batch.delete(leases.key_of_lease(old, key))
    batch.put(leases.key_of_lease(new, key), b"")
    return len(kv) - len(before)
