"""The thread that runs the callbacks of a synchronous client's watches, one after the other.

A callback that blocks delays only the other callbacks. Their watches pause meanwhile, like that of any slow reader.
"""

from __future__ import annotations

from collections.abc import Callable

from kvorum._client.callbacks import report
from kvorum._client.wakeup import Mailbox, Worker

CLOSE_SECONDS = 1.0
"""How long close() waits for a running callback."""


class CallbackThread:
    """Runs functions in the order of put(), from start() until close()."""

    def __init__(self) -> None:
        self._jobs: Mailbox[Callable[[], None] | None] = Mailbox()
        self._worker = Worker("kvorum-callbacks")

    def start(self) -> None:
        self._worker.start(self._run)

    def put(self, job: Callable[[], None]) -> None:
        self._jobs.put(job)

    def close(self, *, drop: bool) -> None:
        """End the thread, and wait up to CLOSE_SECONDS for that. With `drop`, the queued functions do not run."""
        if drop:
            self._jobs.items.clear()
        self._jobs.put(None)
        self._worker.finish(CLOSE_SECONDS)

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            try:
                job()
            except BaseException as error:
                report(error)
            del job  # it may hold a large response
