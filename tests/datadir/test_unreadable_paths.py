"""A path that cannot be examined does not count as missing, on any version of Python."""

from __future__ import annotations

import errno
import os
import re
from pathlib import Path

import pytest

from cluster.datadir import observation, places
from kvorum._shared.filesystem import exists, is_dir, is_file

ROOT = Path(__file__).parents[2]


def fail_below(directory: Path, code: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def stat(path, real=os.stat, **options) -> os.stat_result:
        if str(path).startswith(f"{directory}/"):
            raise OSError(code, os.strerror(code), str(path))
        return real(path, **options)

    monkeypatch.setattr(os, "stat", stat)


def test_etcds_directory_of_another_user_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "default.etcd").mkdir()
    with monkeypatch.context() as patch:
        fail_below(tmp_path / "default.etcd", errno.EACCES, patch)
        assert places.existing("", "default", tmp_path) == tmp_path / "default.etcd"


@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO])
def test_an_unreadable_wal_is_not_vacant(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    fail_below(tmp_path / "disk", code, monkeypatch)
    seen = observation.observe(str(tmp_path / "data"), str(tmp_path / "disk/wal"))
    assert os.strerror(code) in str(seen.failure)


@pytest.mark.parametrize("name", [".", "file", "missing", "file/below", "loop", "nul\0"])
def test_other_paths_get_pathlibs_results(tmp_path: Path, name: str) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    path = tmp_path / name
    assert (exists(path), is_dir(path), is_file(path)) == (path.exists(), path.is_dir(), path.is_file())


def test_code_that_handles_data_does_not_ask_pathlib() -> None:
    """An `entry` of os.scandir() raises the error."""
    folders = [ROOT / name for name in ("cluster", "storage", "kvorum/_shared/backup", "kvorum/ctl/backup")]
    assert all(folder.is_dir() for folder in folders)
    sources = [path for folder in folders for path in folder.rglob("*.py")]
    asking = [path for path in sources if re.search(r"\.(?<!entry\.)(exists|is_dir|is_file)\(\)", path.read_text())]
    assert asking == [], "use the functions of kvorum/_shared/filesystem.py"
