"""log.json and refused.json."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from cluster.datadir import records
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.own_log import OwnLog, TargetCluster
from cluster.runtime.exits import Exit


@pytest.mark.parametrize(("log_id", "is_new", "lost"), [(5, True, False), (5, False, False), (6, True, True)])
def test_new_log_after_an_admitted_one_is_detected(tmp_path: Path, log_id: int, is_new: bool, lost: bool) -> None:
    assert not OwnLog(str(tmp_path), 4, is_new=True).replaces_another
    OwnLog(str(tmp_path), 5, is_new=True).record_admission()
    assert OwnLog(str(tmp_path), log_id, is_new=is_new).replaces_another == lost


@pytest.mark.parametrize(("log_id", "is_new"), [(5, True), (5, False), (6, True)])
def test_refusal_holds_for_that_log_and_any_new_one(tmp_path: Path, log_id: int, is_new: bool) -> None:
    OwnLog(str(tmp_path), 5, is_new=True).record_refusal("the reason")
    with pytest.raises(UnusableDataDir, match=r"refused\.json\): the reason") as caught:
        OwnLog(str(tmp_path), log_id, is_new=is_new)
    assert caught.value.code is Exit.DAMAGED


def test_a_new_log_cannot_continue_alone_in_the_place_of_an_intact_one(tmp_path: Path) -> None:
    OwnLog(str(tmp_path), 5, is_new=False).record_refusal("the reason", is_intact=True)
    with pytest.raises(UnusableDataDir, match="the reason"):
        OwnLog(str(tmp_path), 6, is_new=True, is_forced=True)


def test_a_refusal_keeps_its_reason_beside_the_target(tmp_path: Path) -> None:
    target = TargetCluster(2**64 - 1, ("http://a:2380", "https://b:2380"))
    OwnLog(str(tmp_path), 5, is_new=True).record_refusal("the reason")
    OwnLog(str(tmp_path), 5, is_new=True, may_apply=True).record_target(target)
    assert OwnLog(str(tmp_path), 5, is_new=True, may_apply=True).target == target
    with pytest.raises(UnusableDataDir, match="the reason"):
        OwnLog(str(tmp_path), 5, is_new=True)


def test_refusal_after_a_wrong_wal_dir_does_not_lock_out_the_right_one(tmp_path: Path) -> None:
    OwnLog(str(tmp_path), 5, is_new=True).record_refusal("the reason")
    assert not OwnLog(str(tmp_path), 4, is_new=False).replaces_another


@pytest.mark.parametrize("name", ["log.json", "refused.json"])
@pytest.mark.parametrize("content", ["", "[]", "{}", '{"log_id": 7}', '{"log_id": "x"}'])
def test_damaged_file_is_refused(tmp_path: Path, name: str, content: str) -> None:
    (tmp_path / name).write_text(content)
    with pytest.raises(UnusableDataDir, match=f"cannot read .*{name}") as caught:
        OwnLog(str(tmp_path), 5, is_new=False)
    assert caught.value.code is Exit.DAMAGED


def test_full_disk_is_tolerated_and_a_failed_one_is_not(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    errors = [errno.ENOSPC, errno.EIO]

    def fail(*_: object) -> None:
        raise OSError(errors.pop(0), "failed")

    monkeypatch.setattr(records, "replace_file", fail)
    OwnLog(str(tmp_path), 5, is_new=True).record_admission()
    with pytest.raises(UnusableDataDir, match=r"cannot write .*log\.json") as caught:
        OwnLog(str(tmp_path), 5, is_new=True).record_admission()
    assert caught.value.code is Exit.DISK_FAILED
