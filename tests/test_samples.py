"""The mark `sample` (tests/conftest.py)."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.conftest import environment

TEST = """
import pytest

@pytest.mark.sample("a", "b")
@pytest.mark.parametrize("case", {!r})
def test_it(case):
    pass
"""


def test_an_id_must_name_a_case_but_need_not_be_selected(tmp_path):
    (tmp_path / "test_right.py").write_text(TEST.format(["a", "b", "c"]))
    (tmp_path / "test_renamed.py").write_text(TEST.format(["a", "B"]))
    variables = environment(
        PYTHONPATH=str(Path(__file__).parents[1]), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", PYTEST_ADDOPTS=""
    )
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-m", "not soak"]
    command += ["--continue-on-collection-errors", "test_renamed.py"]
    command += ["test_right.py::test_it[a]", "test_right.py::test_it[c]"]
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert done.returncode == 1
    assert "test_it: `sample` names no case with ['b']" in done.stdout
    assert "1 passed, 1 deselected" in done.stdout
