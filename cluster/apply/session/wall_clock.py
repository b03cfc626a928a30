"""The wall-clock time that this member puts into its log entries. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

SLEW: Final = 0.01
"""How fast the lower bound follows a step of the system clock, in seconds per second."""


class WallClock:
    """The system's time, except after a backward step.

    Times in the store never decrease. If this clock went back, later writes would get the time of earlier ones, and the
    revision for a time would include them. So a lower bound runs with the monotonic clock, and follows steps only
    slowly. A forward step takes effect at once, and so does its correction.
    """

    def __init__(self, wall: Callable[[], float], monotonic: Callable[[], float]) -> None:
        self._wall, self._monotonic = wall, monotonic
        self._read_at = monotonic()
        self._offset = wall() - self._read_at

    def now_ms(self) -> int:
        now = self._monotonic()
        offset, most = self._wall() - now, SLEW * (now - self._read_at)
        self._offset += max(-most, min(offset - self._offset, most))
        self._read_at = now
        return max(int((now + max(offset, self._offset)) * 1000), 1)
