"""etcd's own end-to-end tests pass with kvorum in the place of etcd, except for those in known_failures.py."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.system.etcd_suite.known_failures import AUTHORITY, KNOWN_FAILURES, surprises
from tests.system.etcd_suite.runner import Suite

PASSED_MIN = 497
"""Go tests and subtests. The suite skips cases by itself, for example if a member refuses RangeStream."""


@pytest.mark.soak
@pytest.mark.timeout(3300)
@pytest.mark.alone  # most cases must start a cluster and finish within 10 s
def test_etcds_common_suite(tmp_path: Path, record_property: Callable[[str, object], None]) -> None:
    suite = Suite(tmp_path)
    # A failing case of TestAuthority leaves a goroutine behind that can panic, so each gets a process of its own.
    cases = suite.run([*(name for name in suite.functions() if name != "TestAuthority"), *AUTHORITY])
    wrong = surprises(cases, KNOWN_FAILURES)
    assert not wrong, "\n".join([f"the logs are in {tmp_path}", *(f"{name} {what}" for name, what in wrong.items())])
    passed = sum(case.verdict == "PASS" for case in cases.values())
    assert passed >= PASSED_MIN
    record_property("cases of etcd's suite passed", passed)
