"""Builds the components that limit and reclaim disk space."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from cluster.apply.calls.builder import Calls
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.store_health import StoreHealth
from cluster.apply.space.auto_compaction import AutoCompaction
from cluster.apply.space.defragmenter import Defragmenter, Reserve
from cluster.apply.space.flushes import Flushes
from cluster.apply.space.quota import Quota
from cluster.apply.space.reclaimer import Reclaimer
from cluster.apply.space.sweeper import Sweeper
from storage.sizes.disk import DiskSizes


class SpaceOptions(NamedTuple):
    quota_bytes: int
    flush_entries: int
    """The number of applied entries after which the store is flushed (--snapshot-count); 0 for the default."""
    auto_compaction: tuple[str, int]
    """The values of --auto-compaction-mode and --auto-compaction-retention."""
    reclaim_min_age: float | None
    """The minimum age in seconds of history that --auto-reclaim may compact, or None without --auto-reclaim."""
    disk_free_bytes: Callable[[], int]
    rewriting_bytes: Callable[[], int]
    """Returns the disk space of RocksDB's unfinished and obsolete tables."""
    reserve: Reserve | None
    disk: DiskSizes


class Space(NamedTuple):
    quota: Quota
    flushes: Flushes
    auto_compaction: AutoCompaction
    defragmenter: Defragmenter
    sweeper: Sweeper
    reclaimer: Reclaimer


def build_space(
    options: SpaceOptions,
    session: Session,
    calls: Calls,
    health: StoreHealth,
    on_sweep_step: Callable[[float, float], None],
) -> Space:
    keyspace = session.keyspace
    raft = session.raft
    clock = session.clock
    replies = calls.replies
    quota = Quota(session, replies, options.quota_bytes, options.disk, options.disk_free_bytes, options.rewriting_bytes)
    flushes = Flushes(keyspace, quota, options.flush_entries)
    defragmenter = Defragmenter(session, quota, flushes, replies, health, options.reserve)
    sweeper = Sweeper(keyspace, replies, health, clock, session.cost_clock, defragmenter.protect_sweep, on_sweep_step)
    return Space(
        quota,
        flushes,
        AutoCompaction(keyspace, raft, *options.auto_compaction, clock),
        defragmenter,
        sweeper,
        Reclaimer(session, quota, sweeper, health, options.reclaim_min_age),
    )
