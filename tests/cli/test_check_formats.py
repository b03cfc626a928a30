"""`kvorum node --check` on data of other formats, while the directory is locked and the store is open."""

import json
from contextlib import closing
from pathlib import Path

import pytest

from cluster.cli import check
from cluster.config import compatibility, node
from cluster.datadir.data_dir import DataDir
from native.segments import lib
from storage import formats, row_keys, store_state
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.log.wal import WriteAheadLog
from storage.migrations import detection


@pytest.fixture
def store(tmp_path):
    config = node.resolve({"data-dir": str(tmp_path)})
    with closing(DataDir.open(config)), closing(RocksEngine(Path(config.store_dir))) as engine:
        wal, _ = WriteAheadLog.open(
            Path(config.wal_dir), cluster_id=config.cluster_id, member_id=config.member_id, segment_bytes=4096
        )
        wal.close()
        detection.note_store_format(Path(config.store_dir))
        yield engine


def write(store, format):
    store.share_values(formats.STORE_DESCRIBED)
    batch = Batch()
    batch.put(row_keys.STATE, store_state.pack_state(store_state.State(format=format)))
    batch.put(b"x", bytes(50_000))
    store.write(batch)
    store.flush()


def checked(directory, release=""):
    def times():
        return {path: path.stat().st_ctime_ns for path in directory.rglob("*") if path.name != "LOG"}

    before = times()
    code = check.main(node.resolve({"data-dir": str(directory), "compatible-with": release}), "", [])
    assert times() == before
    return code


@pytest.mark.parametrize(("format", "release"), [(2, ""), (6, "0.6"), (7, "0.6"), (7, "")])
def test_a_store_that_opens_or_migrates_passes(store, tmp_path, capsys, format, release):
    write(store, format)
    assert checked(tmp_path, release) == 0
    assert "format" not in capsys.readouterr().err


@pytest.mark.parametrize(("format", "reason"), [(max(formats.STORES) + 1, "a newer version"), (1, "no release")])
def test_another_store_fails(store, tmp_path, capsys, format, reason):
    write(store, format)
    assert checked(tmp_path) == 64
    assert reason in capsys.readouterr().err


def test_a_store_that_is_newer_than_the_setting_fails(store, tmp_path, capsys, monkeypatch):
    monkeypatch.setitem(compatibility.RELEASES, "0.6", compatibility.RELEASES["0.6"]._replace(store_format=6))
    write(store, 7)
    assert checked(tmp_path, "0.6") == 64
    assert "comes too late" in capsys.readouterr().err


def test_a_newer_wal_fails(store, tmp_path, capsys):
    (segment,) = detection.segments(tmp_path / "wal")
    content = bytearray(segment.read_bytes())
    content[8] += 1
    content[508:512] = lib.crc32c(0, bytes(content[:508]), 508).to_bytes(4, "little")
    segment.write_bytes(content)
    assert checked(tmp_path) == 64
    assert f"wal has format {formats.WAL + 1}" in capsys.readouterr().err


def test_a_newer_directory_fails(store, tmp_path, capsys):
    file = tmp_path / "member.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"format": 99}))
    assert checked(tmp_path) == 64
    assert "has format 99" in capsys.readouterr().err


def test_a_damaged_store_is_a_warning_because_the_start_replaces_it(store, tmp_path, capsys):
    (tmp_path / "store/CURRENT").write_text("damaged")
    assert checked(tmp_path) == 0
    assert "warning: the store's format was not checked" in capsys.readouterr().err
