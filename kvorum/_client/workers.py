"""A few threads that run functions which may block.

Unlike those of concurrent.futures, they end when idle and do not delay the program's exit, and submit() takes no mutex,
so a signal handler may call it.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

from kvorum._client.callbacks import report


class Workers:
    """Runs functions in at most `limit` threads. An exception of a function goes to threading.excepthook."""

    def __init__(self, name: str, limit: int) -> None:
        self._name = name
        self._jobs: deque[Callable[[], object]] = deque()
        self._free = list(range(limit))  # one item per thread that may still start; pop() and append() are atomic

    def submit(self, job: Callable[[], object]) -> None:
        self._jobs.append(job)
        if self._take_slot():
            try:
                threading.Thread(target=self._work, name=self._name, daemon=True).start()
            except RuntimeError as error:  # no thread can be started now: the job waits for the next one
                self._free.append(0)
                report(error)

    def _take_slot(self) -> bool:
        try:
            self._free.pop()
        except IndexError:
            return False
        return True

    def _work(self) -> None:
        while True:
            try:
                job = self._jobs.popleft()
            except IndexError:
                self._free.append(0)
                if self._jobs and self._take_slot():  # submitted while no slot was free
                    continue
                return
            try:
                job()
            except BaseException as error:
                report(error)
