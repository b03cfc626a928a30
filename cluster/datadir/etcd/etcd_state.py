"""Reads what the files of a member of etcd contain: its cluster, and whether its database is complete.

A member acknowledges a write after it has applied it. If it has closed its WAL, the WAL's commit index covers all that
it has applied, so it has not acknowledged the later entries. They are usual after a cluster was stopped under writes,
because the last members lose their quorum. After a kill, the commit index on disk can lag, so every entry may have been
acknowledged. The entries of a single member always count, because they are on a majority.

`etcdutl snapshot restore` writes N entries of term 1 that add the N members, commits them, marks a snapshot at N, and
finally records N as the database's index. A new etcd has no such snapshot, and etcd raises the term before it votes or
accepts an entry. So this state shows that the database is the same on all members.
"""

from __future__ import annotations

import hashlib
import struct
from typing import NamedTuple

from google.protobuf.message import DecodeError

from cluster.datadir.etcd import etcd_members, etcd_replay, etcd_snap
from cluster.datadir.etcd.etcd_files import Files
from cluster.datadir.etcd.etcd_members import Members
from cluster.datadir.etcd.etcd_wal import CONF_CHANGE, NORMAL, Entry, Wal
from kvorum._shared.bbolt import Damaged, Database
from storage import row_keys
from storage.snapshot.export import DELETIONS

_MALFORMED = (DecodeError, ValueError, KeyError, TypeError, AttributeError)
_LENGTHS = struct.Struct("<BQQ")


class State(NamedTuple):
    cluster_id: int
    member_id: int
    members: Members
    last_index: int
    reached: int
    """The index up to which the database has every committed change."""
    has_wal: bool
    """Whether the WAL reaches the database's index. Otherwise it is missing, cut off, or not that of this database."""
    missing: str
    """A change that only the WAL has, as a noun phrase; "" if there is none."""
    has_v2_keys: bool
    is_restore: bool
    """Whether the files are as `etcdutl snapshot restore` left them: etcd has not voted or accepted an entry since."""
    needed: int = 0
    """If the database lacks a change that this member may have acknowledged, the index up to which the WAL has such
    changes. Otherwise 0, even if something is `missing`."""
    is_running: bool = False
    """Whether etcd still runs. Its database then always lags, so nothing counts as `missing`."""


def read(files: Files, database: Database, *, is_running: bool = False) -> State:
    """The state of an etcd member, from its WAL and a database of its cluster. Raises Damaged and OSError."""
    try:
        return _read(files, database, is_running=is_running)
    except Damaged:
        raise
    except _MALFORMED as error:
        raise Damaged(f"it has a record that etcd does not write ({error!r})") from error


