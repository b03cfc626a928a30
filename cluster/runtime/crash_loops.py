"""The processes of a node that keep crashing, as a file in the run directory.

The supervisor writes it (cluster/supervisor/process_manager.py defines a crash loop). /livez reads it on the metrics
port and in the gateways, and so does /metrics.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from cluster.runtime import atomic_file

_NAME = "crash-loops"


def write(run_dir: str, processes: Iterable[str]) -> None:
    """Record which processes are in a crash loop, replacing the file atomically. Raises OSError."""
    atomic_file.replace(os.path.join(run_dir, _NAME), " ".join(processes).encode("ascii"))


def read(run_dir: str) -> list[str]:
    """The names of the processes that are in a crash loop. The file exists only after the first crash loop."""
    try:
        with open(os.path.join(run_dir, _NAME), encoding="ascii") as file:
            return file.read().split()
    except FileNotFoundError:
        return []
