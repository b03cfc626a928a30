"""Remembers when entries were committed, so that a member's lag can be given in seconds. Pure."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from typing import Final

SAMPLES_MAX: Final = 3600
"""How many samples are kept. At most one is taken per second, so they cover at least an hour. A lag that reaches back
beyond the oldest sample is reported as that sample's age."""


class CommitTimes:
    """Samples of the commit index over time. Times are seconds."""

    def __init__(self) -> None:
        self._commits: deque[int] = deque(maxlen=SAMPLES_MAX)
        self._times: deque[float] = deque(maxlen=SAMPLES_MAX)

    def record(self, commit: int, now: float) -> None:
        if not self._commits or (commit > self._commits[-1] and now >= self._times[-1] + 1):
            self._commits.append(commit)
            self._times.append(now)

    def seconds_behind(self, index: int, now: float) -> float:
        """The seconds since the entry after `index` was committed; 0 if it is not committed. The result can be up to a
        second too low."""
        position = bisect_right(self._commits, index)
        return now - self._times[position] if position < len(self._times) else 0.0
