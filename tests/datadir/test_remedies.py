"""The remedies of a start can be followed as they are printed: on each member, and in the image."""

from __future__ import annotations

import errno
import os
import shlex
from pathlib import Path

import pytest

from cluster.cli import main
from cluster.config.node import resolve
from cluster.config.settings import ConfigError
from cluster.datadir import access, container, data_dir, places
from cluster.datadir.etcd import etcd_data, etcd_files, etcd_receipt
from cluster.datadir.etcd.etcd_state import State
from cluster.datadir.unusable import UnusableDataDir
from cluster.runtime.exits import Exit
from storage.log import wal
from tests.datadir.databases import database
from tests.support.os_errors import failing

URLS = {id: f"http://127.0.0.1:{id}" for id in (1, 2, 3, 4)}


def etcd_directory(data: Path) -> Path:
    (data / "member/snap").mkdir(parents=True)
    (data / etcd_files.DATABASE).write_bytes(database(1))
    return data


def refusal(monkeypatch: pytest.MonkeyPatch, settings: dict[str, str], own: int, names: list[str]) -> str:
    """What a node says about member `own` of an etcd whose members have these names."""
    members = {id: (name, [URLS[id]]) for id, name in enumerate(names, 1)}
    state = State(0xC1, own, members, 9, 8, has_wal=True, missing="", has_v2_keys=False, is_restore=False)
    monkeypatch.setattr(etcd_data, "_stopped_state", lambda files: state)
    with pytest.raises(etcd_files.Refused) as caught:
        etcd_data.adoptable(resolve(settings))
    return str(caught.value)


