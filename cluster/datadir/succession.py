"""Decides at a node's start whether its provisional member (provisional.py) gives way to the present settings.

A directory normally decides who its member is. But one that a refused or waiting member has left is as good as empty:

    --initial-cluster-state existing, and the cluster now has another ID for this peer URL  ──▶ it takes that ID
    --auto-join, and the settings describe another cluster, or a backup to begin with       ──▶ it begins again

Otherwise the member stays, because its peers may have recorded the ID of its log.
"""

from __future__ import annotations

import contextlib

from cluster.config.node import NodeConfig
from cluster.datadir import data_dir, provisional
from cluster.datadir.data_dir import DataDir
from cluster.runtime import log


def settle(config: NodeConfig) -> None:
    """The data directory must not be locked. Raises UnusableDataDir."""
    if not provisional.is_marked(config.data_dir) and not provisional.has_successor(config.data_dir):
        return
    with contextlib.closing(DataDir.locked(config)) as data:
        data.await_predecessors()
        data.discard_provisional()
        if data_dir.recorded_ids(config.data_dir) is None or config.initial_cluster_error or not data.is_provisional():
            return
        recorded = data.with_identity(config)
        if config.initial_cluster_state == "existing":
            successor = _assigned(config)
            if successor is None or successor.member_id == recorded.member_id:
                return
        elif config.auto_join and _is_outdated(recorded, config):
            successor = None
        else:
            return
        log.info(f"discarding member {recorded.member_id:x}, which has never participated and has no data")
        data_dir.record_successor(config.data_dir, successor)
        data.discard_provisional()


def _assigned(config: NodeConfig) -> NodeConfig | None:
    """The identity that the cluster has for this node; None if it can't be asked, or has none."""
    from cluster.startup.join import CannotJoin, NoResponse, join  # loads ZeroMQ

    try:
        return join(config)
    except (CannotJoin, NoResponse) as error:
        log.warn(f"this member has never participated, and cannot check whether it was added again: {error}")
        return None


def _is_outdated(recorded: NodeConfig, config: NodeConfig) -> bool:
    """Whether a first start with these settings would begin differently."""
    if provisional.is_restored(config.wal_dir):  # without the setting, the backup could not be restored again
        return bool(config.initial_backup) and _addresses(recorded) != _addresses(config)
    return bool(config.initial_backup) or (not recorded.joined and recorded.cluster_id != config.cluster_id)


def _addresses(config: NodeConfig) -> set[tuple[str, ...]]:
    return {member.addresses for member in config.members}
