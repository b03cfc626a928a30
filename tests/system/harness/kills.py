"""Kills processes of a cluster, or all of them at once."""

from __future__ import annotations

import contextlib
import os
import signal

from tests.system.harness.cluster import PROCESSES, Cluster, alive, eventually


def kill(pids: list[int]) -> None:
    """SIGKILL all these processes as fast as possible, and wait for their end."""
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    eventually(lambda: not any(alive(pid) for pid in pids), what="their end")


def kill_cluster(cluster: Cluster) -> None:
    """Kill every process of every node; supervisors first, so that they restart nothing."""
    nodes = range(len(cluster.places))
    found = [cluster.pids(node) for node in nodes]
    for process in PROCESSES:
        for pids in found:
            if pids[process]:
                with contextlib.suppress(ProcessLookupError):  # it ended with its supervisor
                    os.kill(pids[process], signal.SIGKILL)
    for node in nodes:
        cluster.destroy(node)
