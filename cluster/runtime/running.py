"""Finds the running nodes without their settings, by the sockets in their run directories."""

from __future__ import annotations

import os
from pathlib import Path

from cluster.runtime.metrics import metrics_socket_path
from cluster.runtime.run_dir import MARK

UNIX_SOCKETS = Path("/proc/net/unix")


def run_dirs() -> list[str]:
    """The run directories of the nodes in this network namespace that this user may read."""
    # The last column is the path to which a socket is bound. Every node binds its metrics socket.
    bound = {line.split(maxsplit=7)[-1] for line in UNIX_SOCKETS.read_text(errors="replace").splitlines()}
    candidates = {os.path.dirname(path) for path in bound if path == metrics_socket_path(os.path.dirname(path))}
    return sorted(run_dir for run_dir in candidates if os.path.exists(os.path.join(run_dir, MARK)))
