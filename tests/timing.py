"""How tests wait, and for how long. A time limit either detects a hang or checks a promise.

    eventually(lambda: cluster.healthy(0))     wait for a condition
    process.wait(HANG_SECONDS)                 a hang: the test does not care how long it takes
    assert elapsed < upper_bound(1.5)          a promise: kvorum must be this fast

An upper bound needs a quiet machine, so only `make soak` and `make fuzz` enforce it. A test of an earlier tier needs
the mark `alone`. In its own tier the bound only detects a hang, and `make soak` repeats it with the real bound.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable

import pytest

from tests.tiers import tier_of

HANG_SECONDS = 120.0
"""The timeout of a wait for something that must happen, however slow the machine is. Long work gets a multiple."""
SLOWNESS_MAX = 4
BUSY_FACTOR_MAX = 2
ENFORCE = "TEST_KVORUM_TIME_BOUNDS"
"""The environment variable that enforces the bounds of the tests in the first two tiers."""


_running: pytest.Item | None = None


def pytest_runtest_setup(item: pytest.Item) -> None:
    global _running
    _running = item


def slowness() -> float:
    """How many threads want each core now, from 1 to SLOWNESS_MAX. It stretches the times that belong to a scenario: a
    TTL, a pause between faults, or a deadline that must come before one of kvorum's own."""
    return min(max(1.0, os.getloadavg()[0] / len(os.sched_getaffinity(0))), SLOWNESS_MAX)


def upper_bound(seconds: float, *, busy: bool = False) -> float:
    """The limit for a promised time. `busy` says that the test itself loads the machine, which may then multiply the
    time by up to BUSY_FACTOR_MAX."""
    if busy:
        seconds *= min(slowness(), BUSY_FACTOR_MAX)
    if _running is None or tier_of(_running) in ("soak", "fuzz"):
        return seconds
    assert _running.get_closest_marker("alone"), "mark this test `alone`, so that `make soak` checks its time bound"
    return seconds if os.environ.get(ENFORCE) else seconds + HANG_SECONDS


def eventually[T](
    attempt: Callable[[], T],
    *,
    what: object = "it",
    timeout: float = HANG_SECONDS,
    step: Callable[[], object] | None = None,
    tolerated: tuple[type[Exception], ...] = (OSError,),
) -> T:
    """Call `attempt` until its result is true, and return that.

    Args:
      what: describes the condition. It is formatted when the wait fails.
      timeout: is shorter only where one of kvorum's own timers could otherwise end the wait, and hide a fault.
      step: runs between two attempts, instead of a pause. It drives code that has no thread of its own.
      tolerated: the errors of `attempt` that count as false. A TimeoutError is an OSError.
    """
    began = time.monotonic()
    last = "false"
    while True:
        try:
            if result := attempt():
                return result
        except tolerated as error:
            last = repr(error)
        waited = time.monotonic() - began
        assert waited < timeout, f"{what} never happened in {waited:.0f} s; last: {last}"
        if step:
            step()
        else:
            time.sleep(min(0.02 + waited / 10, 0.1))


async def eventually_async(condition: Callable[[], object]) -> None:
    """`eventually` for a condition that the running event loop brings about."""
    async with asyncio.timeout(HANG_SECONDS):
        while not condition():
            await asyncio.sleep(0.005)
