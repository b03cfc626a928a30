"""Lets the supervisor wait for disk space, so that a node outlasts a full disk without a service manager."""

from __future__ import annotations

import time
from collections.abc import Callable

from cluster.runtime import log
from cluster.runtime.exits import lacks_space

PAUSE_SECONDS = 1.0


def retry[Result](step: Callable[[], Result], is_stopping: Callable[[], bool] = lambda: False) -> Result:
    """Call `step` until it does not fail for lack of space, and return its result.

    The step must be one that a restart of the node would repeat too. Any other error is raised at once, and the lack
    of space once the node `is_stopping`.
    """
    waiting = log.RateLimited()
    while True:
        try:
            return step()
        except Exception as error:
            if not lacks_space(error) or is_stopping():
                raise
            waiting.warn(f"waiting for disk space: {error}")
        time.sleep(PAUSE_SECONDS)
