"""Reading a database whose pages are replaced between any two reads."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from cluster.datadir.etcd import etcd_live
from cluster.datadir.etcd.etcd_live import LiveDatabase
from kvorum._shared.backup import snapshot_file
from kvorum._shared.bbolt import Damaged, Database
from tests.datadir.databases import database


def commit_during_reads(monkeypatch: pytest.MonkeyPatch, path: Path, states: list[bytes], chance: float) -> None:
    """Before a read of a page, replace the file by its next state with this chance."""
    rng = random.Random(1)
    read = snapshot_file.read

    def racing(file: int, at: int, count: int) -> bytes:
        if rng.random() < chance:
            states.append(states.pop(0))
            path.write_bytes(states[0])
        return read(file, at, count)

    path.write_bytes(states[0])
    monkeypatch.setattr(snapshot_file, "read", racing)


def test_each_entry_is_read_once_although_the_pages_move(tmp_path: Path, monkeypatch) -> None:
    states = [database(400, value_bytes=size) for size in (100, 300, 700)]
    rows = [list(Database.from_bytes(state).entries(b"key")) for state in states]
    commit_during_reads(monkeypatch, tmp_path / "db", states, 0.05)
    with open(tmp_path / "db", "rb") as file:
        found = list(LiveDatabase(file.fileno()).entries(b"key"))
    assert all(row in versions for row, *versions in zip(found, *rows, strict=True))
    assert found not in rows


def test_damage_within_one_commit_is_reported(tmp_path: Path) -> None:
    (tmp_path / "db").write_bytes(database(400, value_bytes=100))
    with open(tmp_path / "db", "r+b") as file:
        os.pwrite(file.fileno(), bytes(4096), 5 * 4096)
        with pytest.raises(Damaged, match="page 5"):
            list(LiveDatabase(file.fileno()).entries(b"key"))


def test_a_walk_that_cannot_advance_ends(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(etcd_live, "STALL_SECONDS_MAX", 0.01)
    commit_during_reads(monkeypatch, tmp_path / "db", [database(1, value_bytes=4096 * n) for n in range(1, 40)], 1)
    with open(tmp_path / "db", "rb") as file, pytest.raises(TimeoutError):
        list(LiveDatabase(file.fileno()).entries(b"key"))
