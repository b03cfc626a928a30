"""A range of keys as it was at some revision, read from a snapshot file or an archive.

A snapshot lists changes by revision, so they are applied to a table that is ordered by key. The table is a temporary
SQLite database: it keeps a few MiB in memory and the rest in a file without a name, in SQLITE_TMPDIR, TMPDIR or
/var/tmp. Nothing is left behind, not even after a crash.
"""

from __future__ import annotations

import logging
import sqlite3
import struct
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from google.protobuf.message import DecodeError

from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import point, snapshot_file, unpacking
from kvorum._shared.backup.archive import Archive
from kvorum._shared.bbolt import Damaged, Database

Progress = Callable[[float, float], None]

_REVISION = struct.Struct(">QcQ")
_RANGE_TOMBSTONE = b"\x08\x02"
"""The first bytes of an event that deletes a range, or a lease's keys in a range (Change.events in etcd.proto)."""
_PAGE_KEYS = 1000
_PAGE_BYTES = 1 << 20
_logger = logging.getLogger("kvorum")


class PastState:
    """The keys of [start, end) at `revision`. `cluster_id` is 0 if the source does not record it."""

    def __init__(self, table: sqlite3.Connection, start: bytes, end: bytes | None, has_values: bool = True) -> None:
        self._table = table
        self._start = start
        self._end = end
        self._has_values = has_values
        self.revision = 0
        self.cluster_id = 0
        table.executescript(
            "PRAGMA journal_mode = OFF;"
            "CREATE TABLE keys (key BLOB PRIMARY KEY, lease INTEGER, kv BLOB);"
            "CREATE TABLE leases (id INTEGER PRIMARY KEY, ttl INTEGER);"
        )

    @property
    def count(self) -> int:
        return int(self._table.execute("SELECT count(*) FROM keys").fetchone()[0])

    def kvs(self, start: bytes = b"") -> Iterator[pb.KeyValue]:
        """The keys from `start` on, in order."""
        while page := self._page(start):
            yield from page
            start = page[-1].key + b"\0"

    def get(self, key: bytes) -> pb.KeyValue | None:
        row = self._table.execute("SELECT kv FROM keys WHERE key = ?", (key,)).fetchone()
        return None if row is None else pb.KeyValue.FromString(row[0])

    def lease_ttl(self, id: int) -> int | None:
        """The granted TTL of a lease, if the source has it."""
        row = self._table.execute("SELECT ttl FROM leases WHERE id = ?", (id,)).fetchone()
        return None if row is None else int(row[0])

    def _page(self, start: bytes) -> list[pb.KeyValue]:
        page = []
        size = 0
        query = "SELECT kv FROM keys WHERE key >= ? ORDER BY key LIMIT ?"
        with closing(self._table.execute(query, (start, _PAGE_KEYS))) as rows:
            for (kv,) in rows:
                page.append(pb.KeyValue.FromString(kv))
                size += len(kv)
                if size >= _PAGE_BYTES:
                    break
        return page

    def _load(self, snapshot: Database, revision: int | None, progress: Progress) -> tuple[int, int]:
        """Apply a snapshot's changes up to `revision` (all if None) to the table, and add its leases. Returns the
        oldest and the newest revision that the snapshot has. Raises Damaged."""
        if b"key" not in snapshot.buckets:
            raise Damaged("it has no keys: it is not a snapshot of etcd or kvorum")
        try:
            meta = dict(snapshot.entries(b"meta"))
            compactions = [meta[name] for name in (b"scheduledCompactRev", b"finishedCompactRev") if name in meta]
            oldest = newest = max([1, *(_REVISION.unpack(position)[0] for position in compactions)])
            for leaf in snapshot.leaves(b"key"):
                for position, kv in leaf:
                    # As in etcd, the entry's key is the revision and sub-revision. A deletion has one more byte.
                    main = _REVISION.unpack_from(position)[0]
                    newest = max(newest, main)
                    # An empty entry only records a revision that etcdutl's --bump-revision has raised.
                    if kv and (revision is None or main <= revision):
                        self._change(pb.KeyValue.FromString(kv), deleted=len(position) > _REVISION.size)
                progress(snapshot.walked, 1)
            for _, lease in snapshot.entries(b"lease"):
                self._grant(pb.LeaseState.FromString(lease))  # it has the fields of etcd's leasepb.Lease
        except (DecodeError, struct.error) as error:
            raise Damaged(f"it contains invalid data: {error}") from error
        return oldest, newest

    def _apply(self, change: pb.Change) -> None:
        if change.HasField("lease"):
            self._grant(change.lease)
        for encoded in change.events:
            event = pb.Event.FromString(encoded)
            if encoded.startswith(_RANGE_TOMBSTONE):
                self._delete_many(event.kv.key, event.kv.value, event.kv.lease)
            else:
                self._change(event.kv, deleted=event.type == pb.Event.DELETE)

    def _change(self, kv: pb.KeyValue, *, deleted: bool) -> None:
        key = kv.key
        if key < self._start or (self._end is not None and key >= self._end):
            return
        if deleted:
            self._table.execute("DELETE FROM keys WHERE key = ?", (key,))
        else:
            stored = kv.SerializeToString() if self._has_values else b""
            self._table.execute("REPLACE INTO keys VALUES (?, ?, ?)", (key, kv.lease, stored))

    def _delete_many(self, start: bytes, end: bytes, lease: int) -> None:
        query = f"DELETE FROM keys WHERE key >= :start {'AND key < :end' if end else ''} AND :lease IN (0, lease)"
        self._table.execute(query, {"start": start, "end": end, "lease": lease})

    def _grant(self, lease: pb.LeaseState) -> None:
        self._table.execute("REPLACE INTO leases VALUES (?, ?)", (lease.ID, lease.TTL))

    def _clear(self) -> None:
        self._table.executescript("DELETE FROM keys; DELETE FROM leases;")


