"""The high-water mark in its file."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from cluster.apply.proposer import high_water
from cluster.apply.proposer.high_water import HighWater, open_high_water


def state(mark: HighWater) -> tuple[int, int, int, int]:
    return mark.index, mark.entry_term, mark.revision, mark.term


def test_mark_survives_its_process_and_never_falls(tmp_path: Path) -> None:
    mark = open_high_water(str(tmp_path / "wal"))
    mark.advance(9, 2, 7)
    mark.advance_term(3)
    mark = open_high_water(str(tmp_path / "wal"))
    mark.advance(4, 1, 3)
    assert state(mark) == state(open_high_water(str(tmp_path / "wal"))) == (9, 2, 7, 3)


def test_mark_is_exact_only_in_the_boot_that_settled_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    boot = tmp_path / "boot_id"
    monkeypatch.setattr(high_water, "BOOT_ID_PATH", str(boot))
    boot.write_text("00000000-0000-0000-0000-000000000000\n")
    assert not open_high_water(str(tmp_path)).exact
    open_high_water(str(tmp_path)).settle(9, 2, 7)
    assert open_high_water(str(tmp_path)).exact
    boot.write_text("a3c1e0f4-57d2-4b7e-9c11-0d8e6f2b9a34\n")
    assert not open_high_water(str(tmp_path)).exact
    boot.unlink()
    open_high_water(str(tmp_path)).settle(9, 2, 7)
    assert not open_high_water(str(tmp_path)).exact


def test_crash_between_two_stores_leaves_a_whole_entry() -> None:
    memory = bytearray(64)
    mark = HighWater(memoryview(memory))
    cells, entries = mark._cells, set[tuple[int, int]]()

    class Crashing:
        def __setitem__(self, at: int, value: int) -> None:
            cells[at] = value
            entries.add(state(HighWater(memoryview(bytearray(memory))))[:2])

    mark._cells = Crashing()  # type: ignore[assignment]
    for index, term in ((5, 1), (6, 2), (9, 4)):
        mark.advance(index, term, index)
    assert entries == {(0, 0), (5, 1), (6, 2), (9, 4)}


def test_full_disk_leaves_a_mark_in_memory_and_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    def full(*_: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "posix_fallocate", full)
    mark = open_high_water(str(tmp_path))
    mark.advance(9, 2, 7)
    assert (state(mark), mark.exact) == ((9, 2, 7, 2), False)
    assert "high-water: [Errno 28]" in capfd.readouterr().err
