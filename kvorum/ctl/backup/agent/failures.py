"""Reports the failures that the backup agent outlasts, in its log, its metrics and its readiness."""

from __future__ import annotations

import logging
from collections.abc import Callable

from kvorum import errors
from kvorum.ctl.backup.agent.metrics import BackupMetrics, Task

LOG_SECONDS = 10.0
"""The least time between two reports of the same task's failure."""

log = logging.getLogger("kvorum.backup")

_PURPOSES: dict[Task, str] = {
    "changes": "back up changes",
    "head": "record how far the archive reaches",
    "snapshot": "take a snapshot",
    "hash": "record a hash",
    "check": "check the archive",
    "retention": "remove old backups",
    "uploads": "remove unfinished uploads",
}


class Failures:
    """Reports the failures and recoveries of the agent's tasks. Each task belongs to one thread.
    `clock` is monotonic."""

    def __init__(self, metrics: BackupMetrics, clock: Callable[[], float]) -> None:
        self._metrics = metrics
        self._clock = clock
        self._logged_at: dict[Task, float] = {}
        self._reported: set[Task] = set()

    def failed(self, task: Task, error: Exception) -> None:
        self._metrics.failed("cluster" if isinstance(error, errors.KvorumError) else "store")
        self._metrics.failing(task, True)
        self._metrics.readiness.failed(task, f"cannot {_PURPOSES[task]}: {error}")
        if self._clock() - self._logged_at.get(task, float("-inf")) >= LOG_SECONDS:
            log.warning("cannot %s, and will retry: %s", _PURPOSES[task], error)
            self._logged_at[task] = self._clock()
            self._reported.add(task)

    def succeeded(self, task: Task) -> None:
        self._metrics.failing(task, False)
        self._metrics.readiness.succeeded(task)
        if task in self._reported:
            log.info("can %s again", _PURPOSES[task])
            self._reported.remove(task)
