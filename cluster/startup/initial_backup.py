"""--initial-backup: a member without data starts from a backup, unless its cluster is running.

    it has data, or --initial-cluster-state is existing ──▶ the setting is ignored
    a member in --initial-cluster runs a cluster        ──▶ it joins that cluster, and gets the data from there
    otherwise                                           ──▶ it restores the backup, or exits

So it never founds an empty cluster. This is the supervisor's side. cluster/datadir/restore/first_start.py is the
process that asks the peers and restores, because the supervisor must not load RocksDB.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from cluster.config.node import NodeConfig
from cluster.datadir import data_dir, provisional
from cluster.runtime import log
from cluster.startup import launcher


def is_due(config: NodeConfig) -> bool:
    """Whether this start needs the backup, unless a cluster is running. It repeats its own interrupted restore, but
    not an operator's, which can be of another backup."""
    if not config.initial_backup or config.initial_cluster_state == "existing":
        return False
    path = config.data_dir
    if os.path.exists(os.path.join(path, data_dir.MEMBER_RESTORING)):
        return os.path.exists(os.path.join(path, provisional.MARKER))
    return not data_dir.has_member(path) and not data_dir.is_import_due(config)


def prepare(config: NodeConfig, environment: Mapping[str, str]) -> NodeConfig:
    """Restore the backup if that is due. The data directory must not be locked. Returns the settings with which to
    open it, or the node's exit code."""
    if not is_due(config):
        if config.initial_backup:
            log.info(f"{config.initial_backup} is not restored: only an empty member of a new cluster does that")
        return config
    launcher.run(launcher.RESTORE, config, environment)
    return config if data_dir.has_member(config.data_dir) else config._replace(initial_cluster_state="existing")
