"""Which errors the playbook's calls to a member wait out (ops/ansible/plugins/module_utils/calls.py)."""

import runpy
from pathlib import Path

import pytest

from kvorum import errors
from kvorum.core.hello import key_refused

CALLS = Path(__file__).parents[2] / "ops/ansible/plugins/module_utils/calls.py"


@pytest.mark.parametrize(
    ("error", "may_pass"),
    [
        (errors.Unreachable(), True),
        (errors.LearnerNotReady(), True),
        (key_refused("tcp://127.0.0.1:1", "not allowed"), True),
        (errors.VersionMismatch(), False),
        (OSError(), False),
    ],
)
def test_an_outage_and_a_refused_key_are_waited_out(error, may_pass):
    assert runpy.run_path(CALLS)["may_pass"](error) == may_pass
