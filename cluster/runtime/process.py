"""What the processes of a node have in common: signals, the garbage collector, and exit codes."""

from __future__ import annotations

import gc
import os
import signal
from types import FrameType

from cluster.runtime import log, memory_limit
from cluster.runtime.child import die_with_parent
from cluster.runtime.exits import Exit, exit_for_write
from storage.engine.rocks_errors import StoreDamaged


class Process:
    """Sets up the current process as part of a node: it ends when its parent does, sizes its caches for the memory
    limit, and ignores SIGINT.

    SIGTERM sets `stopping`, which the process's loop checks at least every tick.
    """

    def __init__(self, name: str) -> None:
        die_with_parent()
        memory_limit.fit()
        self.name = name
        self.stopping = False
        signal.signal(signal.SIGTERM, self._stop)
        # Ctrl-C can reach the whole process group; the supervisor then stops its processes in order.
        signal.signal(signal.SIGINT, signal.SIG_IGN)

    def _stop(self, number: int, frame: FrameType | None) -> None:
        self.stopping = True

    def freeze_heap(self) -> None:
        """Exempt all existing objects from garbage collection, because scanning them would cause long pauses.

        Call this when all long-lived objects exist.
        """
        gc.collect()
        gc.freeze()
        gc.set_threshold(50_000, 20, 100)

    def wake_without_preempting(self) -> None:
        """Switch to SCHED_BATCH, so that this thread does not preempt the process that wakes it.

        That process may be about to respond to a client. This thread's share of the CPUs stays the same, and a policy
        that the operator has chosen is kept.
        """
        try:
            if os.sched_getscheduler(0) == os.SCHED_OTHER:
                os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
        except OSError as error:
            log.info(f"the scheduling policy SCHED_BATCH is not available: {error.strerror}")

    def fatal(self, code: int, reason: str) -> int:
        """Log `reason` as this process's last line, and return the exit code."""
        log.final_error(reason)
        return int(code)


def exit_for(error: OSError) -> Exit:
    """The exit code for a disk error."""
    if isinstance(error, StoreDamaged):
        return Exit.DAMAGED
    return exit_for_write(error)
