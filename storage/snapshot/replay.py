"""Continues a store that was just restored from a snapshot with the changes that followed the snapshot.

    restore.restore ──▶ Replay.apply for each Change of the change feed ──▶ Replay.finish

The *change feed* is what a continuous backup reads from a cluster. A *range tombstone* deletes many keys as one change.
To *sweep* is to delete the rows of compacted history.

The changes are effects, not requests: each revision's events as the original stored them, range tombstones included.
They get the same positions here, so HashKV is the same. Compacted history is swept along the way, so the store stays
near the size of the original however many changes there are.

What is written depends only on the calls. Until `finish` the lease index is out of date, so the caller must not let a
node use the store after a crash (cluster/datadir/restore/target_dirs.py). Memory holds the leases and one batch. Pure.
"""

from __future__ import annotations

import hashlib

from google.protobuf.message import DecodeError

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Damaged
from storage import protobuf, row_keys, store_state
from storage.engine.base import Batch, Engine
from storage.keyspace import Keyspace
from storage.log.entry import RESTORED
from storage.mvcc.range_tombstones import RangeTombstones, tombstone_of
from storage.mvcc.reads import Meter, run_steps
from storage.snapshot import restore
from storage.snapshot.change_rows import ChangeRows
from storage.state import auth, hashes
from storage.state import leases as stored_leases
from storage.state.leases import Leases

SWEEP_BYTES = 64 << 20
"""How much the store must have grown since compacted history was last deleted, for a replayed compaction to delete it
at once. Otherwise that waits for a later compaction, or for `Replay.finish`."""


