"""Reports the state of the apply process in its metrics, and logs slow writes of the store."""

from __future__ import annotations

from collections.abc import Callable

from cluster.apply.maintenance import Maintenance
from cluster.apply.proposer.raft_client import RaftClient
from cluster.apply.reads.range_streams import RangeStreams
from cluster.apply.space.flushes import Flushes
from cluster.runtime import log
from cluster.runtime.etcd_requests import APPLIED_TYPES
from cluster.runtime.metrics import ApplyMetrics
from kvorum import etcd_pb2 as pb
from storage.keyspace import Commit, Keyspace
from storage.state.methods import STORE_METHODS
from storage.state.operations import RequestCounts

SLOW_TICKS = 10
_APPLIED: dict[type, str] = {STORE_METHODS[method].parsed: name for method, name in APPLIED_TYPES.items()}
"""etcd's name for each type of a parsed request."""


class StoreWrites:
    """Reports the writes of RocksDB. A commit, a scan or a flush can cause one (storage/engine/write_buffer.py).

    slow_seconds: a write that takes longer is counted and logged.
    """

    def __init__(self, metrics: ApplyMetrics, slow_seconds: float) -> None:
        self._metrics = metrics
        self._slow_seconds = slow_seconds
        self._slow = log.RateLimited()

    def written(self, rows: int, seconds: float) -> None:
        self._metrics.backend_commit_seconds.observe(seconds)
        if seconds > self._slow_seconds:
            self._metrics.slow_applies.add()
            self._slow.warn(f"writing {rows} rows into the store took {seconds:.2f} s")


class Reporter:
    """Counts what is applied, and sets the gauges. `open_reads` returns the number of reads in progress."""

    def __init__(
        self,
        metrics: ApplyMetrics,
        keyspace: Keyspace,
        raft: RaftClient,
        flushes: Flushes,
        maintenance: Maintenance,
        ranges: RangeStreams,
        open_reads: Callable[[], int],
    ) -> None:
        self._metrics = metrics
        self._keyspace = keyspace
        self._raft = raft
        self._flushes = flushes
        self._maintenance = maintenance
        self._ranges = ranges
        self._open_reads = open_reads
        self._alarms = keyspace.alarms.with_local
        self._membership = keyspace.membership
        self._version = ""
        self._put_seconds = metrics.apply_seconds["Put", True]
        self._swept = keyspace.swept
        self._swept_changes = keyspace.swept_changes
        self._compaction_began: float | None = None

    def on_commit(self, commit: Commit, seconds: float) -> None:
        """Count a commit that took `seconds`."""
        metrics = self._metrics
        operations = commit.operations
        if operations.puts:
            metrics.puts.add(operations.puts)
            metrics.put_bytes.add(operations.put_bytes)
        if operations.ranges:
            metrics.ranges.add(operations.ranges)
        if operations.deletes:
            metrics.deletes.add(operations.deletes)
        if operations.txns:
            metrics.txns.add(operations.txns)
        if commit.keys_changed:
            self._report_keys()
        if commit.leases.granted:
            self._count_leases(commit.counts)
        self._count_requests(commit.counts, seconds)
        if commit.memberships:
            metrics.keep(self._keyspace.membership.members)

    def _count_requests(self, counts: RequestCounts, seconds: float) -> None:
        """Record how long the requests of a batch took to apply.

        Each request gets an equal share of the batch's time.
        """
        # `counts.requests` includes neither the puts that were applied in C (`fast_puts`) nor the expiries of leases.
        total = counts.fast_puts + counts.expired
        for count in counts.requests.values():
            total += count
        seconds_each = seconds / max(total, 1)
        if counts.fast_puts:
            self._put_seconds.add(seconds_each, counts.fast_puts, seconds_each * counts.fast_puts)
        if counts.expired:  # etcd's leader revokes an expired lease
            self._metrics.apply_seconds["LeaseRevoke", True].add(
                seconds_each, counts.expired, seconds_each * counts.expired
            )
        for (kind, succeeded), count in counts.requests.items():
            name = _APPLIED.get(kind)
            if name is not None:
                self._metrics.apply_seconds[name, succeeded].add(seconds_each, count, seconds_each * count)

    def _count_leases(self, counts: RequestCounts) -> None:
        metrics = self._metrics
        metrics.leases_granted.add(len(counts.granted_ttls))
        for ttl in counts.granted_ttls:
            metrics.lease_ttls.observe(ttl)
        metrics.leases_revoked.add(counts.expired + counts.requests.get((pb.LeaseRevokeRequest, True), 0))
        if self._raft.status.leader == self._raft.member_id:
            metrics.leases_expired.add(counts.expired)

    def _report_keys(self) -> None:
        """Set the gauge of the number of keys.

        While the keys are being recounted, after a start or a very large deletion, the last value stays.
        """
        counts = self._keyspace.key_counts
        if counts.complete:
            self._metrics.keys.set(counts.total)

    def swept(self, began: float, ended: float) -> None:
        """Update the compaction metrics after a step of the sweep, which deletes compacted history.

        The step ran from the time `began` to `ended`.
        """
        metrics = self._metrics
        keyspace = self._keyspace
        self._report_keys()
        finished = keyspace.swept != self._swept
        if not (finished or keyspace.sweeping):  # the step did other work, such as cleaning up after a large deletion
            return
        metrics.compaction_step_ms.observe(1000 * (ended - began))
        metrics.compacted_changes.add(keyspace.swept_changes - self._swept_changes)
        self._swept = keyspace.swept
        self._swept_changes = keyspace.swept_changes
        first = began if self._compaction_began is None else self._compaction_began
        self._compaction_began = None if finished else first
        if finished:
            metrics.compaction_ms.observe(1000 * (ended - first))
            metrics.compaction_last.set_to_current_time()

    def tick(self) -> None:
        """Set the gauges; the expensive ones only every SLOW_TICKS, or when alarms, members or the version change."""
        metrics = self._metrics
        keyspace = self._keyspace
        metrics.proposals_applied.set(keyspace.applied[0])
        metrics.proposals_pending.set(self._raft.proposals.requests)
        metrics.revision.set(keyspace.revision)
        metrics.compact_revision.set(keyspace.compacted)
        metrics.published.set(self._maintenance.is_published)
        metrics.auth_revision.set(keyspace.auth.revision)
        metrics.open_reads.set(self._open_reads())
        alarms = keyspace.alarms.with_local
        version = self._maintenance.cluster_version
        is_unchanged = alarms == self._alarms and version == self._version and keyspace.membership is self._membership
        if is_unchanged and self._raft.ticks % SLOW_TICKS != 1:
            return
        self._alarms = alarms
        self._membership = keyspace.membership
        self._version = version
        size, in_use = self._maintenance.sizes.measure()
        metrics.db_size_bytes.set(size)
        metrics.db_size_bytes_of_old_name.set(size)
        metrics.db_size_in_use_bytes.set(in_use)
        metrics.store_size_bytes.set(keyspace.engine.size_bytes())
        metrics.durable_index.set(self._flushes.durable)
        metrics.set_cluster_version(version)
        metrics.range_streams.set(len(self._ranges))
        for member in keyspace.membership.members:
            metrics.known_peers[member].set(1)
        for type, gauges in metrics.alarms.items():
            for member in keyspace.membership.members:
                gauges[member].set(float((type, member) in alarms))