@pytest.fixture
def image(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The volume of a container."""
    monkeypatch.setattr(container, "IMAGE_MARK", tmp_path)
    monkeypatch.setattr(container, "mount_points", lambda: [Path("/"), tmp_path / "volume"])
    (tmp_path / "volume").mkdir()
    return tmp_path / "volume"


@pytest.mark.parametrize("names", [["a", "b's", "c", ""], ["default"] * 3], ids=["one never started", "one name"])
def test_the_commands_of_three_members_restore_one_cluster(tmp_path: Path, monkeypatch, names: list[str]) -> None:
    """The cluster has grown from one member, so each has another --initial-cluster, and only the first the token."""
    monkeypatch.setenv(wal.TEST_VARIABLE, str(1 << 20))
    restored = []
    for id in (1, 2, 3):
        data = etcd_directory(tmp_path / f"data of {id}")
        listed = [f"n{earlier}={URLS[earlier]}" for earlier in range(1, id + 1)]
        settings = {"data-dir": str(data), "name": f"n{id}", "initial-advertise-peer-urls": URLS[id]}
        settings["initial-cluster"] = ",".join(listed)
        settings |= {"initial-cluster-token": "t"} if id == 1 else {"initial-cluster-state": "existing"}
        message = refusal(monkeypatch, settings, id, names)
        assert "(this member's is 8), and copy it to member/import.db on every member" in message
        command = shlex.split(message.partition("Command: kvorum ")[2])
        assert main.main(command) == Exit.USAGE
        (data / "member/import.db").write_bytes(database(2))
        assert main.main(command) == 0
        restored.append(data_dir.inspect(resolve(settings)))
    assert {(node.cluster_id, node.snapshot_id, node.members) for node in restored} == {
        (0xC1, restored[0].snapshot_id, restored[0].members)
    }
    assert {node.member_id for node in restored} == {member.id for member in restored[0].members}


def test_a_removed_member_gets_no_command(tmp_path: Path, monkeypatch) -> None:
    message = refusal(monkeypatch, {"data-dir": str(etcd_directory(tmp_path))}, 3, ["a", "b"])
    assert message.endswith(f"To start without this data, move `member` out of {tmp_path}")


def test_a_start_without_etcds_data_also_needs_its_wal_moved(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "wal").mkdir()
    (tmp_path / f"wal/{0:016x}-{0:016x}.wal").touch()
    settings = {"data-dir": str(etcd_directory(tmp_path / "data")), "wal-dir": str(tmp_path / "wal")}
    settings["initial-cluster"] = f"default=http://localhost:2380,b={URLS[2]}"
    assert refusal(monkeypatch, settings, 1, ["a"]).endswith(f", and etcd's files out of {tmp_path}/wal")


def test_a_members_wal_in_etcds_folder_is_not_moved_with_etcds_data(tmp_path: Path, monkeypatch) -> None:
    config = resolve({"data-dir": str(etcd_directory(tmp_path)), "wal-dir": str(tmp_path / "member/wal")})
    monkeypatch.setattr(etcd_receipt, "identify", lambda files, receipt: etcd_receipt.Data("other"))
    with pytest.raises(etcd_files.Refused, match=f"kvorum's files out of {config.wal_dir} .*/member/snap away$"):
        etcd_data.check_known(config, may_lack_receipt=False)


def test_the_image_names_the_volume_and_a_new_container(image: Path, monkeypatch) -> None:
    message = refusal(monkeypatch, {"data-dir": str(etcd_directory(image / "data"))}, 1, ["a", "b"])
    assert f"on the host or in another container, in the volume that is mounted here at {image}." in message
    assert "as the command of a new container" in message


def test_a_refused_start_in_the_image_names_the_volume(image: Path) -> None:
    (image / "other").mkdir()
    with pytest.raises(UnusableDataDir, match=f"Move that away .* mounted here at {image}. Or give"):
        data_dir.inspect(resolve({"data-dir": str(image)}))
    with pytest.raises(ConfigError, match=f"move the other away. .* mounted here at {image}$"):
        places.only([image / "a", image / "b"], "data-dir")


def test_a_mount_point_is_emptied_instead_of_moved(image: Path) -> None:
    assert access.away(image) == f"everything out of {image}"
    assert access.away(image / "data") == f"{image}/data away"


def test_denied_access_in_the_image(image: Path, monkeypatch) -> None:
    owner = os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: owner + 1)
    on_volume = access.explain(PermissionError(errno.EACCES, "", str(image / "LOCK")))
    assert f"uid {owner} (--user, or runAsUser)" in on_volume
    assert on_volume.endswith(f"in the volume that is mounted here at {image}")
    elsewhere = access.explain(PermissionError(errno.EACCES, "", str(image.parent / "data")))
    assert "is not on a volume" in elsewhere
    assert "chown" not in elsewhere


@pytest.mark.parametrize("fault", ["damaged", "unreadable"])
def test_a_snapshot_is_not_restored_beside_files_of_etcd_that_cannot_be_compared(tmp_path, monkeypatch, capsys, fault):
    monkeypatch.setenv(wal.TEST_VARIABLE, str(1 << 20))
    data = etcd_directory(tmp_path / "data")
    (tmp_path / "saved").write_bytes(database(1))
    if fault == "damaged":
        (data / etcd_files.DATABASE).write_bytes(bytes(32768))
    else:
        monkeypatch.setattr(etcd_files.Files, "locked", failing(errno.EACCES))
    command = ["snapshot", "restore", str(tmp_path / "saved"), "--skip-hash-check", "--data-dir", str(data)]
    assert main.main(command) == Exit.USAGE
    remedy = f"move `member` out of {data}" if fault == "damaged" else f"move {data}/member away"
    assert capsys.readouterr().err.endswith(f"{remedy}\n")
    assert os.listdir(data) == ["member"]
    (data / "member").rename(tmp_path / "member")
    assert main.main(command) == 0


def test_a_restore_is_repeated_without_the_files_in_a_separate_wal_directory(tmp_path: Path, capsys) -> None:
    data = etcd_directory(tmp_path / "data")
    (tmp_path / "older").write_bytes(database(0))
    directories = ["--data-dir", str(data), "--wal-dir", str(tmp_path / "wal")]
    assert main.main(["snapshot", "restore", str(tmp_path / "older"), "--skip-hash-check", *directories]) == Exit.USAGE
    assert f"but `member` out of {data}, and kvorum's files out of {tmp_path / 'wal'} (" in capsys.readouterr().err
