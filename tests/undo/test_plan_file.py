"""A state file that exists before the undo."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvorum.undo.plan_file import Head, PlanFile
from kvorum.undo.results import UndoError


def test_an_empty_file_and_its_journal_are_readable_only_by_their_owner(tmp_path: Path) -> None:
    path = tmp_path / "state"
    path.touch()
    path.chmod(0o644)
    file = PlanFile(path)
    file.add([], [(1, b"secret")])
    file.save(Head(1, "", 1, 2, False, "", True))
    assert {one.stat().st_mode & 0o777 for one in tmp_path.iterdir()} == {0o600}
    file.close(remove=True)


def test_another_file_is_left_as_it_is(tmp_path: Path) -> None:
    path = tmp_path / "notes"
    path.write_text("not a plan")
    path.chmod(0o644)
    with pytest.raises(UndoError, match="not a database"):
        PlanFile(path)
    assert (path.read_text(), path.stat().st_mode & 0o777) == ("not a plan", 0o644)


def test_a_special_file_is_refused(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(UndoError, match="not a regular file"):
        PlanFile(tmp_path / "pipe")


def test_a_saved_plan_that_others_can_read_is_made_private(tmp_path: Path) -> None:
    path = tmp_path / "state"
    PlanFile(path).close(remove=False)
    path.chmod(0o644)
    PlanFile(path).close(remove=False)
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_saved_plan_of_another_owner_is_resumed_but_gets_no_new_values(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    saved = tmp_path / "saved"
    empty = tmp_path / "empty"
    PlanFile(saved).close(remove=False)
    empty.touch()
    for path in (saved, empty):
        path.chmod(0o660)
    monkeypatch.setattr(os, "chmod", Mock(side_effect=PermissionError(errno.EPERM, "Operation not permitted")))
    monkeypatch.setattr(os, "geteuid", lambda: saved.stat().st_uid + 1)
    file = PlanFile(saved)
    with pytest.raises(UndoError, match="belongs to another user"):
        file.clear()
    file.close(remove=False)
    assert f"others may read the values in {saved}" in caplog.text
    with pytest.raises(UndoError, match="not permitted"):
        PlanFile(empty)
