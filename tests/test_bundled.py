"""The packages bundle only branches that still get security fixes."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta

import pytest

from native import prerequisites
from ops.release.branches import BRANCHES, SUPPORT_ENDS, Branch
from ops.release.places import HERE, PYTHON

each_branch = pytest.mark.parametrize("branch", BRANCHES, ids=[branch.package for branch in BRANCHES])


@each_branch
def test_every_lock_is_on_the_branch(branch: Branch) -> None:
    locks = sorted(HERE.glob("locks/*.txt"))
    assert locks
    for lock in locks:
        versions = re.findall(rf"/{branch.package}(?:_linux-\w+)?-(\d+\.\d+)[.-]", lock.read_text())
        assert versions == [branch.version], f"{lock.name}: run `make lock UPGRADE=conda`"


def test_the_bundled_python_runs_a_node() -> None:
    assert PYTHON == prerequisites.PYTHON


def test_the_end_of_support_is_known_for_exactly_these_branches() -> None:
    assert set(SUPPORT_ENDS) == set(BRANCHES)


@pytest.mark.soak
@each_branch
def test_the_branch_is_supported_for_half_a_year_after_a_release(branch: Branch) -> None:
    remaining = SUPPORT_ENDS[branch] - datetime.now(UTC).date()
    assert remaining > timedelta(days=182), f"move {branch.package} to a later branch in ops/release/branches.py"
