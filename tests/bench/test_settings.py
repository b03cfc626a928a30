"""The members of a benchmark have default settings."""

import os

from ops.bench import systems
from storage.log.wal import TEST_VARIABLE


def test_no_setting_of_the_tests_reaches_a_member(tmp_path):
    assert TEST_VARIABLE in os.environ, "as in a benchmark that imports from tests/"
    assert systems.spawn(["env"], tmp_path / "log").wait() == 0
    variables = (tmp_path / "log").read_text().splitlines()
    assert f"PYTHONPATH={systems.ROOT}" in variables
    assert [line for line in variables if line.startswith("TEST_KVORUM_")] == []
