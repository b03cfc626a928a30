"""A test is skipped only if this machine lacks something that it needs. The run ends with a list of these tests.

In CI ($CI is set) such a skip is a failure, so that a missing tool cannot hide a fault.
"""

from __future__ import annotations

import os
import shutil
from collections import Counter, defaultdict
from collections.abc import Generator
from typing import NoReturn

import pytest


def lacking(what: str) -> NoReturn:
    pytest.skip(f"this machine lacks {what}")


def program(name: str) -> str:
    """The path of a program. Skips the test if it is not installed."""
    return shutil.which(name) or lacking(name)


def _reason(report) -> str:
    return report.longrepr[2].removeprefix("Skipped: ")


def _failed_in_ci(report):
    in_ci = os.environ.get("CI", "").lower() not in ("", "0", "false")
    if in_ci and report.skipped and not hasattr(report, "wasxfail"):
        report.outcome, report.longrepr = "failed", f"CI must not skip this test: {_reason(report)}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator:
    return _failed_in_ci((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator:
    return _failed_in_ci((yield))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    files = defaultdict(Counter)
    for report in terminalreporter.stats.get("skipped", ()):
        files[_reason(report)][report.nodeid.partition("::")[0]] += 1
    if files:
        terminalreporter.section("skipped tests")
    for reason, counts in sorted(files.items()):
        terminalreporter.write_line(reason)
        for file, count in sorted(counts.items()):
            terminalreporter.write_line(f"    {count} in {file}")