class Replay:
    """Applies the changes of a change feed to a restored store. The methods raise Damaged for a change that cannot
    follow the earlier ones."""

    def __init__(self, engine: Engine, restored: restore.Found) -> None:
        self._engine = engine
        self._restored = restored
        keyspace = Keyspace(engine)
        self.revision = keyspace.revision
        self.compacted = keyspace.compacted
        self._swept = keyspace.swept
        self._hashable = keyspace.compacted  # the oldest compaction revision for which HashKV can still be computed
        self._granted = keyspace.leases.granted
        self._remaining = keyspace.leases.remaining
        self._rows = ChangeRows(engine, 0)
        self._rows.size = self._size_after_sweep = keyspace.state.size
        self._rows.format = keyspace.state.format
        self._sub = 0  # the sub-revision of the next event of `revision`

    def apply(self, change: pb.Change) -> None:
        for event in change.events:
            self._event(event)
        kind = change.WhichOneof("kind")
        if kind == "lease":
            self._granted[change.lease.ID] = change.lease.TTL
            self._remaining[change.lease.ID] = change.lease.remaining_TTL
        elif kind == "lease_ended":  # the events before it have deleted its keys
            self._granted.pop(change.lease_ended, None)
            self._remaining.pop(change.lease_ended, None)
        elif kind == "compacted":
            self._compact(change.compacted)
        elif kind == "auth":
            self._set_auth(change.auth)
        elif kind is None and not change.events:
            raise Damaged(f"a change after revision {self.revision} has an unknown kind; a later release may read it")

    def _event(self, event: bytes) -> None:
        """Write the rows of one encoded event. It must belong to the current revision, or begin the next one."""
        try:
            parsed = pb.Event.FromString(event).kv
        except DecodeError as error:
            raise Damaged(f"a change after revision {self.revision} is invalid: {error}") from error
        main = parsed.mod_revision
        if main == self.revision + 1:
            self.revision = main
            self._sub = 0
        elif main != self.revision or not self._sub:
            raise Damaged(f"revision {main} cannot follow revision {self.revision}")
        if event.startswith(protobuf.RANGE_TOMBSTONE_TYPE):
            self._rows.delete_many(tombstone_of(event, self._sub))
        elif event.startswith(protobuf.DELETE_TYPE):
            self._rows.delete(main, self._sub, parsed.key)
        else:
            self._rows.put(main, self._sub, parsed.key, parsed.SerializeToString(), parsed.lease, parsed.version)
        self._sub += 1
        if self._rows.full:
            self._rows.write()

    def _set_auth(self, change: pb.AuthChange) -> None:
        batch = Batch()
        settings, users, roles = (row_keys.AUTH[name][0] for name in (b"auth", b"authUsers", b"authRoles"))
        batch.put(settings + b"authEnabled", bytes([change.enabled]))
        batch.put(settings + b"authRevision", change.revision.to_bytes(8, "big"))
        for name in change.deleted_users:
            batch.delete(users + name.encode())
        for name in change.deleted_roles:
            batch.delete(roles + name.encode())
        for user in change.users:
            batch.put(users + user.name, user.SerializeToString())
        for role in change.roles:
            batch.put(roles + role.name, role.SerializeToString())
        self._engine.write(batch)

    def _compact(self, revision: int) -> None:
        if revision > self.revision:
            raise Damaged(f"a compaction at revision {revision} cannot follow revision {self.revision}")
        self.compacted = max(self.compacted, revision)
        if self._rows.size - self._size_after_sweep >= SWEEP_BYTES:
            self._sweep()

    def hash_kv(self, revision: int, compacted: int, *, summed: bool) -> int | None:
        """What HashKV returned for `revision` while `compacted` was the compaction revision.

        None if the store does not have that history yet, or no longer. `summed` selects the variant of the hash that
        the original cluster used (storage/state/hashes.py).
        """
        if revision > self.revision or not self._hashable <= compacted <= revision:
            return None
        self._rows.write()
        tombstones = RangeTombstones(self._engine)
        steps = hashes.hash_kv(
            self._engine,
            tombstones,
            revision,
            self.revision,
            lambda: compacted,
            Meter(),
            summed=summed,
            swept=self._swept,
        )
        return pb.HashKVResponse.FromString(run_steps(steps)).hash

    def finish(self, *, bump: int = 0, mark_compacted: bool = False) -> restore.Found:
        """Delete the compacted history, write the leases and the store's state, and return a summary of the store.

        `bump` is added to the revision. With `mark_compacted`, the store counts as compacted at the resulting revision.
        """
        self._sweep()  # otherwise the history could exceed a quota that the original has never reached
        self._write_leases()
        self._write_state(restore.bumped(self._state(), bump, mark_compacted))
        return restore.Found(self.revision + bump, self._restored.changes + self._rows.count, len(self._granted))

    def fingerprint(self) -> bytes:
        """A checksum that identifies the point of the history that the store has reached, whichever snapshot it began
        with. Call it after `finish`."""
        users = auth.stored(self._engine)
        checksum = hashlib.sha256(b"%d %d %d %d" % (self.revision, self.compacted, users.revision, users.on))
        for row, lease in self._engine.scan(stored_leases.RECORDS, stored_leases.RECORDS_END):
            checksum.update(row + lease)
        return checksum.digest()

    def _write_leases(self) -> None:
        """Replace the snapshot's leases by those that exist after the replay, and rebuild the index of their keys."""
        batch = Batch()
        batch.delete_range(stored_leases.INDEX, stored_leases.RECORDS_END)
        self._engine.write(batch)
        batch = Batch()
        changes = stored_leases.Changes(Leases(self._engine), batch)
        for id, ttl in self._granted.items():
            changes.grant(id, ttl, 0)
            if self._remaining.get(id):
                changes.checkpoint(id, self._remaining[id])
        self._engine.write(batch)
        self._rows.attach_keys(self._granted)

    def _sweep(self) -> None:
        """Delete the history before the compaction revision, unless that is done already."""
        if self._swept >= self.compacted:
            return
        self._rows.clean()
        self._write_state(self._state())
        keyspace = Keyspace(self._engine)
        while keyspace.sweeping:
            keyspace.sweep()
        self._swept = self._hashable = self.compacted
        self._rows.size = self._size_after_sweep = keyspace.state.size

    def _state(self) -> store_state.State:
        return store_state.State(*RESTORED, self.revision, self.compacted, self._rows.size, self._rows.format)

    def _write_state(self, state: store_state.State) -> None:
        batch = Batch()
        batch.put(row_keys.STATE, store_state.pack_state(state))
        self._engine.write(batch)
