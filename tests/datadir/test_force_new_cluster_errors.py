"""--force-new-cluster on damaged files or a full disk: the exit code, and that the log stays as it was."""

from __future__ import annotations

import errno
import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from cluster.datadir import revision_bump, whole_log
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.own_log import OwnLog
from cluster.runtime.exits import Exit
from storage.engine.rocks_errors import StoreDamaged
from storage.log.wal import TEST_VARIABLE
from storage.snapshot import replacement, store_dir
from storage.snapshot.checkpoint import inspect
from tests.datadir.survivor import Survivor
from tests.support.os_errors import failing


@pytest.fixture
def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Survivor:
    monkeypatch.setenv(TEST_VARIABLE, str(1 << 16))
    member = Survivor(tmp_path, monkeypatch)
    member.write_keys(applied=2)
    return member


def check_refused(member: Survivor, capfd, code: Exit, text: str) -> None:
    before = member.log()
    assert member.force() == code
    assert text in capfd.readouterr().err
    assert member.log() == before


def test_a_damaged_record_of_the_log_is_refused(member: Survivor, tmp_path: Path, capfd) -> None:
    (tmp_path / "log.json").write_text("{")
    check_refused(member, capfd, Exit.DAMAGED, f"cannot read {tmp_path}/log.json")


def own_log(member: Survivor) -> OwnLog:
    """The records as an ordinary start opens them."""
    with closing(member.open_log()[0]) as wal:
        return OwnLog(member.config.data_dir, wal.log_id, is_new=False)


def test_a_refused_log_cannot_continue_alone(member: Survivor, capfd) -> None:
    own_log(member).record_refusal("a second history")
    check_refused(member, capfd, Exit.DAMAGED, "a second history")


@pytest.mark.parametrize("bump", [0, 1000])
def test_the_refusal_of_an_intact_log_lasts_until_its_member_is_alone(member: Survivor, capfd, bump: int) -> None:
    member.config = member.config._replace(force_new_cluster_bump_revision=bump)
    own_log(member).record_refusal("another entry", is_intact=True)
    member.running = {2}
    check_refused(member, capfd, Exit.USAGE, "another member of this cluster is running")
    member.running = set()
    assert member.force(has_flag=False) == 0
    with pytest.raises(UnusableDataDir, match="another entry"):
        own_log(member)
    assert member.force() == 0
    assert not own_log(member).is_refused


def test_a_bump_on_a_full_disk_can_be_repeated(member: Survivor, capfd) -> None:
    member.config = member.config._replace(force_new_cluster_bump_revision=1000)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(store_dir, "sync", failing(errno.ENOSPC))
        check_refused(member, capfd, Exit.NO_SPACE, "No space left")
    assert member.force() == 0
    assert "continuing at revision 1004" in capfd.readouterr().err


def test_a_bump_beyond_the_largest_revision_is_refused(member: Survivor, capfd) -> None:
    member.config = member.config._replace(force_new_cluster_bump_revision=revision_bump.REVISION_MAX)
    check_refused(member, capfd, Exit.USAGE, "exceeds the range of etcd's API")


def add_snapshot(store: Path, term: int) -> None:
    ready = shutil.copytree(store, store_dir.auxiliary(store, "ready"))
    (ready / "CONTENTS").write_text(f'[2, {term}, ""]')


@pytest.mark.parametrize(("term", "code"), [(1, 0), (2, Exit.DAMAGED)])
def test_only_a_snapshot_that_the_log_continues_replaces_a_damaged_store(member: Survivor, term, code) -> None:
    store = Path(member.config.store_dir)
    add_snapshot(store, term)
    min(store.glob("*.sst")).unlink()
    assert member.force() == code
    assert (replacement.ready(store) is None) == (code == 0)


def test_a_bump_discards_a_snapshot_of_the_old_cluster(member: Survivor) -> None:
    store = Path(member.config.store_dir)
    add_snapshot(store, 1)
    member.config = member.config._replace(force_new_cluster_bump_revision=1000)
    assert member.force() == 0
    assert (replacement.ready(store), inspect(store)[0].index) == (None, 5)


def test_tables_without_current_are_not_copied_as_an_empty_store(tmp_path: Path) -> None:
    (tmp_path / "000009.sst").touch()
    with pytest.raises(StoreDamaged, match="CURRENT is missing"):
        whole_log.copy_store(tmp_path, tmp_path / "copy", os.link)


def test_a_copy_has_no_link_to_a_table_that_a_kill_has_left(member: Survivor, tmp_path: Path) -> None:
    (tmp_path / "store/000099.sst").touch()
    whole_log.copy_store(tmp_path / "store", tmp_path / "copy", os.link)
    assert list(tmp_path.glob("*/000099.sst")) == [tmp_path / "store/000099.sst"]


def test_an_empty_log_is_not_forced(tmp_path: Path, monkeypatch, capfd) -> None:
    monkeypatch.setenv(TEST_VARIABLE, str(1 << 16))
    assert Survivor(tmp_path, monkeypatch).force() == 0
    assert "has no effect: the log of this member is empty" in capfd.readouterr().err