def _read(files: Files, database: Database, *, is_running: bool) -> State:
    """Read the database and the WAL, and work out the members and what the database lacks. Only the WAL files from the
    database's index on are read, or from the newest Raft snapshot if that is earlier."""
    meta = dict(database.entries(b"meta"))
    applied = int.from_bytes(meta.get(b"consistent_index", b""), "big")
    may_have_v2 = b"storageVersion" not in meta  # etcd 3.6 does not start with keys in the v2 store
    try:
        snap = etcd_snap.newest(files.database.parent)
    except _MALFORMED:
        if may_have_v2:
            raise
        snap = etcd_snap.Snap()  # from 3.6 on, the file has nothing that the database and the WAL lack
    wal = Wal(files.wal, min(applied, snap.position))
    v2_requests = etcd_snap.Requests()
    kept: list[Entry] = []  # the membership changes, and all that the database may lack
    for entry in wal.entries():
        # An entry replaces all earlier ones with the same or a higher index.
        while kept and kept[-1].position >= entry.position:
            kept.pop()
        if entry.position > applied or entry.type != NORMAL:
            kept.append(entry)
        if may_have_v2 and entry.type == NORMAL and entry.position > snap.position:
            v2_requests.add(entry.data)
    committed = max(applied, wal.commit)
    members = etcd_members.replay(
        database,
        [entry for entry in kept if entry.type == CONF_CHANGE],
        _base(wal, snap),
        applied=applied,
        committed=committed,
    )
    members = {id: (v2_requests.names.get(id, name), urls) for id, (name, urls) in members.items()}
    tail = [entry for entry in kept if entry.position > applied]
    missing = "" if is_running else _missing(database, tail, applied, wal.last)
    # A database of a later term has all that was committed in the WAL's terms.
    is_superseded = int.from_bytes(meta.get(b"term", b""), "big") > wal.term
    if not missing or is_superseded:
        needed = 0
    elif len(members) > 1 and files.is_wal_closed():
        needed = committed if _missing(database, tail, applied, committed) else 0
    else:
        needed = wal.last
    return State(
        cluster_id=wal.cluster_id,
        member_id=wal.member_id,
        members=members,
        last_index=wal.last,
        reached=applied if needed else committed,
        has_wal=bool(wal.member_id and wal.term) and wal.last >= applied,
        missing=missing,
        has_v2_keys=may_have_v2 and (snap.has_v2_keys or v2_requests.writes_keys),
        # The module's header explains why this state is that of `etcdutl snapshot restore`.
        is_restore=wal.term == 1 and applied == wal.last == wal.commit == wal.snapshot == len(members),
        needed=needed,
        is_running=is_running,
    )


def _base(wal: Wal, snap: etcd_snap.Snap) -> etcd_members.Base | None:
    """The state of the members after which the WAL that has been read has all changes, if one is known."""
    if wal.is_whole:
        return etcd_members.BEGINNING
    return snap.base if max(wal.first - 1, wal.snapshot) <= snap.position else None


def _missing(database: Database, tail: list[Entry], applied: int, last: int) -> str:
    """What the entries up to the index `last` would change in the database, as a noun phrase; "" if nothing. `tail` has
    the WAL's entries after the database's index, `applied`."""
    entries = [entry for entry in tail if entry.position <= last]
    if len(entries) < last - applied:  # the WAL skips entries up to a snapshot, which the database does not have
        return f"the state at index {last}"
    return etcd_replay.missing_change(database, (entry.data for entry in entries if entry.type == NORMAL))


def has_written_since(files: Files, since_ns: int) -> bool:
    """Whether an etcd that was started after this time has logged a write. Raises OSError.

    Unlike the times of files, this survives a copy. A request's id is 16 bits of the member's id, the low 40 bits of
    the process's start in milliseconds, and a counter of 8 bits, which carries into the time but cannot overtake it.
    """
    since_ms = since_ns // 10**6
    modulus = 1 << 40
    try:
        ids = (etcd_replay.write_id(entry.data) for entry in Wal(files.wal[-2:], 0).entries() if entry.type == NORMAL)
        return any(id and 0 < ((id >> 8) - since_ms) % modulus < modulus // 2 for id in ids)
    except Damaged, DecodeError:
        return False  # etcd cannot have run on such a WAL


def is_empty(state: State, database: Database) -> bool:
    """Whether no client has stored anything."""
    buckets = (b"key", b"lease", b"authUsers", b"authRoles")
    has_rows = any(next(database.entries(bucket), None) for bucket in buckets)
    return not (has_rows or state.missing or state.has_v2_keys or state.is_restore)


def content_id(database: Database) -> int:
    """A checksum of the data that an import takes from the database (storage/snapshot/restore.py). It does not depend
    on how the file lays out its pages."""
    checksum = hashlib.sha256()
    for number, bucket in enumerate((b"key", b"lease", b"alarm", b"meta", DELETIONS, *row_keys.AUTH)):
        for key, value in database.entries(bucket):
            if bucket != b"meta" or key.endswith(b"CompactRev"):
                checksum.update(_LENGTHS.pack(number, len(key), len(value)) + key + value)
    return int.from_bytes(checksum.digest()[:8], "big")
