"""Reports the state of the raft process in metrics and log lines."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from cluster.raft.core import Raft, Role
from cluster.replica.health.cluster_log import ClusterLog
from cluster.replica.health.commit_times import CommitTimes
from cluster.replica.health.handover import Handover
from cluster.replica.identity.guard import IdentityGuard
from cluster.replica.peers import Peers
from cluster.runtime import log as logger
from cluster.runtime.cells import Histogram
from cluster.runtime.metrics import RaftMetrics
from storage.log.wal import WalStats
from storage.sizes.disk import VOTES_BYTES

SLOW_TICKS = 10


class Wal(Protocol):
    def free_bytes(self) -> int: ...
    def stats(self) -> WalStats: ...


def _observe(histogram: Histogram, before: list[int], after: list[int], seconds: float) -> None:
    """Add to `histogram` the WAL operations between two readings of the WAL's latency buckets, `before` and `after`.
    `seconds` is the total duration of those operations."""
    for i, count in enumerate(after):
        fresh = count - before[i]
        if fresh:
            # The WAL's bucket i ends at 2**i us. Counting 1024 us as 1 ms fits the histogram's bounds, within 2.4 %.
            histogram.add(2**i / 1.024e6, fresh, seconds)
            seconds = 0.0


class RaftReporter:
    def __init__(
        self,
        core: Raft,
        wal: Wal,
        metrics: RaftMetrics,
        peers: Peers,
        identity: IdentityGuard,
        handover: Handover,
        cluster_log: ClusterLog,
        tick_seconds: float,
    ) -> None:
        self._core = core
        self._wal = wal
        self._metrics = metrics
        self._peers = peers
        self._identity = identity
        self._handover = handover
        self._cluster_log = cluster_log
        self._stats = wal.stats()
        self._tick_seconds = tick_seconds
        self._commit_times = CommitTimes()
        self.full = False
        """Whether the WAL has no space for proposals."""
        self._counted_term = core.term  # a term has one leader, and a restart must not count it again

    def tick(self, now: int, stuck_peers: Sequence[int], durable: Callable[[int], int]) -> None:
        """Report the present state. `now` counts ticks. `durable` returns the durable index of a member's store."""
        self._report_free_space()
        self._report_state()
        self._report_peers(now, stuck_peers, durable)
        if now % SLOW_TICKS == 0:
            self._report_writes()

    def leader(self) -> None:
        """Report a change of the leader. The metrics are set at once, so that they agree with /readyz and responses."""
        core = self._core
        self._cluster_log.leader(core.leader, core.term, self._peers.urls)
        self._metrics.has_leader.set(core.leader != 0)
        self._metrics.is_leader.set(core.role is Role.LEADER)
        if core.leader and core.term > self._counted_term:
            self._counted_term = core.term
            self._metrics.leader_changes.add()

    def _report_state(self) -> None:
        core = self._core
        metrics = self._metrics
        metrics.participating.set(self._identity.participates)
        metrics.has_leader.set(core.leader != 0)
        metrics.is_leader.set(core.role is Role.LEADER)
        metrics.can_lead.set(not self._handover.problem)
        metrics.term.set(core.term)
        metrics.proposals_committed.set(core.commit)
        metrics.log_first_index.set(core.log.first_index)
        metrics.is_learner.set(core.id in self._peers.newest.learners)

    def _report_peers(self, now: int, stuck_peers: Sequence[int], durable: Callable[[int], int]) -> None:
        metrics = self._metrics
        peers = self._peers
        reachable = {peer_id: peers.reachable(peer_id, now) for peer_id in peers.urls}
        seconds = now * self._tick_seconds
        commit = self._core.commit
        self._commit_times.record(commit, seconds)
        for peer_id, is_reachable in reachable.items():
            is_active = is_reachable and peer_id not in stuck_peers
            # Count a disconnection if the peer was active at the last tick, and is no longer.
            metrics.peer_disconnected[peer_id].add(metrics.peer_active[peer_id].value > is_active)
            metrics.peer_active[peer_id].set(is_active)
            lag = self._lag(peer_id, durable(peer_id))
            metrics.peer_lag_entries[peer_id].set(lag)
            metrics.peer_lag_seconds[peer_id].set(self._commit_times.seconds_behind(commit - lag, seconds))
        if self._identity.participates:
            self._cluster_log.peers(peers.urls, reachable, now)

    def _lag(self, peer: int, stored: int) -> int:
        """How many committed entries a peer lacks; 0 if that is unknown, or this member does not lead. `stored` is the
        durable index of the peer's store.

        A new leader has no match index for a peer until the peer's log continues its own. The peer's store can be far
        behind its log, so it counts only if the peer needs a snapshot.
        """
        core = self._core
        if core.role is not Role.LEADER or (not core.match(peer) and stored >= core.log.first_index - 1):
            return 0
        return max(core.commit - max(core.match(peer), stored), 0)

    def _report_writes(self) -> None:
        metrics = self._metrics
        before = self._stats
        stats = self._wal.stats()
        self._stats = stats
        metrics.wal_write_bytes.set(stats.bytes)
        _observe(
            metrics.wal_fsync_seconds, before.sync_buckets, stats.sync_buckets, stats.sync_seconds - before.sync_seconds
        )
        _observe(
            metrics.wal_write_seconds,
            before.write_buckets,
            stats.write_buckets,
            stats.write_seconds - before.write_seconds,
        )

    def _report_free_space(self) -> None:
        free_bytes = self._wal.free_bytes()
        self._metrics.wal_free_bytes.set(free_bytes)
        full = free_bytes < VOTES_BYTES + self._core.config.reserve_bytes
        if full and not self.full:
            logger.warn(f"the disk has space for only {free_bytes} more bytes of the WAL: this member refuses writes")
        elif self.full and not full:
            logger.info("the disk has space for the WAL again")
        self.full = full
