"""Which target runs a test (tests/tiers.py), and which enforces its time bounds (tests/timing.py)."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from subprocess import PIPE, STDOUT

from tests import timing
from tests.conftest import environment

CASES = """
@pytest.mark.integration(except_every=3)
@pytest.mark.soak(except_for=["a", "b"])
@pytest.mark.parametrize("case", {!r})
def test_it(case): pass
"""
BOUNDS = """
from tests.timing import upper_bound
@pytest.mark.alone
def test_alone(): assert 2 < upper_bound(1)
@pytest.mark.soak
def test_soak(): assert 2 < upper_bound(1)
def test_unmarked(): upper_bound(1)
"""


def run(folder: Path, tests: str, *arguments: str, enforce: str = "") -> str:
    (folder / "test_file.py").write_text(f"import pytest\n{tests}")
    variables = environment(
        PYTHONPATH=str(Path(__file__).parents[1]), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", PYTEST_ADDOPTS=""
    )
    command = [sys.executable, "-m", "pytest", "-rA", "-p", "tests.tiers", "-p", "tests.timing", *arguments]
    variables[timing.ENFORCE] = enforce
    return subprocess.run(command, cwd=folder, env=variables, stdout=PIPE, stderr=STDOUT, text=True).stdout


def passed(output: str) -> list[str]:
    return re.findall(r"^PASSED test_file.py::test_(\S+)", output, re.M)


def test_each_case_is_in_exactly_one_tier(tmp_path):
    tests = CASES.format(list("abcd"))
    assert passed(run(tmp_path, tests, "--tier=test")) == ["it[a]"]
    assert passed(run(tmp_path, tests, "--tier=integration")) == ["it[b]"]
    assert passed(run(tmp_path, tests, "-m", "soak")) == ["it[c]", "it[d]"]


def test_a_mark_that_make_integration_would_not_find_is_an_error(tmp_path):
    tests = 'pytestmark = getattr(pytest.mark, "integration")\ndef test_it(): pass'
    assert "`make integration` would miss" in run(tmp_path, tests, "--tier=test")


def test_an_id_must_name_a_case_but_need_not_be_selected(tmp_path):
    assert "test_it has no case with the IDs ['b']" in run(tmp_path, CASES.format(["a", "B"]))
    selected = ["test_file.py::test_it[a]", "test_file.py::test_it[c]"]
    assert passed(run(tmp_path, CASES.format(list("abc")), "-m", "not soak", *selected)) == ["it[a]"]


def test_soak_enforces_every_time_bound(tmp_path):
    output = run(tmp_path, BOUNDS)
    assert passed(output) == ["alone"]
    assert "AssertionError: mark this test `alone`" in output
    assert "3 failed" in run(tmp_path, BOUNDS, enforce="1")
