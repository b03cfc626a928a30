"""A state file that exists before the undo."""

from __future__ import annotations

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvorum.undo.plan_file import Head, InUse, PlanFile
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


@pytest.mark.parametrize("foreign", ["link", "state", "state-journal"])
@pytest.mark.parametrize("has_plan", [False, True])
def test_a_file_of_another_user_is_left_as_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, foreign: str, has_plan: bool
) -> None:
    if has_plan:
        PlanFile(tmp_path / "state").close(remove=False)
    (tmp_path / "link").symlink_to("state")
    for name in "state", "state-journal":
        (tmp_path / name).touch()
    before = {path: (path.read_bytes(), path.stat().st_mode) for path in tmp_path.iterdir()}
    lstat = os.lstat

    def with_owner(path):
        status = lstat(path)
        return Mock(st_mode=status.st_mode, st_uid=status.st_uid + (Path(path).name == foreign))

    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", with_owner)
        with pytest.raises(UndoError, match=f"{foreign}: it belongs to another user"):
            PlanFile(tmp_path / "link")
    assert {path: (path.read_bytes(), path.stat().st_mode) for path in tmp_path.iterdir()} == before


def test_a_plan_behind_a_link_is_removed(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to("state")
    file = PlanFile(tmp_path / "link")
    file.add([], [(1, b"secret")])
    file.save(Head(1, "", 1, 2, False, "", True))
    file.close(remove=True)
    assert [path.name for path in tmp_path.iterdir()] == ["link"]


def test_a_plan_that_is_being_removed_neither_admits_nor_damages_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "state"
    head = Head(1, "", 1, 2, False, "", True)
    first = PlanFile(path)
    first.save(head)
    unlink = os.unlink
    following = []

    def unlink_during_another_run(name):
        with pytest.raises(InUse):
            PlanFile(path)
        unlink(name)
        if not path.exists():
            following.append(PlanFile(path))
            following[0].save(head)

    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", unlink_during_another_run)
        first.close(remove=True)
    assert sorted(one.name for one in tmp_path.iterdir()) == ["state", "state-journal"]
    following[0].close(remove=True)
