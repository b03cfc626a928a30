"""Exports a store as a snapshot file for etcd's own tools: `etcdutl snapshot restore` reads it.

    r  changes    ──▶ bucket key      main u64 BE _ sub u64 BE [t]  ->  KeyValue, only the key for a deletion
    l  leases     ──▶ bucket lease    id u64 BE  ->  Lease{ID, TTL, RemainingTTL}
    m  alarms     ──▶ bucket alarm    AlarmMember  ->  nothing
    a  users      ──▶ buckets auth, authRoles, authUsers, as they are
    m  state      ──▶ bucket meta     consistent_index, term, scheduledCompactRev, finishedCompactRev,
                                      storageVersion
    m  cluster    ──▶ bucket members  id in hex  ->  JSON{id, peerURLs}; empty while the cluster has its first members
    r  deletions  ──▶ bucket kvorum_deletions   main u64 BE _ sub u64 BE  ->  Event, as it is stored
       etcd's other buckets exist and are empty. A restore defines new members, and only checks them against `members`

In the bucket `key`, a range tombstone is a deletion for each key. HashKV tells the two apart, so `kvorum_deletions` has
the stored deletions of each revision after the compaction that has a range tombstone. The bucket is omitted if there is
no such revision. etcd and earlier releases ignore it.

The SHA-256 of the database follows the database, and the tools check it. Revisions, versions, leases and the history
that isn't compacted are the same in the file as in the store. The store is read twice, the first time to find the size,
and must not change meanwhile.

The letters on the left are the store's tables (storage/row_keys.py). A *range tombstone* is a single stored change that
deletes many keys. Pure.
"""

from __future__ import annotations

import hashlib
import json
import struct
from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import Final

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Entry
from storage import protobuf, row_keys, tags
from storage.engine.base import Engine
from storage.keyspace import Keyspace
from storage.mvcc import deleted_keys
from storage.mvcc.history import revision_changes
from storage.mvcc.range_tombstones import is_uncovered
from storage.snapshot import bolt

CHECKSUM_BYTES = 32
STORAGE_VERSION = "3.7.0"
"""The version of etcd whose schema the file has. etcd 3.6 starts from it after `etcdutl migrate`; 3.5.1 ignores it."""
DELETIONS = b"kvorum_deletions"

_REVISION = struct.Struct(">QcQ")
_U64 = struct.Struct(">Q")
_MASK = (1 << 64) - 1
_EMPTY = (b"cluster", b"members_removed")
_PUT: Final[int] = protobuf.put_event(b"")[0]
_SEPARATOR: Final = b"_\0\0\0\0"
"""The bytes between the revision and the 32-bit sub-revision in a key of etcd's bucket `key`.

They are an underscore, and four zeros that widen the sub-revision to etcd's 64 bits.
"""


def snapshot(keyspace: Keyspace) -> tuple[int, Iterator[bytes]]:
    """Export the keyspace. Returns the database's size, and its bytes in pieces of some KiB, followed by the checksum.

    Finding the size takes about a third of the time, before this returns.
    """
    buckets: dict[bytes, bolt.Source] = dict.fromkeys(_EMPTY, list)
    buckets[b"key"] = lambda: _changes(keyspace)
    buckets[b"lease"] = lambda: _leases(keyspace)
    buckets[b"alarm"] = lambda: sorted((alarm.SerializeToString(), b"") for alarm in keyspace.alarms.listed())
    buckets[b"members"] = lambda: sorted(_members(keyspace))
    buckets[b"meta"] = lambda: sorted(_meta(keyspace))
    for name, rows in row_keys.AUTH.items():
        buckets[name] = partial(_auth, keyspace.engine, *rows)
    tombstone_revisions = sorted(
        {tombstone.main for tombstone in keyspace.tombstones.all if tombstone.main > keyspace.compacted}
    )
    if tombstone_revisions:
        buckets[DELETIONS] = partial(_deletions, keyspace.engine, tombstone_revisions)
    plan = bolt.plan(buckets)
    return plan.size, _checked(bolt.pages(buckets, plan))


def _checked(pages: Iterator[bytes]) -> Iterator[bytes]:
    checksum = hashlib.sha256()
    for page in pages:
        checksum.update(page)
        yield page
    yield checksum.digest()


