"""What may excuse an election or a delay in a test has limits, and the manual names the same ones."""

from __future__ import annotations

import os

from tests import timing
from tests.system.harness import promises, stalls
from tests.system.harness.cluster import ROOT
from tests.system.harness.stalls import Election, Stalls


def stalled(start, seconds):
    """A measurement from 0 to 100 s with one stall."""
    steps = [n / 10 for n in range(1001) if not start < n / 10 < start + seconds]
    return Stalls(steps, ended=100.0)


def test_only_a_stall_just_before_an_election_explains_it():
    election = Election(after=50.0, before=50.2)
    assert election.is_explained(stalled(49.0, 0.6), timeout=0.5)
    assert not election.is_explained(stalled(40.0, 5.0), timeout=0.5)
    assert not election.is_explained(stalled(51.0, 5.0), timeout=0.5)
    assert not election.is_explained(stalled(49.0, 0.4), timeout=1.0), "too short to time anybody out"


def test_load_scales_times_by_a_bounded_factor(monkeypatch):
    monkeypatch.setattr(os, "getloadavg", lambda: (10_000.0, 0.0, 0.0))
    monkeypatch.setattr(timing, "_running", None)
    assert timing.slowness() == timing.SLOWNESS_MAX
    assert timing.upper_bound(1.0) == 1.0
    assert timing.upper_bound(1.0, busy=True) == timing.BUSY_FACTOR_MAX


def test_the_manual_names_the_limits_that_the_tests_check():
    pages = (ROOT / "docs/reference/guarantees.md").read_text() + (ROOT / "docs/internals/tests.md").read_text()
    manual = " ".join(pages.split())
    for passage in (
        f"within {promises.FAILOVER_ELECTIONS} election timeouts, and {promises.SPLIT_VOTE_ELECTIONS} more for each",
        f"at most {promises.LEASE_LATE_SECONDS} s later",
        f"a promised time by at most {timing.BUSY_FACTOR_MAX}",
        f"of a scenario by at most {timing.SLOWNESS_MAX}",
        f"within the {stalls.CAUSE_ELECTIONS} election timeouts before it",
    ):
        assert passage in manual
