"""Only a listed failure is excused, and only while it occurs."""

from __future__ import annotations

import pytest

from tests.releases.old_tests import running
from tests.releases.old_tests.exceptions import FAILING, FAILING_WITH_OLD_CLIENTS
from tests.releases.old_tests.suites import RELEASES
from tests.releases.old_tests.verdict import Excepted, Outcome, Reason, problems

LISTED = Excepted(("0.3.0",), "a", Reason.INTERNALS, "It reads _entry.", "no attribute '_entry'")
PASSED, EXPECTED = Outcome("passed"), Outcome("failed", "Lock has no attribute '_entry'")


@pytest.mark.parametrize(
    ("outcomes", "found"),
    [
        ({"a": EXPECTED, "b": PASSED}, []),
        ({"setup of a": Outcome("skipped")}, []),
        ({"a": EXPECTED, "ab": EXPECTED}, ["ab fails"]),
        ({"a": EXPECTED, "teardown of a": EXPECTED}, ["teardown of a fails"]),
        ({"a": Outcome("failed", "two holders")}, ["a fails without the symptom of its exception"]),
        ({"a[1]": EXPECTED, "a[2]": PASSED}, ["a[2] passes: remove its exception"]),
        ({"b": PASSED}, ["a has an exception, but has not run"]),
    ],
)
def test_outcomes_must_match_the_exceptions(outcomes, found) -> None:
    assert list(problems(outcomes, [LISTED])) == found


def test_an_empty_run_fails(tmp_path) -> None:
    assert list(problems({}, [])) == ["no test has run"]
    with pytest.raises(AssertionError, match="no file is selected"):
        running.python(tmp_path, [], "0.3.0")


def test_each_exception_has_its_releases_and_its_reason() -> None:
    for one in (*FAILING, *FAILING_WITH_OLD_CLIENTS):
        assert all(one), one
        assert isinstance(one.reason, Reason), one
        assert set(one.releases) <= RELEASES.keys(), one
