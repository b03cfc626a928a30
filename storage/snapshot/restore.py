"""Builds a new store from a snapshot of kvorum or etcd: the inverse of storage/snapshot/export.py.

    bucket key     main u64 BE _ sub u64 BE [t]  ->  KeyValue    ──▶ r changes, h history, c to compact, k latest
    bucket kvorum_deletions                                      ──▶ replaces the deletions of its revisions in `key`
    bucket lease   id u64 BE  ->  Lease{ID, TTL, RemainingTTL}   ──▶ l leases, and then the keys that k attaches to them
    bucket alarm   AlarmMember  ->  nothing                      ──▶ m alarms
    bucket meta    scheduledCompactRev, finishedCompactRev       ──▶ m state and sweep
    buckets auth, authUsers, authRoles                           ──▶ a  users, roles and permissions, as they are
    the rest       the old cluster's members and its log position, which the new cluster does not need

The letters on the right are the store's tables (storage/row_keys.py). A *range tombstone* deletes many keys as one
change. The bucket `key` has etcd's single deletions in its place, and kvorum_deletions has the original.

Revisions, versions, leases, the history since the compaction and HashKV are the same as in the original. An alarm keeps
the id of the member that raised it, as after `etcdutl snapshot restore`, and stays active until an operator disarms it.

The applied index of the store is RESTORED, the entry that represents the snapshot in the new cluster's log. What is
written depends only on the snapshot and the arguments, so members restored from one file begin with the same store.

The state is written last, so a crash leaves a store without one. The caller must not let a node use such a store
(cluster/datadir/restore/from_snapshot.py). Memory holds the leases and one batch, whatever the number of keys. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from itertools import groupby
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Damaged, Database, Entry
from storage import protobuf, row_keys, store_state
from storage.engine.base import Batch, Engine
from storage.log.entry import RESTORED
from storage.mvcc.range_tombstones import tombstone_of
from storage.snapshot.change_rows import ChangeRows
from storage.snapshot.export import DELETIONS
from storage.state import auth
from storage.state.alarms import Alarms
from storage.state.alarms import Changes as AlarmChanges
from storage.state.leases import Changes as LeaseChanges
from storage.state.leases import Leases

_REVISION: Final = struct.Struct(">QcQ")
_REVISION_BYTES: Final[int] = _REVISION.size
_parse_kv: Final = pb.KeyValue.FromString
_ID = struct.Struct(">q")
_REVISION_MAX = (1 << 63) - 1


class Found(NamedTuple):
    """A summary of a restored store: its revision, and its numbers of changes and leases."""

    revision: int
    changes: int
    leases: int


def restore(
    snapshot: Database,
    engine: Engine,
    *,
    bump: int = 0,
    mark_compacted: bool = False,
    with_alarms: bool = True,
    progress: Callable[[int], None] = lambda changes: None,
) -> Found:
    """Fill an empty engine from a snapshot, in one pass over the snapshot's keys.

    Args:
      bump: added to the snapshot's revision.
      mark_compacted: the store counts as compacted at its revision, so nothing older can be read or watched.
      with_alarms: the snapshot's alarms are active in the store.
      progress: called after each batch with the number of changes written.
    Raises Damaged if the snapshot holds data that neither etcd nor kvorum writes. The engine is then partly filled.
    """
    if b"key" not in snapshot.buckets:
        raise Damaged("it has no keys: it is not a snapshot of etcd or kvorum")
    try:
        meta = dict(snapshot.entries(b"meta"))
        scheduled, finished = (_compaction(meta.get(name)) for name in (b"scheduledCompactRev", b"finishedCompactRev"))
        swept = max(finished, 0)
        compacted = max(scheduled, finished)
        granted = _leases(snapshot, engine)
        rows = ChangeRows(engine, swept)
        newest = _changes(snapshot, rows, compacted, granted, progress)
        rows.attach_keys(granted)
        if with_alarms:
            _alarms(snapshot, engine)
        _auth(snapshot, engine)
    except (DecodeError, UnicodeDecodeError, struct.error, OverflowError) as error:
        raise Damaged(f"it contains invalid data: {error}") from error
    revision = max(newest, compacted, 1)  # a compaction may have removed the newest change
    state = bumped(store_state.State(*RESTORED, revision, compacted, rows.size, rows.format), bump, mark_compacted)
    batch = Batch()
    batch.put(row_keys.SWEEP, store_state.pack_sweep(store_state.Sweep(swept, swept)))
    batch.put(row_keys.STATE, store_state.pack_state(state))
    engine.write(batch)
    return Found(state.revision, rows.count, len(granted))


def bumped(state: store_state.State, bump: int, mark_compacted: bool) -> store_state.State:
    """The state with `bump` added to its revision and, with `mark_compacted`, compacted at that revision. Raises
    Damaged if the revision is then too large."""
    revision = state.revision + bump
    if revision > _REVISION_MAX:
        raise Damaged(f"revision {revision} exceeds the range of etcd's API")
    compacted = revision if mark_compacted else state.compacted
    return store_state.State(*RESTORED, revision, compacted, state.size, state.format)


def _changes(
    snapshot: Database, rows: ChangeRows, compacted: int, granted: set[int], progress: Callable[[int], None]
) -> int:
    """Write the changes in the snapshot's bucket `key` to `rows`. Returns the newest revision."""
    ended = {pb.Event.FromString(event).kv.lease for _, event in snapshot.entries(DELETIONS)}
    # The history records a put's lease only if that lease still exists, or a stored deletion names it.
    known_leases = granted | ended
    # The next revision with a range tombstone is kept at hand with its stored deletions. It is -1 if none is left.
    stored_deletions = _stored_deletions(snapshot, compacted)
    tombstone_revision, deletions = next(stored_deletions, (-1, {}))
    main = 0
    for revision, changes in groupby(snapshot.entries(b"key"), _revision_of):
        main = int.from_bytes(revision, "big")
        if main == tombstone_revision:
            _large_revision(rows, main, changes, deletions, known_leases)
            tombstone_revision, deletions = next(stored_deletions, (-1, {}))
        else:
            for revision_key, kv in changes:
                _change(rows, main, _REVISION.unpack_from(revision_key)[2], revision_key, kv, known_leases)
                if rows.full:
                    rows.write()
                    progress(rows.count)
    if deletions:
        raise Damaged(f"it has a range tombstone at revision {tombstone_revision}, but no changes")
    return main


