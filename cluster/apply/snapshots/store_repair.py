"""Opens the store, records its damage, and keeps a damaged store until a better copy is at hand.

    any finder ──▶ store/DAMAGED, one line in the log, the metrics ──▶ the store stays, and serves what it can
                                                                         ├─ a peer's snapshot is durable: installed
                                                                         └─ the log begins at entry 1: replayed

cluster/apply/proposer/store_health.py has the states of a damaged store, and cluster/replica/loop/snapshots.py chooses
its replacement. The Raft log is not touched, so the member keeps its votes and acknowledgements.

A store that does not open stays where it is, too. The process then runs on an empty *stand-in*, which applies nothing
and serves no data, so that the member can vote and fetch a snapshot. Every start of the node tries the store again. A
member without peers exits with code 65 once its store cannot apply entries, because no replacement can arrive.

Damage that stops RocksDB, such as a table that a compaction cannot read, ends the process. Its successor avoids that
work. If it fails too within RELAPSE_SECONDS, the store is treated like one that does not open.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from pathlib import Path

from cluster.apply.proposer.store_health import StoreHealth
from cluster.config.identity import first_members
from cluster.config.node import NodeConfig
from cluster.runtime import log
from cluster.runtime.metrics import ApplyMetrics
from kvorum._shared.filesystem import exists
from storage.engine import blob_files
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.engine.rocks_options import store_options
from storage.engine.write_buffer import WriteBuffer
from storage.keyspace import Keyspace
from storage.migrations.detection import note_store_format
from storage.sizes.measuring import disk_sizes
from storage.snapshot import damage, replacement
from storage.snapshot.checkpoint import copy_path
from storage.snapshot.damage import Note
from storage.state.membership import Membership

LOCATE_SECONDS = 3.0
"""How long the search for a damaged blob file may block the process, once for each damaged store."""
RELAPSE_SECONDS = 10.0


class Stranded(Exception):
    """Raised when the store cannot apply entries, and the cluster has no other member that could replace it."""


class StoreRepair:
    def __init__(self, config: NodeConfig, metrics: ApplyMetrics) -> None:
        self._config = config
        self._metrics = metrics
        self._store = Path(config.store_dir)
        self._relapse = Path(config.run_dir, "store-unusable")
        self._relapse_until = 0.0
        self._failures = log.RateLimited()
        self._note: Note | None = None
        self._rebuilt_at = 0  # store.damaged is deleted once this entry is flushed; 0: there is none
        self._has_stand_in = False
        self._has_stalled = False
        self.health = StoreHealth(self._record)
        self.may_compact = True
        """Whether RocksDB may compact.

        False if a table is damaged: a compaction that reads it would stop all writes.
        """

    def open(self) -> tuple[RocksEngine, Keyspace]:
        """Open the store or, if it is too damaged, an empty stand-in. Raises Stranded, UnknownFormat or OSError.

        First finish or undo an interrupted replacement of the store, and load earlier processes' records of damage.
        """
        store = self._store
        health = self.health
        replacement.recover(store)
        if not damage.is_replayed(store) and damage.put_back(store):
            log.warn(f"{damage.aside(store)} is moved back to {store}, because it has not been replaced")
        self._note = damage.read_note(store)
        # A damaged store that was set aside is kept until its replacement has flushed at least as much.
        if exists(damage.aside(store)):
            aside_note = damage.read_note(damage.aside(store))
            self._rebuilt_at = max(aside_note.flushed if aside_note else 0, 1)
        else:
            self._remove_aside()
        if damage.withdraw_if_intact(store):
            log.info(f"the file that was damaged in {store} is intact or no longer in use")
        health.damage = damage.reported(store)
        if health.damage:
            log.error(f"the store in {store} has not been replaced since this damage was found: {health.damage}")
            self._relapse_until = time.monotonic() + RELAPSE_SECONDS
        else:
            self._relapse.unlink(missing_ok=True)
        self.may_compact = not self._knows_damaged_table()
        self._metrics.store_rebuilding.set(float(bool(health.damage or self._rebuilt_at)))
        # `interrupted` creates this file if known damage keeps stopping the process
        if not exists(self._relapse):
            try:
                return self._open_store()
            except StoreDamaged as damaged:
                health.found(damaged)
        return self._open_stand_in()

    def _open_store(self) -> tuple[RocksEngine, Keyspace]:
        damage.verify(self._store)
        options = store_options(disk_sizes(self._store))
        options.set_disable_auto_compactions(not self.may_compact)
        engine = RocksEngine(self._store, options)
        try:
            keyspace = Keyspace(WriteBuffer(engine), first_members(self._config))
        except StoreDamaged:
            with suppress(OSError):  # nothing was written
                engine.close()
            raise
        with suppress(OSError):  # the disk can be full, and this record only speeds up the next start
            note_store_format(self._store)
        return engine, keyspace

    def _open_stand_in(self) -> tuple[RocksEngine, Keyspace]:
        """Open an empty stand-in for a store that does not open.

        The stand-in never holds data, and `replacement.recover` removes it like any temporary copy.
        """
        members = first_members(self._config)
        self._stall(self._note.other_members if self._note else self._other_members(members))
        self._has_stand_in = True
        self.health.stalled = True
        engine = RocksEngine(copy_path(self._store, "stand-in"))
        return engine, Keyspace(engine, members)

    def check(self, keyspace: Keyspace, flushed: int) -> None:
        """Adopt damage that an export has reported, and delete a damaged store once its replacement has caught up.

        Also write the `flushed` index and the number of other members to a file, for a later start at which the store
        does not open. Call this regularly. Raises Stranded.
        """
        if self._has_stand_in:
            return
        health = self.health
        others = self._other_members(keyspace.membership)
        if not health.damage and (reported := damage.reported(self._store)):
            health.found(StoreDamaged(reported))
        if health.stalled and not self._has_stalled:
            self._stall(others)
        if self._rebuilt_at:
            if flushed < self._rebuilt_at or health.damage:
                return
            log.info(f"the store is rebuilt: deleting the damaged one, {damage.aside(self._store)}")
            self._rebuilt_at = 0
            self._metrics.store_rebuilding.set(0.0)
            threading.Thread(target=self._remove_aside, daemon=True).start()
        note = Note(flushed, others)
        if note != self._note:
            try:
                damage.write_note(self._store, note)
                self._note = note
            except OSError as error:  # the previous note on disk is still valid
                self._failures.warn(f"cannot record the flushed index and the members in {self._store}: {error}")

    def interrupted(self, found: StoreDamaged) -> None:
        """Record damage that ends this process. Raises OSError.

        If known damage has stopped this process within RELAPSE_SECONDS of its start, the next one runs on the stand-in.
        """
        if not self.health.damage or (found.is_in_table and not self._knows_damaged_table()):
            self._record(found)  # the next process must know of a damaged table
        elif time.monotonic() < self._relapse_until:
            self._relapse.touch()
        log.warn(f"restarting apply, which cannot continue after this error: {found}")

    def _knows_damaged_table(self) -> bool:
        return StoreDamaged(self.health.damage).is_in_table

    def _record(self, found: StoreDamaged) -> str:
        """Find the damaged file if possible, then log, count and store the damage. Returns its description."""
        found = blob_files.located(self._store, found, LOCATE_SECONDS)
        self._metrics.store_damages.add()
        self._metrics.store_rebuilding.set(1.0)
        log.error(f"the store in {self._store} is damaged: {found}. It is kept until a better copy is at hand")
        try:
            damage.report(self._store, found)
        except OSError as error:  # the next process finds the damage again
            log.warn(f"cannot record the damage in {self._store}: {error}")
        return str(found)

    def _stall(self, other_members: int) -> None:
        """Log that the store cannot apply entries. Raises Stranded if no other member could replace it."""
        self._has_stalled = True
        what = f"the damaged store in {self._store} cannot apply entries"
        remedy = damage.remedy(self._config.data_dir, self._config.wal_dir)
        if not other_members and not self._rebuilt_at:  # a store that is being rebuilt might lack the members
            raise Stranded(f"{what}, and there is no other member. Its files are left as they are. {remedy}")
        log.error(f"{what}, so this member waits for another member's copy. If no intact one is left: {remedy}")

    def _other_members(self, membership: Membership) -> int:
        return len(membership.members.keys() - {self._config.member_id})

    def _remove_aside(self) -> None:
        try:
            damage.remove_aside(self._store)
        except OSError as error:
            log.warn(f"cannot delete a damaged store: {error}")
