"""The validity of the certificates that a node has loaded."""

from __future__ import annotations

from collections.abc import Iterator

from cluster.config.node import NodeConfig
from cluster.runtime import loaded_files


def certificate_dates(config: NodeConfig) -> Iterator[tuple[str, float, float]]:
    for one in loaded_files.read(config.run_dir):
        if one.begins is not None and one.ends is not None:
            yield one.path, one.begins, one.ends
