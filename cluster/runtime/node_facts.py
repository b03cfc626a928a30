"""Collects the facts about a node that no metric set holds, for both of their outputs.

/proc, the disks, the run directory ──▶ collect() ─┬─▶ Status    cluster/apply/measurements.py
                                                   └─▶ /metrics  cluster/supervisor/monitoring/metrics_text.py
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import NamedTuple

from cluster.runtime import crash_loops, daily_snapshots, loaded_files
from cluster.runtime.loaded_files import Loaded
from cluster.runtime.usage import usage_of


class Disk(NamedTuple):
    """The file system that holds a directory. `free_bytes` is what an unprivileged process can still use."""

    device: int
    free_bytes: int
    size_bytes: int


class NodeFacts(NamedTuple):
    usage: Mapping[str, Mapping[str, float]]
    """The memory, CPU time and open files of each process (cluster/runtime/usage.py), by the process's name."""
    crash_looping: list[str]
    disks: Mapping[str, Disk]
    """The file systems of the directories "data" and "wal", which may be the same one."""
    loaded_files: list[Loaded]
    daily_snapshots: Mapping[str, float]
    """The values of the metrics about daily snapshots, by the metric's name."""

    @property
    def resident_bytes(self) -> float:
        return sum(process["memory"] for process in self.usage.values())

    @property
    def virtual_bytes(self) -> float:
        return sum(process["virtual"] for process in self.usage.values())

    @property
    def cpu_seconds(self) -> float:
        """The CPU time of all processes of the node, including those that have exited."""
        return sum(process["cpu"] + process["ended_cpu"] for process in self.usage.values())

    @property
    def distinct_disks(self) -> Mapping[str, Disk]:
        """The node's file systems, each once: "wal" is omitted if it shares the file system of "data"."""
        if self.disks["wal"].device == self.disks["data"].device:
            return {"data": self.disks["data"]}
        return self.disks


def collect(pids: Mapping[str, int], run_dir: str, data_dir: str, wal_dir: str) -> NodeFacts:
    """Read the current facts about a node. Raises OSError.

    `pids` has the node's processes by name, with 0 for one that is not running.
    """
    return NodeFacts(
        usage={name: usage_of(pid) for name, pid in pids.items()},
        crash_looping=crash_loops.read(run_dir),
        disks={"data": _disk(data_dir), "wal": _disk(wal_dir)},
        loaded_files=loaded_files.read(run_dir),
        daily_snapshots=daily_snapshots.read(),
    )


def _disk(directory: str) -> Disk:
    space = os.statvfs(directory)
    return Disk(
        device=os.stat(directory).st_dev,
        free_bytes=space.f_bavail * space.f_frsize,
        size_bytes=space.f_blocks * space.f_frsize,
    )
