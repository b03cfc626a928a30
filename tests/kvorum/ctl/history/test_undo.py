"""What `kvorumctl undo` says when it stops."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from kvorum import errors
from kvorum.ctl.base.errors import Failure
from kvorum.ctl.history import saved_plans, undo
from kvorum.undo.revisions import Revisions


@pytest.mark.parametrize(("by_time", "end"), [(False, "7."), (True, "7 instead of --to-time.")])
def test_the_advice_to_resume_gives_a_valid_command(by_time: bool, end: str) -> None:
    plan = Mock(revision=7, counts={"create": 2}, remaining=1, apply=Mock(side_effect=errors.NoSpace))
    plan.configure_mock(written_revisions=[], _unaccounted_key=lambda: None)
    with pytest.raises(Failure) as stopped:
        undo._apply(plan, False, by_time=by_time)
    assert stopped.value.text.endswith(f"after 1 of 2 keys. To resume it, repeat the command with --to-revision {end}")


def test_a_revert_succeeds_without_access_to_the_state_directory(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(Path, "glob", Mock(side_effect=PermissionError))  # no mode denies anything to root
    saved_plans.report_revert(Mock(last_revision=8, _head=Mock(cluster_id=1)), Revisions.of(7))
    assert capsys.readouterr() == ("", "")
