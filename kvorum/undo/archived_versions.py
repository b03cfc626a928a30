"""The versions of one key, read from one history of an archive.

A *history* is the life of one cluster between two restores, and a *chain* is a snapshot and the segments (stored
batches of changes) that follow it without a gap.

The oldest snapshot and all changes after it are read. A later snapshot is read only where the changes before it are
missing or damaged. The versions are kept in a temporary SQLite database, as in kvorum._shared.backup.past.
"""

from __future__ import annotations

import sqlite3
import struct
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import point
from kvorum._shared.backup.archive import Archive, Chain, DamagedPiece
from kvorum._shared.bbolt import Database

_REVISION = struct.Struct(">QcQ")
_RANGE_TOMBSTONE = b"\x08\x02"
"""The first bytes of an event that deletes a range, or a lease's keys in a range (Change.events in etcd.proto)."""


class Versions:
    """The puts and deletions of a key. `spans` are the ranges of revisions at which the key's state is known."""

    def __init__(self, table: sqlite3.Connection, key: bytes) -> None:
        self._table = table
        self._key = key
        self._lease: int | None = None  # None while the key does not exist
        self.spans: list[tuple[int, int]] = []
        table.executescript(
            "PRAGMA journal_mode = OFF; CREATE TABLE versions (revision INTEGER PRIMARY KEY, time REAL, event BLOB);"
        )

    def newest_first(self, last: int) -> Iterator[tuple[pb.Event, float | None]]:
        """Yield the versions up to revision `last`, each with its Unix time. The time is None for a version that is
        known only from a snapshot, which records no times."""
        query = "SELECT event, time FROM versions WHERE revision <= ? ORDER BY revision DESC"
        for event, time in self._table.execute(query, (last,)):
            yield pb.Event.FromString(event), time

    def _read(self, archive: Archive, chain: Chain, last: int) -> None:
        """Add the key's versions from one chain, up to revision `last`. Raises point.BadSnapshot and DamagedPiece."""
        with point.Reading(archive, chain, point.Target(), lambda damage: None).snapshot() as snapshot:
            oldest = self._load(snapshot)
        reached = chain.snapshot.point.revision
        time = chain.snapshot.point.time
        try:
            with closing(archive.changes(chain)) as changes:
                for change in changes:
                    if change.HasField("time_ms"):
                        time = change.time_ms / 1000
                    for encoded in change.events:
                        event = pb.Event.FromString(encoded)
                        # An event shows only that the revision before its own is complete.
                        reached = max(reached, event.kv.mod_revision - 1)
                        if reached >= last:
                            return
                        self._apply(event, time, is_range=encoded.startswith(_RANGE_TOMBSTONE))
            reached = chain.end.revision
        except DamagedPiece as damage:
            reached = (damage.last_good or chain.snapshot.point).revision
            raise
        finally:
            self._cover(oldest, reached)

    def _load(self, snapshot: Database) -> int:
        """Add the key's versions from a snapshot. Returns the snapshot's oldest revision."""
        self._lease = None
        for leaf in snapshot.leaves(b"key"):
            for position, encoded in leaf:
                # The search in the encoded bytes avoids decoding most entries.
                if self._key in encoded and (kv := pb.KeyValue.FromString(encoded)).key == self._key:
                    # As in etcd, the entry's key is the revision and sub-revision. A deletion has one more byte.
                    deleted = len(position) > _REVISION.size
                    self._add(_REVISION.unpack_from(position)[0], None if deleted else kv, None)
        meta = dict(snapshot.entries(b"meta"))
        compactions = [meta[name] for name in (b"scheduledCompactRev", b"finishedCompactRev") if name in meta]
        return max([1, *(_REVISION.unpack(position)[0] for position in compactions)])

    def _apply(self, event: pb.Event, time: float, *, is_range: bool) -> None:
        kv = event.kv
        if is_range:
            # In a range deletion, `value` is the end of the range (empty if it has none), and `lease` restricts it to
            # that lease's keys.
            is_inside = kv.key <= self._key and (not kv.value or self._key < kv.value)
            if is_inside and self._lease is not None and kv.lease in (0, self._lease):
                self._add(kv.mod_revision, None, time)
        elif kv.key == self._key:
            self._add(kv.mod_revision, None if event.type == pb.Event.DELETE else kv, time)

    def _add(self, revision: int, kv: pb.KeyValue | None, time: float | None) -> None:
        """Record a version of the key, or its deletion if `kv` is None. A time that is already known for this revision
        is kept if `time` is None."""
        self._lease = None if kv is None else kv.lease
        deletion = pb.Event(type=pb.Event.DELETE, kv=pb.KeyValue(key=self._key, mod_revision=revision))
        event = deletion if kv is None else pb.Event(kv=kv)
        self._table.execute(
            "INSERT INTO versions VALUES (?, ?, ?) ON CONFLICT (revision) "
            "DO UPDATE SET time = coalesce(excluded.time, time), event = excluded.event",
            (revision, time, event.SerializeToString()),
        )

    def _cover(self, first: int, last: int) -> None:
        """Add a range of revisions to `spans`, merged with those that it overlaps.

        Ranges that only touch stay apart, because a compaction can remove a deletion at its own revision.
        """
        while self.spans and first <= self.spans[-1][1]:
            earlier = self.spans.pop()
            first, last = min(first, earlier[0]), max(last, earlier[1])
        self.spans.append((first, last))


@contextmanager
def read(
    archive: Archive, chains: list[Chain], key: bytes, last: int, warn: Callable[[str], None]
) -> Iterator[Versions]:
    """Read the versions of `key` up to revision `last` from the chains of one history, which are given oldest first.
    Damage is reported to `warn`, and leaves a gap in the spans unless a later snapshot fills it.

    Raises point.Broken if nothing can be read, OSError, and the errors of the archive's store and of decryption.
    """
    with closing(sqlite3.connect("")) as table:
        try:
            versions = Versions(table, key)
            is_stuck = False
            for chain in chains:
                reached = versions.spans[-1][1] if versions.spans else 0
                if reached >= last:
                    break
                # Skip a chain that adds nothing. After a damaged segment (`is_stuck`), also skip those that begin
                # before the damage, because they would meet it again.
                if chain.end.revision <= reached or (is_stuck and chain.snapshot.point.revision < reached):
                    continue
                try:
                    versions._read(archive, chain, last)
                    is_stuck = False
                except (point.BadSnapshot, DamagedPiece) as damage:
                    is_stuck |= isinstance(damage, DamagedPiece)
                    if not archive.has_expired(chain.snapshot):
                        warn(str(damage))
            if not versions.spans:
                raise point.Broken(f"{archive.location} has no usable snapshot of that history")
            yield versions
        except sqlite3.OperationalError as error:
            raise OSError(f"cannot keep the versions in a temporary file (set TMPDIR to move it): {error}") from error
