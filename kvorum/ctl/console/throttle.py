"""Runs expensive reads in the background, and repeats each only after a pause in proportion to its duration.

So a page appears at once, and open tabs keep the cluster busy for at most a small share of the time.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from time import monotonic
from typing import Any, TypeVar

T = TypeVar("T")

PAUSE_FACTOR = 10
PAUSE_SECONDS_MIN = 0.9
ABANDONED_SECONDS = 15.0
RESULTS_MAX = 16
RUNNING_MAX = 3


class Abandoned(Exception):
    """Raised within a read to end it, because no page has asked for its result for a while."""


@dataclass
class _Read:
    asked_at: float = 0.0
    due_at: float = 0.0
    read_at: float = 0.0
    running: threading.Thread | None = None
    result: Any = None
    error: Exception | None = None


class Throttle:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._reads: dict[Hashable, _Read] = {}
        self._slots = threading.Semaphore(RUNNING_MAX)

    def get(self, name: Hashable, read: Callable[[Callable[[], None]], T], seconds: float) -> T | None:
        """The latest result of the read with this name, or None until there is one. Raises the error of its last run.

        If the read is due, this starts `read` in a thread, and waits up to `seconds` for it. `read` gets a function to
        call now and then, which raises Abandoned once no page has asked for the result for ABANDONED_SECONDS.
        """
        with self._lock:
            entry = self._reads.pop(name, _Read())
            self._reads[name] = entry  # as the most recently used
            if len(self._reads) > RESULTS_MAX:
                del self._reads[next(iter(self._reads))]
            entry.asked_at = monotonic()
            started = None
            if entry.running is None and entry.asked_at >= entry.due_at:
                started = entry.running = threading.Thread(target=self._run, args=(entry, read), daemon=True)
                started.start()
        if started is not None:
            started.join(seconds)
        if entry.error is not None:
            raise entry.error.with_traceback(None)
        result: T | None = entry.result
        return result

    def age(self, name: Hashable) -> float:
        """The seconds since the read of the latest result began, or 0."""
        entry = self._reads.get(name)
        return monotonic() - entry.read_at if entry is not None and entry.read_at else 0

    def hurry(self) -> None:
        """End the pauses, so that each read runs at its next `get`. The results stay until there are new ones."""
        with self._lock:
            for entry in self._reads.values():
                entry.due_at = 0

    def clear(self) -> None:
        """Forget all results. Call it after the user's own write, which every page must show."""
        with self._lock:
            self._reads.clear()

    def _run(self, entry: _Read, read: Callable[[Callable[[], None]], Any]) -> None:
        """Run `read`, store its result or error in `entry`, and set when it is due again. After a success, the pause is
        PAUSE_FACTOR times the read's duration, and at least PAUSE_SECONDS_MIN."""

        def check() -> None:
            if monotonic() - entry.asked_at > ABANDONED_SECONDS:
                raise Abandoned

        with self._slots:
            began = monotonic()
            pause = PAUSE_SECONDS_MIN
            try:
                check()
                entry.result = read(check)
                entry.read_at = began
                entry.error = None
                pause = max(pause, PAUSE_FACTOR * (monotonic() - began))
            except Abandoned:
                pause = 0
            except Exception as error:  # get() raises it in the page's thread
                entry.error = error
            entry.due_at = monotonic() + pause
            entry.running = None
