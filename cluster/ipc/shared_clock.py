"""The cluster's clock (cluster/replica/links/cluster_clock.py), which the raft process determines and apply reads."""

from __future__ import annotations

import time

from cluster.ipc.shared_cell import shared_cell


class SharedClock:
    """The cluster's time, kept as an offset in shared memory. Raises OSError if its file can't be created."""

    def __init__(self, run_dir: str) -> None:
        self._cell = shared_cell(run_dir, "clock-offset")

    def set(self, offset_ns: int) -> None:
        """Publish the offset: the cluster's time minus the monotonic time.
        With 0, this machine's wall clock is used."""
        self._cell[0] = offset_ns

    def now(self) -> float:
        """The cluster's time, in Unix seconds."""
        offset_ns: int = self._cell[0]
        return time.monotonic() + offset_ns / 1e9 if offset_ns else time.time()
