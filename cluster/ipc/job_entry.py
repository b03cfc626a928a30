"""The entry of the processes that do one job for a node, and then exit. cluster/startup/launcher.py starts them."""

from __future__ import annotations

from collections.abc import Sequence

from cluster.config.node import NodeConfig
from cluster.runtime import log, memory_limit
from cluster.runtime.child import die_with_parent


def enter(argv: Sequence[str], name: str = "") -> NodeConfig:
    """Set up a job process: make it exit when its parent does, apply the node's memory limit, and log to the node's
    log. Returns the node's settings.

    Args:
      argv: the arguments (NODE_JSON).
      name: follows the node's name in log lines.
    """
    die_with_parent()
    config = NodeConfig.load(argv[0])
    memory_limit.fit(config)
    log.inherit(f"{config.name}/{name}" if name else config.name)
    return config
