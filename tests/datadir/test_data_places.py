"""Which directory a node in the image uses."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.config.settings import ConfigError
from cluster.datadir import container, places
from cluster.datadir.data_dir import DataDir
from cluster.startup.configuration import configuration


@pytest.fixture
def volumes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """`tmp_path` is the image's root."""
    mounted = [tmp_path, tmp_path / "own"]
    (tmp_path / "own").mkdir()
    for name, value in {"IMAGE_MARK": tmp_path, "ETCD_HOME": tmp_path, "KVORUM_HOME": tmp_path / "own"}.items():
        monkeypatch.setattr(container, name, value)
    monkeypatch.setattr(container, "mount_points", lambda: mounted)
    monkeypatch.chdir(tmp_path)
    return mounted


@pytest.mark.parametrize(
    ("given", "volume", "expected"),
    [
        ("", "other", "own/default.kvorum"),
        ("", "default.etcd", "default.etcd"),
        ("data/etcd", "other", "own/data/etcd"),
        ("data/etcd", "data", "data/etcd"),
    ],
)
def test_new_data_goes_to_a_volume(volumes, tmp_path, monkeypatch, given, volume, expected) -> None:
    volumes.append(tmp_path / volume)
    for here in volumes[:2]:
        monkeypatch.chdir(here)
        assert configuration({"data-dir": given}).data_dir == str(tmp_path / expected)
        assert places.for_restore({"data-dir": given})["data-dir"] == str(tmp_path / expected)


def test_existing_data_wins_over_an_empty_volume_but_not_over_other_data(volumes, tmp_path) -> None:
    settings = {"data-dir": "data", "wal-dir": "log"}
    DataDir.open(first := configuration(settings)).close()
    Path(first.wal_dir).mkdir()
    Path(first.wal_dir, "segment").touch()
    volumes += [tmp_path / "data", tmp_path / "log"]
    assert configuration(settings)[1:3] == (str(tmp_path / "own/data"), str(tmp_path / "own/log"))
    DataDir.open(configuration({"data-dir": str(tmp_path / "data")})).close()
    with pytest.raises(ConfigError, match=r"there is data in .*own/data and in"):
        configuration(settings)


def test_another_working_directory_is_used_alone(volumes, tmp_path, monkeypatch) -> None:
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    assert places.candidates("data", "a") == [tmp_path / "work/data"]


def test_the_mount_points_of_this_machine_are_read() -> None:
    assert Path("/proc") in container.mount_points()
