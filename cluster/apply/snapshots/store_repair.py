"""Replaces a damaged store with a copy from the other members, or stops the node if there is no other voter.

    open, read, compaction or export ──StoreDamaged──▶ one line in the log ──no other voter──▶ exit 65, files untouched
                                                             ▼
    the damaged store is deleted ◀── flushed as far ◀── the next apply process ◀── the store is set aside
                                     as it was          begins with no store       (storage/snapshot/damage.py)

The Raft log is not touched, so the member keeps its votes and acknowledgements. Raft gives an empty store the whole
log, or has it fetch a snapshot (cluster/replica/snapshots.py). Reads wait for that (cluster/apply/reads/recovery.py).
"""

from __future__ import annotations

import threading
from pathlib import Path

from cluster.config.identity import first_members
from cluster.config.node import NodeConfig
from cluster.runtime import log
from cluster.runtime.exits import Exit
from cluster.runtime.metrics import ApplyMetrics
from cluster.runtime.process import Process, exit_for
from storage.engine import blob_files
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.snapshot import damage
from storage.snapshot.damage import Note
from storage.state.membership import Membership

LOCATE_SECONDS = 3.0
"""How long the search for a damaged blob file may delay the repair."""


class StoreRepair:
    def __init__(self, config: NodeConfig, process: Process, metrics: ApplyMetrics) -> None:
        self._config, self._process, self._metrics = config, process, metrics
        self._store = Path(config.store_dir)
        self._note = damage.read_note(self._store)
        self._failures = log.RateLimited()
        self._rebuilt_at = 0  # the damaged store is deleted once this entry is flushed; 0: none is set aside
        if damage.aside(self._store).exists():
            lost = damage.read_note(damage.aside(self._store))
            self._rebuilt_at = max(lost.flushed if lost else 0, 1)
        else:
            self._remove_aside()
        metrics.store_rebuilding.set(float(self._rebuilt_at > 0))

    def check(self, keyspace: Keyspace, flushed: int) -> None:
        """Call this regularly. Raises StoreDamaged if an export has found damage."""
        damage.raise_reported(self._store)
        if self._rebuilt_at:
            if flushed < self._rebuilt_at:
                return
            log.info(f"the store is rebuilt: deleting the damaged one, {damage.aside(self._store)}")
            self._rebuilt_at = 0
            self._metrics.store_rebuilding.set(0.0)
            threading.Thread(target=self._remove_aside, daemon=True).start()
        note = Note(flushed, self._other_voters(keyspace.membership))
        if note != self._note:
            try:
                damage.write_note(self._store, note)
                self._note = note
            except OSError as error:  # the previous note on disk is still valid
                self._failures.warn(f"cannot record the flushed index and the voters in {self._store}: {error}")

    def damaged(self, found: StoreDamaged, keyspace: Keyspace | None) -> int:
        """Handle the damage before this process exits. `keyspace` is None if it could not be opened. Returns the exit
        code."""
        self._metrics.store_damages.add()
        what = f"the store in {self._store} is damaged: {blob_files.located(self._store, found, LOCATE_SECONDS)}"
        if keyspace is not None:
            voters = self._other_voters(keyspace.membership)
        else:
            voters = self._note.other_voters if self._note else self._other_voters(first_members(self._config))
        if not voters and not self._rebuilt_at:  # a store that is being rebuilt might lack the members
            return self._process.fatal(
                Exit.DAMAGED,
                f"{what}. No other voter has a copy, so the files are left as they are. Restore the cluster from a "
                "backup (`kvorum snapshot restore`)",
            )
        try:
            damage.set_aside(self._store)
        except OSError as error:
            return self._process.fatal(exit_for(error), f"{what}, and it cannot be set aside: {error}")
        log.error(f"{what}. It is moved to {damage.aside(self._store)}, and this member gets a new one from its peers")
        return 0

    def _other_voters(self, membership: Membership) -> int:
        return len(set(membership.configuration.voters) - {self._config.member_id})

    def _remove_aside(self) -> None:
        try:
            damage.remove_aside(self._store)
        except OSError as error:
            log.warn(f"cannot delete a damaged store: {error}")
