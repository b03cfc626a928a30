"""Snapshots between simulated members: a copy of another member's store appears on the disk after a while.

start ──a while──▶ ready, on disk ──the raft process asks for it──▶ in place of the store
  └ the apply process dies, or the source cannot help: nothing      └ a crash may come first
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from cluster.apply.snapshots.catch_up import Progress
from cluster.ipc.snapshot_sources import Source
from storage import row_keys, store_state
from storage.engine.rocks_errors import StoreDamaged
from storage.state import membership
from storage.state.membership import Contents
from tests.simulation.world import MILLISECOND, SECOND
from tests.support.memory_engine import LossyEngine

if TYPE_CHECKING:
    from tests.simulation.node import Node


class Fetcher:
    """cluster.apply.snapshots.catch_up.Fetcher, for one apply process."""

    progress = Progress(0, 0)

    def __init__(self, node: Node) -> None:
        self._node = node
        self._running = False

    def start(self, source: Source, index: int) -> None:
        world, run = self._node.world, self._node.apply.runs
        self._running = True
        world.after(world.between(20 * MILLISECOND, 3 * SECOND), lambda: self._arrive(source.member, index, run))

    def _arrive(self, source: int, index: int, run: int) -> None:
        node = self._node
        if run != node.apply.runs or not node.apply.alive:
            return
        self._running = False
        sender = node.others[source]
        if sender.is_damaged:
            node.world.seen["snapshot of a damaged store refused"] += 1
            sender.report(StoreDamaged("a snapshot has failed"))
        elif sender.apply.alive and not sender.apply.paused and applied(sender.engine).index >= index:
            node.world.seen["snapshot received"] += 1
            assert sender.applyd is not None
            node.world.seen["snapshot of an unfinished sweep"] += sender.applyd.keyspace.sweeping
            node.snapshot = sender.engine.copy()

    def running(self) -> bool:
        return self._running

    def ready(self) -> Contents | None:
        return None if self._node.snapshot is None else applied(self._node.snapshot)

    def discard(self) -> None:
        self._node.world.seen["snapshot discarded"] += 1
        self._node.snapshot = None

    def abandon(self) -> None:
        """A simulated transfer leaves no partial files."""


def applied(engine: LossyEngine) -> Contents:
    stored = engine.get(row_keys.STATE)
    state = store_state.State() if stored is None else store_state.unpack_state(stored)
    return Contents(state.applied, state.term, engine.get(membership.ROW) or b"")
