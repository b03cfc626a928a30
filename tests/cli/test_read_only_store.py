"""The commands that only read a member's data work on a read-only mount."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cluster.cli import export
from tests.datadir.survivor import Survivor


def test_an_export_opens_a_copy_of_a_store_that_cannot_be_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def files() -> dict[Path, int]:
        return {path: path.stat().st_mtime_ns for path in data.rglob("*")}

    data, scratch = tmp_path / "data", tmp_path / "scratch"
    Survivor(data, monkeypatch).write_keys(4)
    assert export.main(str(data), str(tmp_path / "writable.db")) == 0
    scratch.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(scratch))
    monkeypatch.setattr("os.access", lambda path, mode: not (mode & os.W_OK and Path(path).is_relative_to(data)))
    before = files()
    assert export.main(str(data), str(tmp_path / "a.db")) == 0
    assert (files(), list(scratch.iterdir())) == (before, [])
    assert (tmp_path / "a.db").read_bytes() == (tmp_path / "writable.db").read_bytes()