@contextmanager
def _empty(start: bytes, end: bytes | None, has_values: bool = True) -> Iterator[PastState]:
    with closing(sqlite3.connect("", check_same_thread=False)) as table:
        try:
            yield PastState(table, start, end, has_values)
        except sqlite3.OperationalError as error:
            raise OSError(f"cannot keep the keys in a temporary file (set TMPDIR to move it): {error}") from error


@contextmanager
def from_snapshot(
    path: str | Path, start: bytes, end: bytes | None, *, revision: int | None = None, progress: Progress | None = None
) -> Iterator[PastState]:
    """Read a range from a snapshot file of kvorum or etcd, by default at its newest revision. It may be compressed.

    Raises point.Unavailable and OSError.
    """
    with _empty(start, end) as state:
        try:
            with unpacking.opened(path) as file:
                snapshot = snapshot_file.verified(file.fileno())
                oldest, newest = state._load(snapshot, revision, progress or _ignore)
        except Damaged as damage:
            raise point.Broken(f"{path} is damaged: {damage}") from damage
        except unpacking.CannotUnpack as error:
            raise point.Broken(str(error)) from error
        if revision is not None and not oldest <= revision <= newest:
            raise point.Outside(f"{path} does not have revision {revision}, only revisions {oldest} to {newest}")
        state.revision = newest if revision is None else revision
        yield state


@contextmanager
def from_archive(
    archive: Archive,
    start: bytes,
    end: bytes | None,
    *,
    revision: int | None = None,
    time: float | None = None,
    history: str | None = None,
    live: bytes = b"",
    progress: Progress | None = None,
    warn: Callable[[str], None] = _logger.warning,
) -> Iterator[PastState]:
    """Read a range from an archive: at a revision, at a time in Unix seconds, or by default at its newest state.

    An archive can hold several histories, one for each life of a cluster between restores. `history` chooses one, as
    the flag --history does. `live` is the history ID of a running cluster (ChangePosition.history), whose history is
    then preferred.

    Raises point.Unavailable, OSError, and the errors of the archive's store and of decryption.
    """
    try:
        target = point.Target(revision, time if revision is None else None, live=live).within(history)
    except ValueError as error:
        raise point.Outside(str(error)) from error
    show = progress or _ignore
    with _empty(start, end) as state:

        def consume(reading: point.Reading) -> None:
            # After a failed attempt, this is called again with another snapshot and the changes that follow it.
            state._clear()
            # The snapshot is the first half of the progress, and the changes are the second.
            with reading.snapshot() as snapshot:
                state._load(snapshot, None, lambda done, total: show(min(done, total), 2 * total))
            first = reading.point.revision
            changes = max(reading.last_revision - first, 1)
            for change in reading.changes():
                state._apply(change)
                show(changes + reading.point.revision - first, 2 * changes)
            state.revision = reading.point.revision
            state.cluster_id = reading.chain.snapshot.cluster_id

        point.read(archive, target, consume, warn)
        yield state


def keys_in(snapshot: Database) -> int:
    """The number of keys at the snapshot's newest revision. Raises Damaged and OSError."""
    with _empty(b"", None, has_values=False) as state:
        state._load(snapshot, None, _ignore)
        return state.count


def keys_at(reading: point.Reading, observe: Callable[[Database | pb.Change], None] = lambda _: None) -> int:
    """Replay the snapshot and the changes of `reading`, and return the number of keys in the resulting state. `observe`
    is called with the snapshot, and then with each change."""
    with _empty(b"", None, has_values=False) as state:
        with reading.snapshot() as snapshot:
            observe(snapshot)
            state._load(snapshot, None, _ignore)
        for change in reading.changes():
            observe(change)
            state._apply(change)
        return state.count


def _ignore(done: float, total: float) -> None:
    pass
