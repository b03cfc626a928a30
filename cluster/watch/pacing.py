"""Decides how long the watch process collects changes after a delivery.

Sending one event to a hundred watchers costs nearly as much as sending them fifty, here, in the gateway and at the
clients. While a CPU is free, that cost delays nobody, and changes are delivered as they arrive. While processes wait
for a CPU, it slows the writes and the receivers, so larger batches serve both better.

The measure of contention is the time for which this process's own threads were runnable but did not run. A pause
relieves the CPUs, which shortens the next one. So the pause settles where little waiting is left. Pure.
"""

from __future__ import annotations

from typing import Final

WAIT_FACTOR: Final = 3
"""The length of a pause, as a multiple of the time that recent deliveries have waited for a CPU."""
WORK_FACTOR: Final = 20
"""The longest pause, as a multiple of the delivery's CPU time. Batching a cheap delivery would free nothing."""
SECONDS_MIN: Final = 0.001
SECONDS_MAX: Final = 0.018
RARE_SECONDS: Final = 0.05
"""The time between two deliveries at or above which no pause follows: changes are too rare to be batched."""
IDLE_SECONDS: Final = SECONDS_MAX / 2
"""The shortest idle time before a delivery for which the watch loop skips the Pacer, and so does not pause.

With changes that rare, even the longest pause would collect few, and measuring the wait for a CPU costs as much as a
small delivery.
"""
_WEIGHT: Final = 0.25
"""The weight of the last delivery in the moving average of the time spent waiting for a CPU."""


class Pacer:
    def __init__(self) -> None:
        self._delivered_at = -RARE_SECONDS
        self._worked = 0.0
        self._waited = 0.0
        self._average_wait = 0.0

    def pause_after_delivery(self, now: float, worked: float, waited: float) -> float:
        """Record a delivery, and return the pause that should follow it, in seconds, or 0.

        `worked` and `waited` are the process's total seconds on a CPU and waiting for one.
        """
        if now - self._delivered_at < RARE_SECONDS:
            self._average_wait += _WEIGHT * (min(waited - self._waited, SECONDS_MAX) - self._average_wait)
        else:
            self._average_wait = 0.0
        seconds = min(WAIT_FACTOR * self._average_wait, WORK_FACTOR * (worked - self._worked), SECONDS_MAX)
        self._delivered_at = now
        self._worked = worked
        self._waited = waited
        return seconds if seconds >= SECONDS_MIN else 0.0
