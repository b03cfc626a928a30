"""Whether a node can start on the formats of its WAL and its store. The start and `kvorum node --check` both ask."""

from __future__ import annotations

from pathlib import Path

from cluster.config import compatibility
from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from storage.migrations import detection, driver


def member(config: NodeConfig) -> driver.Member:
    ids = (config.cluster_id, config.member_id)
    return driver.Member(Path(config.data_dir), Path(config.store_dir), Path(config.wal_dir), ids)


def verify(config: NodeConfig, *, read_only: bool = False) -> OSError | None:
    """Check that the node can start on the formats of its WAL and store. With `read_only`, the check is safe while the
    node runs.

    Returns the error if the store does not open, and otherwise None. Such an error is no reason to refuse a start,
    because the member may get a new store from its peers.

    Raises CannotMigrate, ConfigError if the store is too new for --compatible-with, or OSError.
    """
    if detection.is_interrupted(Path(config.data_dir)):  # the files are a mix until the migration has finished
        return None
    inspection = driver.inspect(member(config), read_only=read_only)
    if inspection.store_format and (
        conflict := compatibility.conflict(config.compatible_with, inspection.store_format)
    ):
        raise ConfigError(conflict)
    return inspection.store_error
