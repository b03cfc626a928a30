"""The health of the raft, apply and watch processes, in memory that all processes of a node share.

It consists of raft's last Status, the reason why apply cannot serve (its *trouble*), and watch's count of ticks. They
decide when clients are sent to other members (cluster/serving/availability.py). Messages would pass through apply, and
so stop when they matter most. A reader can see fields of two consecutive reports, which at worst delays a decision.
"""

from __future__ import annotations

from array import array

from cluster.ipc.message_types import Status
from cluster.ipc.shared_cell import shared_cell


class SharedStatus:
    """One process's view of the shared status. Raises OSError if its files can't be created."""

    def __init__(self, run_dir: str) -> None:
        self._raft = shared_cell(run_dir, "raft-status", len(Status._fields)).cast("B")
        self._apply = shared_cell(run_dir, "apply-trouble")
        self._watch = shared_cell(run_dir, "watch-ticks")
        self._packed = bytes(len(self._raft))
        self._status = Status(0, 0, 0, 0)

    def set_status(self, status: Status) -> None:
        """Publish raft's status. Only the raft process calls this."""
        self._raft[:] = array("Q", status).tobytes()

    def status(self) -> Status:
        """Raft's last status. It is the same object until raft reports a different one."""
        packed = self._raft.tobytes()
        if packed != self._packed:
            self._packed = packed
            self._status = Status._make(array("Q", packed))
        return self._status

    def set_apply_trouble(self, trouble: int) -> None:
        """Publish the reason why apply cannot serve clients, such as DISK_FULL, or NO_TROUBLE (message_types.py). Only
        the apply process calls this."""
        self._apply[0] = trouble

    def apply_trouble(self) -> int:
        return self._apply[0]

    def count_watch_tick(self) -> None:
        """Count a tick, which shows that the watch process is running. Only that process calls this."""
        self._watch[0] += 1

    def watch_ticks(self) -> int:
        return self._watch[0]
