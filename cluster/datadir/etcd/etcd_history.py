"""Compares the history of the keys in a snapshot with that in etcd's database.

A snapshot *continues* the database if it is the same state or a later one. Revisions show that for snapshots of etcd
and of kvorum, and across restores, which reset Raft's indexes and change the IDs. The bucket `key` has one row for each
change, so the two must have the same rows up to the database's revision, except for those that one has compacted. Pure.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from itertools import groupby

from google.protobuf.message import DecodeError

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Damaged, Database


def difference(snapshot: Database, own: Database) -> str:
    """Why `snapshot` does not continue the database `own`, as the rest of a sentence about the snapshot; "" if it does.
    Raises Damaged."""
    own_revision = revision(own)
    snapshot_revision = revision(snapshot)
    if snapshot_revision < own_revision:
        return f"is older: it has revision {snapshot_revision}, and etcd has reached {own_revision}"
    # A row may be in only one of the two if the other has compacted its revision.
    compacted_by_other = {True: _compacted(snapshot), False: _compacted(own)}
    has_common_change = False
    rows = heapq.merge(_changes(own, is_own=True), _changes(snapshot, is_own=False))
    for position, group in groupby(rows, lambda row: row[0]):
        main = _main(position)
        if main > own_revision:
            break
        (_, is_own, change), *other = group
        if not (_is_same(change, other[0][2]) if other else main <= compacted_by_other[is_own]):
            return f"is of another cluster or timeline: the two differ at revision {main}"
        has_common_change |= bool(other)
    if own_revision > 1 and not has_common_change and not _is_of_kvorum(snapshot) and _has_other_members(snapshot, own):
        return "is of another cluster: the two have no member and no change in common"
    return ""


def revision(database: Database) -> int:
    """The database's revision. A compaction may have removed the newest change. Raises Damaged."""
    newest = max((_main(leaf[-1][0]) for leaf in database.leaves(b"key") if leaf), default=1)
    return max(newest, _compacted(database))


def shares_log(snapshot: Database, own: Database) -> bool:
    """Whether etcd has written both with the same Raft log, so that their indexes can be compared."""
    return not _is_of_kvorum(snapshot) and not _has_other_members(snapshot, own)


def _is_of_kvorum(database: Database) -> bool:
    """Whether kvorum has written the snapshot. With a storage version, etcd also has a cluster version."""
    return b"storageVersion" in dict(database.entries(b"meta")) and not any(database.entries(b"cluster"))


def _has_other_members(snapshot: Database, own: Database) -> bool:
    """Whether both list members, but no present or removed one is in both. A very young database lists none."""
    theirs = _member_ids(snapshot)
    ours = _member_ids(own)
    return bool(theirs and ours) and theirs.isdisjoint(ours)


def _member_ids(database: Database) -> set[bytes]:
    return {id for bucket in (b"members", b"members_removed") for id, _ in database.entries(bucket)}


def _changes(database: Database, *, is_own: bool) -> Iterator[tuple[bytes, bool, bytes]]:
    """Yield the rows of the bucket `key`, without the empty one that `--bump-revision` leaves."""
    return ((position, is_own, change) for position, change in database.entries(b"key") if change)


def _is_same(one: bytes, other: bytes) -> bool:
    """Whether two rows have the same key and value. `--new-lease-ids` changes their leases."""
    if one == other:
        return True
    try:
        first = pb.KeyValue.FromString(one)
        second = pb.KeyValue.FromString(other)
    except DecodeError as error:
        raise Damaged(f"it contains invalid data: {error}") from error
    return (first.key, first.value) == (second.key, second.value)


def _compacted(database: Database) -> int:
    meta = dict(database.entries(b"meta"))
    return max(_main(meta.get(name, b"")) for name in (b"scheduledCompactRev", b"finishedCompactRev"))


def _main(position: bytes) -> int:
    return int.from_bytes(position[:8], "big")
