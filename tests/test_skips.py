"""tests/skips.py, and the check of Go's version."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import environment
from tests.system.realclients import go_programs

TESTS = """
import pytest
from tests import skips

def test_program():
    skips.program("no-such-program")

@pytest.mark.skipif(True, reason="needs root")
def test_root():
    pass
"""


@pytest.mark.parametrize(
    ("ci", "code", "expected"),
    [
        ("", 0, ["this machine lacks no-such-program\n    1 in test_some.py", "needs root\n    1 in test_some.py"]),
        ("true", 1, ["CI must not skip this test: needs root", "1 failed, 1 error"]),
    ],
)
def test_skips_are_listed_and_fail_in_ci(tmp_path, ci, code, expected):
    (tmp_path / "test_some.py").write_text(TESTS)
    variables = environment(
        CI=ci, PYTHONPATH=str(Path(__file__).parents[1]), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", PYTEST_ADDOPTS=""
    )
    command = [sys.executable, "-m", "pytest", "-p", "tests.skips"]
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert done.returncode == code, done.stdout
    assert [text for text in expected if text not in done.stdout] == []


def test_an_old_go_is_a_reason_to_skip(tmp_path, monkeypatch):
    go = tmp_path / "go"
    go.write_text("#!/bin/sh\necho go version go1.19.8 linux/amd64\n")
    go.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(pytest.skip.Exception, match=r"lacks Go 1\.\d+ or newer .*go1\.19\.8"):
        go_programs.compiler()
