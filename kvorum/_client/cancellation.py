"""Lets a cancelled asyncio task clean up, for a limited time.

asyncio cancels a task once, but anyio cancels it again at every `await`. So the limit counts from the first
cancellation, and later ones neither shorten nor extend it.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Coroutine
from typing import Any

CANCEL_SECONDS = 1.0
"""How long a cancelled task waits for its writes and its cleanup, in total."""


class Cancellation:
    """Remembers the cancellation of the current task, which must raise `error` when it has cleaned up.

    If it is `patient`, the cleanup has no time limit.
    """

    def __init__(self, *, patient: bool = False) -> None:
        self._patient = patient
        self.error: asyncio.CancelledError | None = None
        self._deadline = math.inf

    def record(self, error: asyncio.CancelledError) -> None:
        if self.error is None and not self._patient:
            self._deadline = asyncio.get_running_loop().time() + CANCEL_SECONDS
        # anyio catches the cancellations that have its message, so those must not replace one of Task.cancel().
        if self.error is None or not error.args:
            self.error = error

    async def shield[T](self, step: Coroutine[Any, Any, T]) -> T:
        """Run `step` in a task of its own, and record the cancellations of this task meanwhile.

        Raises `error` if the step has not ended CANCEL_SECONDS after the first cancellation. It is then cancelled.
        """
        loop = asyncio.get_running_loop()
        task = loop.create_task(step)
        while not task.done():
            left = self._deadline - loop.time()
            if left <= 0:
                task.cancel()
            try:
                await asyncio.wait([task], timeout=left if 0 < left < math.inf else None)
            except asyncio.CancelledError as error:
                self.record(error)
        if task.cancelled() and self.error is not None:
            raise self.error
        return task.result()
