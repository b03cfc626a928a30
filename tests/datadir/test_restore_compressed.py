"""`kvorum snapshot restore` of a snapshot that is compressed with gzip or zip."""

from __future__ import annotations

import gzip
import re
import zipfile
from contextlib import closing
from pathlib import Path

import pytest

from cluster.cli import main
from cluster.config.node import resolve
from cluster.datadir import data_dir
from cluster.datadir.restore import from_snapshot, space
from cluster.runtime.exits import Exit
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.snapshot import export
from tests.datadir.databases import database
from tests.kvorum._shared.backup.archived import Archived, state_of
from tests.system.harness.disk import small_disk

MIB = 1 << 20


@pytest.fixture(autouse=True)
def _environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("native.compile.prefer", lambda: None)
    monkeypatch.delenv("TMPDIR", raising=False)


@pytest.fixture
def snapshot(tmp_path: Path) -> bytes:
    original = Archived(tmp_path / "archive")
    original.put(b"key", b"value")
    return b"".join(map(bytes, export.snapshot(original.keyspace)[1]))


def test_members_agree_whatever_the_compression(tmp_path: Path, snapshot: bytes) -> None:
    def restored(name: str) -> tuple[object, ...]:
        data = tmp_path / f"{name}.data"
        assert main.main(["snapshot", "restore", str(tmp_path / name), f"--data-dir={data}"]) == 0
        with closing(RocksEngine(data / "store")) as engine:
            state = state_of(Keyspace(engine))
        history_id = data_dir.inspect(resolve({"data-dir": str(data)})).history_id
        return state, history_id, sorted(path.name for path in data.iterdir())

    (tmp_path / "s.db").write_bytes(snapshot)
    (tmp_path / "s.gz").write_bytes(gzip.compress(snapshot))
    with zipfile.ZipFile(tmp_path / "s.zip", "w", zipfile.ZIP_DEFLATED) as packed:
        packed.writestr("backup/s", snapshot)
        packed.writestr("etc/kubernetes/s.rkestate", "{}")
    assert restored("s.db") == restored("s.gz") == restored("s.zip")


def test_a_truncated_file_leaves_nothing(tmp_path: Path, snapshot: bytes, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "s.gz").write_bytes(gzip.compress(snapshot)[:-9])
    assert main.main(["snapshot", "restore", f"{tmp_path}/s.gz", f"--data-dir={tmp_path}/data"]) == Exit.DAMAGED
    assert "s.gz is cut off" in capsys.readouterr().err
    assert not (tmp_path / "data").exists()


@pytest.mark.soak
def test_the_unpacked_copy_needs_space_only_until_the_store_is_built(tmp_path: Path) -> None:
    def shortage(source: Path, mebibytes: int) -> str:
        with small_disk(tmp_path / f"{source.name}.{mebibytes}", mebibytes) as disk:
            options = from_snapshot.Options(skip_hash_check=True, is_automatic=True)
            try:
                from_snapshot.restore_file(str(source), options, resolve({"data-dir": f"{disk}/data"}))
            except space.Shortage as error:
                return str(error)
        return ""

    plain, packed = tmp_path / "s.db", tmp_path / "s.gz"
    plain.write_bytes(database(30, value_bytes=MIB))
    packed.write_bytes(gzip.compress(plain.read_bytes(), 1))
    assert "set TMPDIR" in shortage(packed, 16)
    (advised,) = re.findall(r"needs (\d+) MiB", shortage(plain, 100))
    assert f"needs {advised} MiB for the unpacked snapshot" in shortage(packed, 100)
    assert not shortage(packed, int(advised))
