"""Logs why this member cannot connect to a peer.

2026-11-23T07:39:12.456Z warn  n1/raft: no connection to the member at http://n3:2380 (ID 91bc): Connection refused

Attempts fail several times a second. Each reason is logged once for an outage, and again every REPEAT_SECONDS.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from cluster.runtime import log

REPEAT_SECONDS = 300.0
LINES = 5
"""The limit on log lines about one member within a period of `SECONDS`, so that a flapping connection
cannot flood the log."""
SECONDS = 60.0


class PeerFailures:
    """The failures of the connection to one member. `clock` returns monotonic seconds."""

    def __init__(self, member: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._member = member
        self._clock = clock
        self._logged: dict[str, float] = {}  # the lines of this outage, and when each was logged
        self._lines: list[float] = []  # when the last LINES lines were logged

    def failed(self, url: str, reason: str) -> None:
        """Log a failure to connect, unless that line was logged recently. A line that the rate limit suppresses is not
        recorded, so a later failure logs it."""
        now = self._clock()
        line = f"no connection to the member at {url} (ID {self._member:x}): {reason}"
        self._logged = {text: at for text, at in self._logged.items() if now - at < REPEAT_SECONDS}
        self._lines = [at for at in self._lines if now - at < SECONDS]
        if line in self._logged or len(self._lines) == LINES:
            return
        self._logged[line] = now
        self._lines.append(now)
        log.warn(line)

    def connected(self) -> None:
        """Record the end of an outage, so that the reasons of the next one are logged again."""
        self._logged.clear()
