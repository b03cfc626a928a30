"""Commands that open the store of a stopped member leave a damaged one as it is."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path

import pytest

from cluster.cli import export
from cluster.runtime.exits import Exit
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.snapshot import damage
from tests.datadir.survivor import Survivor


@pytest.mark.parametrize("command", ["force", "export"])
def test_no_table_is_deleted_behind_a_truncated_manifest(tmp_path, monkeypatch, capsys, command):
    survivor = Survivor(tmp_path, monkeypatch)
    survivor.write([], commit=2, applied=1)
    store = Path(survivor.config.store_dir)
    with closing(RocksEngine(store)) as engine:
        manifest = store / (store / "CURRENT").read_text().strip()
        before = manifest.read_bytes()
        keyspace = Keyspace(engine)
        turn = keyspace.begin()
        turn.apply(2, 1, b"")
        keyspace.commit(turn)
        engine.flush()
    damage.write_note(store, damage.Note(2, 1))
    manifest.write_bytes(before)
    tables = sorted(store.glob("*.sst"))
    code = survivor.force() if command == "force" else export.main(str(tmp_path), str(tmp_path / "backup"))
    assert sorted(store.glob("*.sst")) == tables
    assert code == Exit.DAMAGED
    if command == "export":
        assert re.search("is damaged: .* is truncated", capsys.readouterr().err)
