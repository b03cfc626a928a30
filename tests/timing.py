"""Upper bounds on elapsed time. They need a quiet machine, so only `make soak` and `make fuzz` enforce them.

    @pytest.mark.alone
    def test_failover():
        ...
        assert elapsed < upper_bound(1.5)

This test runs in its own tier, where the bound only detects a hang. `make soak` repeats it with the real bound.
"""

from __future__ import annotations

import os

import pytest

from tests.tiers import tier_of

HANG_SECONDS = 120.0
"""The timeout of a wait for something that must happen, however slow the machine is."""
ENFORCE = "TEST_KVORUM_TIME_BOUNDS"
"""The environment variable that enforces the bounds of the tests in the first two tiers."""

_running: pytest.Item | None = None


def pytest_runtest_setup(item: pytest.Item) -> None:
    global _running
    _running = item


def upper_bound(seconds: float) -> float:
    if _running is None or tier_of(_running) in ("soak", "fuzz"):
        return seconds
    assert _running.get_closest_marker("alone"), "mark this test `alone`, so that `make soak` checks its time bound"
    return seconds if os.environ.get(ENFORCE) else seconds + HANG_SECONDS
