"""Whether the backup agent is backing up now, for its page /readyz.

It is ready while it keeps extending a restorable chain (a snapshot and all changes after it), and no task that stores
the cluster's data is failing. An idle cluster counts too: the agent then extends the chain by recording that nothing
has changed. Each extension counts for a limited time, so an agent whose request hangs stops being ready without any
failure.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

LATE_SECONDS = 30.0
"""How long the next extension of the chain may be overdue before the agent stops being ready."""
STORING_TASKS = ("changes", "head", "snapshot")
"""The tasks whose failure makes the agent unready. The failure of another task, such as the removal of old backups,
leaves the newest changes restorable."""


class Readiness:
    """Tracks whether the agent is backing up. Thread-safe. `clock` is monotonic."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._failures: dict[str, str] = {}
        self._interruption = "the agent is starting"
        self._extended_at = 0.0
        self._due_at = 0.0

    def extended(self, next_seconds: float) -> None:
        """Record that a restorable chain was extended, and that the next extension is due within `next_seconds`."""
        with self._lock:
            self._interruption = ""
            self._extended_at = self._clock()
            self._due_at = self._extended_at + next_seconds

    def interrupted(self, cause: str) -> None:
        """Record that new changes are not restorable until the next extension."""
        with self._lock:
            self._interruption = cause

    def failed(self, task: str, cause: str) -> None:
        with self._lock:
            self._failures[task] = cause

    def succeeded(self, task: str) -> None:
        with self._lock:
            self._failures.pop(task, None)

    def problem(self) -> str:
        """Why the agent is not ready, or an empty string."""
        with self._lock:
            for task in STORING_TASKS:
                if task in self._failures:
                    return self._failures[task]
            if self._interruption:
                return self._interruption
            now = self._clock()
            if now > self._due_at + LATE_SECONDS:
                return f"nothing was stored for {now - self._extended_at:.0f} s"
            return ""
