"""A new member begins beside the files that deployers keep in etcd's data directory, but never beside data."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.config.node import resolve
from cluster.datadir.data_dir import DataDir, UnusableDataDir


def start(data: Path, files: list[str], settings: dict[str, str]) -> None:
    for name in files:
        (data / name).parent.mkdir(exist_ok=True)
        (data / name).write_text("theirs")
    DataDir.open(resolve({"data-dir": str(data)} | settings)).close()


@pytest.mark.parametrize(
    "files",
    [["config", "name"], [".bashrc", ".ssh/config"], [".gitkeep"], ["revision.json"], ["etcd.conf.yml", "etcd.log"]],
)
def test_files_of_deployers_stay(tmp_path: Path, files: list[str]) -> None:
    start(tmp_path, files, {})
    assert (tmp_path / "member.json").exists()
    assert {(tmp_path / name).read_text() for name in files} == {"theirs"}


def test_what_a_setting_names_is_expected(tmp_path: Path) -> None:
    files = ["logs/out", "audit"]
    with pytest.raises(UnusableDataDir, match="it contains 'audit'"):
        start(tmp_path, files, {})
    start(tmp_path, files, {"log-outputs": f"stderr,file://{tmp_path}/logs/out", "audit-log": f"{tmp_path}/audit"})
    assert (tmp_path / "member.json").exists()


@pytest.mark.parametrize("name", ["store/000001.log", "store.old/CURRENT", "log.json", "peers.json", "member/x"])
def test_data_is_refused_even_if_a_setting_names_it(tmp_path: Path, name: str) -> None:
    with pytest.raises(UnusableDataDir):
        start(tmp_path, ["config", name], {"audit-log": str(tmp_path / name)})
    assert not (tmp_path / "member.json").exists()


def test_a_refused_directory_keeps_its_mode(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    with pytest.raises(UnusableDataDir, match="is not a data directory"):
        start(tmp_path, ["shared/file"], {})
    assert tmp_path.stat().st_mode & 0o777 == 0o755
