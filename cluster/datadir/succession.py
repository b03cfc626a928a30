"""Replaces a provisional member (provisional.py) at a node's start, if the decision says so."""

from __future__ import annotations

import contextlib

from cluster.config.node import NodeConfig
from cluster.datadir import data_dir, provisional
from cluster.datadir.data_dir import DataDir
from cluster.datadir.decision import Discard, decide
from cluster.datadir.observation import observe_node
from cluster.runtime import log


def settle(config: NodeConfig) -> None:
    """Complete an interrupted replacement, and make a new one if that is due. The data directory must not be locked.
    Raises UnusableDataDir."""
    if not provisional.has_successor(config.data_dir) and not observe_node(config).is_provisional:
        return
    with contextlib.closing(DataDir.locked(config)) as data:
        data.await_predecessors()
        data.discard_provisional()
        seen = observe_node(config)
        discard = decide(seen, config).discard
        if seen.identity is None or discard is Discard.NOTHING:
            return
        successor = config if discard is Discard.IDENTITY else None
        if discard is Discard.IF_ADDED_AGAIN:
            successor = _assigned(config)
            if successor is None or successor.member_id == seen.identity.member_id:
                return
        log.info(f"discarding member {seen.identity.member_id:x}, which has never participated and has no data")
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
