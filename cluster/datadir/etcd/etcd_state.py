"""Reads what the files of a stopped member of etcd contain: its cluster, and whether its database is complete.

`etcdutl snapshot restore` writes N entries of term 1 that add the N members, commits them, marks a snapshot at N, and
finally records N as the database's index. A new etcd has no such snapshot, and etcd raises the term before it votes or
accepts an entry. So this state shows that the database is the same on all members.
"""

from __future__ import annotations

import hashlib
import json
import struct
from pathlib import Path
from typing import NamedTuple

from google.protobuf.message import DecodeError

from cluster.datadir.etcd import etcd_members, etcd_replay
from cluster.datadir.etcd.etcd_files import Files
from cluster.datadir.etcd.etcd_members import Members
from cluster.datadir.etcd.etcd_wal import CONF_CHANGE, NORMAL, Entry, Wal, fields
from kvorum._shared.bbolt import Damaged, Database
from storage import row_keys
from storage.snapshot.export import DELETIONS

_V2_KEYS = "/1"
_LENGTHS = struct.Struct("<BQQ")


class State(NamedTuple):
    cluster_id: int
    member_id: int
    members: Members
    last_index: int
    committed: int
    """The highest index that this member knows to be committed."""
    has_wal: bool
    """Whether the WAL reaches the database's index. Otherwise it is missing, cut off, or not that of this database."""
    missing: str
    """A change that only the WAL has, as a noun phrase; "" if there is none."""
    has_v2_keys: bool
    is_restore: bool
    """Whether the files are as `etcdutl snapshot restore` left them: etcd has not voted or accepted an entry since."""


def read(files: Files, database: Database) -> State:
    """The state of a stopped etcd member, from its database and its WAL. Raises Damaged and OSError."""
    try:
        return _read(files, database)
    except Damaged:
        raise
    except (DecodeError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise Damaged(f"it has a record that etcd does not write ({error!r})") from error


def _read(files: Files, database: Database) -> State:
    """Read the database and the WAL, and work out the members and what the database lacks. Only the WAL files from the
    database's index on are read, or from the last snapshot of the v2 store if that is earlier."""
    meta = dict(database.entries(b"meta"))
    applied = int.from_bytes(meta.get(b"consistent_index", b""), "big")
    may_have_v2 = b"storageVersion" not in meta  # etcd 3.6 does not start with keys in the v2 store
    v2_index, has_v2_keys = _v2_snapshot(files.database.parent) if may_have_v2 else (applied, False)
    wal = Wal(files.wal, min(applied, v2_index))
    kept: list[Entry] = []  # the membership changes, and all that the database may lack
    for entry in wal.entries():
        # An entry replaces all earlier ones with the same or a higher index.
        while kept and kept[-1].position >= entry.position:
            kept.pop()
        if entry.position > applied or entry.type != NORMAL:
            kept.append(entry)
        if may_have_v2 and entry.type == NORMAL and entry.position > v2_index:
            has_v2_keys = has_v2_keys or _writes_v2_key(entry.data)
    tail = [entry for entry in kept if entry.position > applied]
    # The WAL skips entries up to a snapshot, which the database does not have.
    if len(tail) < wal.last - applied:
        missing = f"the state at index {wal.last}"
    else:
        missing = etcd_replay.missing_change(database, (entry.data for entry in tail if entry.type == NORMAL))
    changes = [entry for entry in kept if entry.type == CONF_CHANGE]
    committed = max(applied, wal.commit)
    members = etcd_members.replay(database, changes, is_whole=wal.is_whole, applied=applied, committed=committed)
    # The module's header explains why this state is that of `etcdutl snapshot restore`.
    is_restore = wal.term == 1 and applied == wal.last == wal.commit == wal.snapshot == len(members)
    has_wal = bool(wal.member_id and wal.term) and wal.last >= applied
    return State(wal.cluster_id, wal.member_id, members, wal.last, committed, has_wal, missing, has_v2_keys, is_restore)


def _v2_snapshot(directory: Path) -> tuple[int, bool]:
    """The index of the newest snapshot of the v2 store, and whether it has keys of clients."""
    newest = max(directory.glob(f"{'[0-9a-f]' * 16}-{'[0-9a-f]' * 16}.snap"), default=None)
    if newest is None:
        return 0, False
    # The file is a snappb.Snapshot, whose field 2 is a raftpb.Snapshot, whose field 1 is the store as JSON.
    store = json.loads(fields(fields(newest.read_bytes())[2]).get(1, b"{}"))
    keys = (store.get("Root", {}).get("Children") or {}).get(_V2_KEYS[1:], {})
    return int(newest.name[17:33], 16), bool(keys.get("Children"))


def _writes_v2_key(entry: bytes) -> bool:
    request = etcd_replay.v2_request(entry) or {}
    # Field 2 of a v2 request is its method, and field 3 its path. The keys of clients are below _V2_KEYS.
    return request.get(2) in (b"PUT", b"POST") and request.get(3, b"").startswith(_V2_KEYS.encode())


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
