"""Builds the components that send and receive snapshots."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from cluster.apply.calls.builder import Calls
from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.store_health import StoreHealth
from cluster.apply.snapshots.catch_up import CatchUp, Fetcher
from cluster.apply.snapshots.sender import Export, ExportOptions, Snapshots
from cluster.apply.snapshots.transfers import TimedExport, Transfers
from cluster.apply.space.flushes import Flushes


class SnapshotOptions(NamedTuple):
    export: Callable[[ExportOptions], Export]
    """Starts an export of the store."""
    fetcher: Fetcher
    transfers: Transfers
    health: StoreHealth


def build_snapshots(
    options: SnapshotOptions, session: Session, calls: Calls, flushes: Flushes
) -> tuple[Snapshots, CatchUp]:
    """Build the sender and the receiver of snapshots."""
    raft = session.raft
    sender = Snapshots(
        lambda order: TimedExport(options.export(order), session.metrics, session.clock),
        calls.replies.send,
        flushes,
        options.transfers,
        is_gone=calls.origins.is_gone,
        epoch=raft.epoch,
        election_ticks=raft.election_ticks,
    )
    return sender, CatchUp(session.keyspace, session.node, raft, options.fetcher, options.health)