def _changes(keyspace: Keyspace) -> Iterator[Entry]:
    """Yield the entries of bucket `key`: all changes in the store's history, in order.

    A revision with a range tombstone is expanded into single deletions. Old changes that an unfinished compaction has
    exposed, by deleting their successors first, are left out.
    """
    tombstones = keyspace.tombstones
    tombstone_revisions = {_U64.pack(tombstone.main) for tombstone in tombstones.all}
    uncovered = tombstones.uncovered
    last = b""
    for row, event in keyspace.engine.scan(row_keys.REVISIONS, row_keys.REVISIONS_END):
        revision = row[1:9]
        if not tombstone_revisions or revision not in tombstone_revisions:
            if not (uncovered and is_uncovered(uncovered, _history_key(row, event))):
                yield _change(b"".join([revision, _SEPARATOR, row[9:]]), event)
        elif revision != last:  # in etcd, each deleted key has its own sub-revision
            last = revision
            yield from _expanded(keyspace, row_keys.revision_position(row)[0])


def _expanded(keyspace: Keyspace, main: int) -> Iterator[Entry]:
    """Yield the entries of bucket `key` for revision `main`, which has a range tombstone: one deletion per key.

    If the tombstone is the revision's only change, and the store has finished its list of the deleted keys, that list
    is read directly, which saves building an event for each key.
    """
    engine = keyspace.engine
    tombstone = next(stored for stored in keyspace.tombstones.all if stored.main == main)
    later = engine.first(row_keys.revision_key(main, 1), row_keys.revision_key(main + 1, 0))
    if later is None and deleted_keys.is_listed(engine, tombstone):
        for at, listed in enumerate(deleted_keys.listed(engine, tombstone)):
            yield _deletion(_REVISION.pack(main, b"_", at), row_keys.history_user_key(listed))
        return
    singles = chain.from_iterable(revision_changes(engine, keyspace.tombstones, main, 0, prev=False))
    for at, change in enumerate(singles):
        yield _change(_REVISION.pack(main, b"_", at), change.event)


def _history_key(row: bytes, event: bytes) -> bytes:
    main, sub = row_keys.revision_position(row)
    return row_keys.history_key(protobuf.event_key(event), main, sub)


def _change(key: bytes, event: bytes) -> Entry:
    if event[0] == _PUT:
        return key, protobuf.event_kv(event)
    return _deletion(key, protobuf.event_key(event))


def _deletion(key: bytes, user_key: bytes) -> Entry:
    return key + b"t", protobuf.field(tags.KEY_VALUE_KEY, user_key)


def _deletions(engine: Engine, revisions: list[int]) -> Iterator[Entry]:
    for main in revisions:
        for row, event in engine.scan(row_keys.revision_key(main, 0), row_keys.revision_key(main + 1, 0)):
            if protobuf.is_deletion(event):
                yield _REVISION.pack(main, b"_", row_keys.revision_position(row)[1]), event


def _auth(engine: Engine, start: bytes, end: bytes) -> Iterator[Entry]:
    for key, value in engine.scan(start, end):
        yield key[len(start) :], value


def _leases(keyspace: Keyspace) -> Iterator[Entry]:
    leases = keyspace.leases
    for id in sorted(leases.granted, key=lambda id: id & _MASK):
        lease = pb.LeaseState(ID=id, TTL=leases.granted[id], remaining_TTL=leases.remaining.get(id, 0))
        yield _U64.pack(id & _MASK), lease.SerializeToString()


def _members(keyspace: Keyspace) -> Iterator[Entry]:
    for id, member in keyspace.membership.members.items():
        yield b"%x" % id, json.dumps({"id": id, "peerURLs": list(member.peerURLs)}).encode()


def _meta(keyspace: Keyspace) -> Iterator[Entry]:
    index, term = keyspace.applied
    yield b"consistent_index", _U64.pack(index)
    yield b"term", _U64.pack(term)
    yield b"storageVersion", STORAGE_VERSION.encode()
    if keyspace.compacted >= 0:
        yield b"scheduledCompactRev", _REVISION.pack(keyspace.compacted, b"_", 0)
    if keyspace.swept > 0:
        yield b"finishedCompactRev", _REVISION.pack(keyspace.swept, b"_", 0)
