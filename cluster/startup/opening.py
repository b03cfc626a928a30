"""Carries out the decision of how a node starts (cluster/datadir/decision.py), until its directory has a member.

    replace a provisional member ──▶ import etcd's data, or restore --initial-backup ──▶ lock and open the directory

A member is *provisional* until its peers have admitted it and its cluster has begun. Until then, a change of its
settings can replace it (cluster/datadir/provisional.py).

The import and the restore lock the directory themselves, so each step observes it again under its own lock.
"""

from __future__ import annotations

from collections.abc import Mapping

from cluster.config.node import NodeConfig
from cluster.datadir import discarding, files, origin
from cluster.datadir.data_dir import DataDir
from cluster.datadir.decision import Action, decide
from cluster.datadir.observation import observe_node
from cluster.runtime import log
from cluster.startup import launcher


def open_directory(config: NodeConfig, environment: Mapping[str, str]) -> DataDir:
    """Import or restore the member's data if that is due, and then lock and open the data directory.

    Raises UnusableDataDir or NodeEnds.
    """
    discarding.settle(config)
    action = decide(observe_node(config), config).action
    if action is Action.IMPORT:
        launcher.run(launcher.IMPORT, config, environment)
    if action is Action.RESTORE:
        launcher.run(launcher.RESTORE, config, environment)
        if not files.has_member(config.data_dir):  # the restore has found the cluster running
            config = config._replace(initial_cluster_state="existing")
    elif config.initial_backup:
        log.info(f"{config.initial_backup} is not restored: only an empty member of a new cluster does that")
    data = DataDir.open(config)
    origin.record(data.config)
    return data
