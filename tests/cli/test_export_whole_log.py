"""`kvorum export --whole-log` on a member whose store is behind its log."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from cluster.cli import export_whole_log
from cluster.runtime.exits import Exit
from storage.snapshot import export, restore
from tests.datadir.survivor import Survivor
from tests.support.filled_stores import opened
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store


@pytest.mark.parametrize("applied", [0, 2, 4])
def test_uncommitted_entries_are_exported_and_no_file_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, applied: int
) -> None:
    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}

    Survivor(tmp_path / "data", monkeypatch).write_keys(applied)
    old = (tmp_path / "data").rename(tmp_path / "old")
    (old / "wal").symlink_to((old / "wal").rename(tmp_path / "wal"))
    before = files()
    monkeypatch.chdir(tmp_path)
    assert export_whole_log.main("old", "a.db") == 0
    after, engine = files(), MemoryEngine()
    restore.restore(opened(after.pop(tmp_path / "a.db")[: -export.CHECKSUM_BYTES]), engine)
    assert after == before
    assert Store(engine).keys() == [b"a", b"b", b"lock"]


def test_a_running_damaged_or_missing_log_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    member, arguments = Survivor(tmp_path / "data", monkeypatch), (f"{tmp_path}/data", f"{tmp_path}/a.db")
    member.write_keys(2)
    with closing(member.open_log()[0]):
        assert export_whole_log.main(*arguments) == Exit.USAGE
    (segment,) = tmp_path.glob("data/wal/*.wal")
    segment.write_bytes(segment.read_bytes().replace(b"lock", b"lack"))
    assert export_whole_log.main(*arguments) == Exit.DAMAGED
    segment.unlink()
    assert export_whole_log.main(*arguments) == Exit.USAGE
    assert not list(tmp_path.glob("a.db*"))