def _revision_of(change: Entry) -> bytes:
    if len(change[0]) < _REVISION_BYTES:
        raise Damaged(f"{change[0]!r} is not a revision")
    return change[0][:8]


def _change(rows: ChangeRows, main: int, sub: int, revision_key: bytes, kv: bytes, leases: set[int]) -> None:
    """Write one entry of the bucket `key` to `rows`, as a put or, if `revision_key` ends in "t", as a deletion.

    A put's lease is recorded in the history only if it is among `leases`.
    """
    if not kv:  # `etcdutl snapshot restore --bump-revision` leaves a revision without a key
        return
    change = _parse_kv(kv)
    if len(revision_key) == _REVISION_BYTES:
        # Readers expect exactly the bytes that a put writes here, because they look at offsets in them.
        if change.mod_revision != main or change.SerializeToString() != kv:
            raise Damaged(f"the change at revision {main} is not one that etcd writes")
        lease = change.lease
        rows.put(main, sub, change.key, kv, lease if lease and lease in leases else 0, change.version)
    elif revision_key[_REVISION_BYTES:] == b"t":
        rows.delete(main, sub, change.key)
    else:
        raise Damaged(f"{revision_key!r} is not a revision")


def _stored_deletions(snapshot: Database, compacted: int) -> Iterator[tuple[int, dict[int, bytes]]]:
    """Yield each revision after `compacted` that has a range tombstone, with its deletion events by sub-revision.

    They come from the bucket kvorum_deletions. etcd keeps that bucket without updating it, so it can list revisions
    that have been compacted since.
    """
    for main, entries in groupby(snapshot.entries(DELETIONS), lambda entry: int(_REVISION.unpack(entry[0])[0])):
        if main > compacted:
            yield main, {_REVISION.unpack(position)[2]: event for position, event in entries}


def _large_revision(
    rows: ChangeRows, main: int, changes: Iterator[Entry], deletions: dict[int, bytes], leases: set[int]
) -> None:
    """Write revision `main`, which has range tombstones, with the sub-revisions that it had in the original store.

    The deletions come from `deletions`, by sub-revision, and replace etcd's single deletions in `changes`. The puts in
    `changes` take the remaining sub-revisions, in order.
    """
    puts = (change for change in changes if len(change[0]) == _REVISION_BYTES)
    sub = 0
    while True:
        event = deletions.pop(sub, b"")
        if event.startswith(protobuf.RANGE_TOMBSTONE_TYPE) and tombstone_of(event, sub).main == main:
            rows.delete_many(tombstone_of(event, sub))
        elif event.startswith(protobuf.DELETE_TYPE):
            rows.delete(main, sub, pb.Event.FromString(event).kv.key)
        elif not event and (put := next(puts, None)):
            _change(rows, main, sub, *put, leases)
        # An invalid event, or deletions at later sub-revisions with no put left to fill this one.
        elif event or deletions:
            raise Damaged(f"the deletions at revision {main} are not those that kvorum writes")
        else:
            return
        sub += 1
        if rows.full:
            rows.write()


def _leases(snapshot: Database, engine: Engine) -> set[int]:
    """Write the leases without their keys. Returns their ids."""
    batch = Batch()
    changes = LeaseChanges(Leases(engine), batch)
    granted = set[int]()
    for key, value in snapshot.entries(b"lease"):
        (id,) = _ID.unpack(key)
        lease = pb.LeaseState.FromString(value)
        ttl = lease.TTL
        remaining = lease.remaining_TTL
        if not id or id != lease.ID or ttl <= 0 or not 0 <= remaining <= ttl:
            raise Damaged(f"lease {id:x} is not one that etcd writes")
        changes.grant(id, ttl, 0)
        if remaining:
            changes.checkpoint(id, remaining)
        granted.add(id)
    engine.write(batch)
    return granted


def _alarms(snapshot: Database, engine: Engine) -> None:
    batch = Batch()
    changes = AlarmChanges(Alarms(engine), batch)
    for key, _ in snapshot.entries(b"alarm"):
        alarm = pb.AlarmMember.FromString(key)
        changes.apply(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm))
    engine.write(batch)


def _auth(snapshot: Database, engine: Engine) -> None:
    batch = Batch()
    for bucket, (start, _) in row_keys.AUTH.items():
        for key, value in snapshot.entries(bucket):
            batch.put(start + key, value)
    engine.write(batch)
    auth.stored(engine)  # fails if the rows are malformed


def _compaction(revision_key: bytes | None) -> int:
    """Decode the revision of a compaction from its value in the bucket `meta`; -1 if there was none."""
    return -1 if revision_key is None else int(_REVISION.unpack(revision_key)[0])
