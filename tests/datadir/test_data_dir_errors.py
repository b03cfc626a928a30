"""Damaged small files of the data directory, and a disk that fails while they are written."""

from __future__ import annotations

import errno
import json
import os
from contextlib import closing
from pathlib import Path

import pytest

from cluster.config.node import NodeConfig, resolve
from cluster.datadir import data_dir, files
from cluster.datadir.data_dir import DataDir, UnusableDataDir
from cluster.datadir.observation import recorded_identity
from cluster.runtime.exits import Exit
from tests.support.os_errors import failing


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    return resolve({"data-dir": str(tmp_path)})


def test_a_short_write_does_not_truncate_a_replaced_file(tmp_path: Path, monkeypatch) -> None:
    write = os.write
    monkeypatch.setattr(os, "write", lambda fd, data: write(fd, data[:1]))
    data_dir.replace_file(str(tmp_path), "epoch", "123\n")
    assert (tmp_path / "epoch").read_text() == "123\n"


def test_an_epoch_that_is_not_ascii_is_damage(config: NodeConfig, tmp_path: Path) -> None:
    with closing(DataDir.open(config)) as data:
        (tmp_path / "epoch").write_bytes(b"1\xb2\n")
        with pytest.raises(UnusableDataDir, match="epoch is damaged") as caught:
            data.next_epoch()
    assert caught.value.code == Exit.DAMAGED


@pytest.mark.parametrize(
    "change", [{"member_id": "x"}, {"cluster_id": 5}, {"member_id": "1"}, {"members": [[]]}, {"snapshot_id": "x"}]
)
def test_a_damaged_field_of_the_member_file_is_refused(config: NodeConfig, tmp_path: Path, change: dict) -> None:
    DataDir.open(config).close()
    path = tmp_path / "member.json"
    path.write_text(text := json.dumps(json.loads(path.read_text()) | change))
    with pytest.raises(UnusableDataDir, match=r"member\.json is damaged") as caught:
        DataDir.open(config)
    assert (caught.value.code, path.read_text()) == (Exit.DAMAGED, text)


@pytest.mark.parametrize("fields", [{}, {"format": 1, "name": "a", "cluster_id": "x", "member_id": "1"}])
def test_damaged_ids_are_not_returned(tmp_path: Path, fields: dict) -> None:
    (tmp_path / "member.json").write_text(json.dumps(fields))
    with pytest.raises(UnusableDataDir, match=r"member\.json is damaged"):
        recorded_identity(str(tmp_path))


def test_a_directory_that_cannot_be_listed_is_not_taken_for_empty(config: NodeConfig, monkeypatch) -> None:
    monkeypatch.setattr(files, "entries", failing(errno.EACCES))
    with pytest.raises(UnusableDataDir, match=r"cannot use .*: Permission denied"):
        DataDir.open(config)
    assert not files.has_member(config.data_dir)


def test_a_mode_that_cannot_be_changed_is_a_warning(config: NodeConfig, monkeypatch, capfd) -> None:
    os.chmod(config.data_dir, 0o755)
    monkeypatch.setattr(os, "chmod", failing(errno.EPERM))
    DataDir.open(config).close()
    assert "cannot change its mode" in capfd.readouterr().err


def test_the_reserve_is_released_once(config: NodeConfig, tmp_path: Path, capfd) -> None:
    with closing(DataDir.open(config)) as data:
        (tmp_path / "reserve").touch()
        data.release_reserve()
        data.release_reserve()
    assert not (tmp_path / "reserve").exists()
    assert capfd.readouterr().err.count("the disk is full") == 1


@pytest.mark.parametrize("exists", [True, False])
def test_denied_access_names_the_file_and_its_owner(config: NodeConfig, tmp_path: Path, monkeypatch, exists) -> None:
    def deny(path: str) -> int:
        raise PermissionError(errno.EACCES, "Permission denied", path)

    owner, named = os.geteuid(), tmp_path / "LOCK" if exists else tmp_path
    named.touch()
    monkeypatch.setattr(data_dir, "lock", deny)
    monkeypatch.setattr(os, "geteuid", lambda: owner + 1)
    with pytest.raises(UnusableDataDir, match=f"runs as uid {owner + 1}.*chown") as caught:
        DataDir.open(config)
    assert str(caught.value).startswith(f"cannot use {tmp_path}: Permission denied. {named} belongs to uid {owner} ")


def test_the_owner_of_etcds_files_is_not_locked_out(config: NodeConfig, tmp_path: Path, monkeypatch) -> None:
    def stat(path, real=os.stat, **more) -> os.stat_result:
        found = real(path, **more)
        is_etcds = str(path) == str(tmp_path / "member")
        return os.stat_result((*found[:4], found.st_uid + 1, *found[5:])) if is_etcds else found

    DataDir.open(config).close()
    for name in ("member/wal", "store", "wal"):
        (tmp_path / name).mkdir(0o755, parents=True)
    tmp_path.chmod(0o777)
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", stat)
        DataDir.open(config).close()
    assert tmp_path.stat().st_mode & 0o777 == 0o777
    assert [one.name for one in tmp_path.iterdir() if one.name != "member" and one.stat().st_mode & 0o077] == []
    DataDir.open(config).close()
    assert tmp_path.stat().st_mode & 0o777 == 0o700


def test_a_wal_left_beside_etcds_data_names_the_files_to_move(tmp_path: Path) -> None:
    (tmp_path / "data/member/snap").mkdir(parents=True)
    (tmp_path / "data/member/snap/db").touch()
    (tmp_path / "wal").mkdir()
    (tmp_path / "wal/0000000000000001.wal").touch()
    with pytest.raises(UnusableDataDir, match=r"has only etcd's data.*hyphen") as caught:
        DataDir.open(resolve({"data-dir": str(tmp_path / "data"), "wal-dir": str(tmp_path / "wal")}))
    assert caught.value.code == Exit.UNAVAILABLE
