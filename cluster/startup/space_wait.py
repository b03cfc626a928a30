"""Lets the supervisor wait for disk space, so that a node outlasts a full disk without a service manager."""

from __future__ import annotations

import time
from collections.abc import Callable

from cluster.runtime import log, systemd
from cluster.runtime.exits import lacks_space

PAUSE_SECONDS = 1.0
WAITING = "waiting for disk space"
"""The start of the unit's status during a wait. The installer and the playbook fail as soon as they see it."""


def retry[Result](step: Callable[[], Result], is_stopping: Callable[[], bool] = lambda: False) -> Result:
    """Call `step` until it does not fail for lack of space, and return its result.

    The step must be one that a restart of the node would repeat too. Any other error is raised at once, and the lack
    of space once the node `is_stopping`.
    """
    waiting = log.RateLimited()
    has_waited = False
    while True:
        try:
            result = step()
        except Exception as error:
            if not lacks_space(error) or is_stopping():
                raise
            waiting.warn(f"{WAITING}: {error}")
            systemd.notify(f"STATUS={WAITING}")
            has_waited = True
        else:
            if has_waited:
                systemd.notify("STATUS=")
            return result
        time.sleep(PAUSE_SECONDS)
