"""Shows the state of the apply process in its metrics, and logs slow writes of the store."""

from __future__ import annotations

from typing import Final

from cluster.apply.flushes import Flushes
from cluster.apply.maintenance import Maintenance
from cluster.apply.raft_client import RaftClient
from cluster.apply.range_streams import RangeStreams
from cluster.apply.space import sizes
from cluster.runtime import log
from cluster.runtime.metrics import ApplyBoard
from storage.keyspace import Change, Keyspace

SLOW_TICKS = 10
_DELETION: Final = 0x08
"""The first byte of a delete event: protobuf omits the type of a put, which is 0."""


class StoreWrites:
    """Reports the writes of RocksDB. A commit, a scan or a flush may cause one (storage/write_buffer.py).

    slow_seconds: a write that takes longer is counted and logged.
    """

    def __init__(self, board: ApplyBoard, slow_seconds: float) -> None:
        self._board, self._slow_seconds, self._slow = board, slow_seconds, log.RateLimited()

    def written(self, rows: int, seconds: float) -> None:
        self._board.backend_commit_seconds.observe(seconds)
        if seconds > self._slow_seconds:
            self._board.slow_applies.add()
            self._slow.warn(f"writing {rows} rows into the store took {seconds:.2f} s")


class Reporter:
    """Counts what is applied, and sets the gauges."""

    def __init__(
        self,
        board: ApplyBoard,
        keyspace: Keyspace,
        raft: RaftClient,
        flushes: Flushes,
        maintenance: Maintenance,
        ranges: RangeStreams,
    ) -> None:
        self._board, self._keyspace, self._raft, self._flushes = board, keyspace, raft, flushes
        self._maintenance, self._ranges = maintenance, ranges
        self._alarms = keyspace.alarms.shown

    def applied(self, entries: int, changes: list[Change]) -> int:
        """The store has applied so many messages of raft, with these changes. Returns the number of puts."""
        board = self._board
        deleted = sum(change.event[0] == _DELETION for change in changes)
        board.puts.add(len(changes) - deleted)
        if deleted:
            board.deletes.add(deleted)
        board.batch_entries.observe(entries)
        return len(changes) - deleted

    def tick(self) -> None:
        """Set the gauges, and only now and then those that take long."""
        board, keyspace = self._board, self._keyspace
        board.proposals_applied.set(keyspace.applied[0])
        board.proposals_pending.set(len(self._raft.proposals))
        board.revision.set(keyspace.revision)
        board.compact_revision.set(keyspace.compacted)
        alarms = keyspace.alarms.shown
        if alarms == self._alarms and self._raft.ticks % SLOW_TICKS != 1:
            return
        self._alarms = alarms
        size, in_use = sizes(keyspace)
        board.db_size_bytes.set(size)
        board.db_size_bytes_of_old_name.set(size)
        board.db_size_in_use_bytes.set(in_use)
        board.durable_index.set(self._flushes.durable)
        board.set_cluster_version(self._maintenance.cluster_version)
        board.range_streams.set(len(self._ranges))
        for type, gauges in board.alarms.items():
            for member in keyspace.membership.members:
                gauges[member].set(float((type, member) in alarms))
