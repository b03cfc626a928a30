"""Failures of the system around a store: none is taken for damage, or for an intact file."""

from __future__ import annotations

import errno
import os
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from storage import formats, row_keys
from storage.engine import blob_files, manifest, rocks, rocks_damaged, rocks_tables
from storage.engine.copies import PinnedCopy
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_damaged import DamagedStore
from storage.engine.rocks_errors import StoreDamaged, translated
from tests.support.os_errors import failing
from tests.support.stores import Store

BAD_BLOB = StoreDamaged("Corruption: Blob CRC mismatch")


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A closed store with one table."""
    with closing(RocksEngine(tmp_path / "store")) as engine:
        Store(engine).put(b"key", b"value")
        engine.flush()
    return tmp_path / "store"


def test_an_exceeded_quota_has_its_errno() -> None:
    assert translated(Exception("IO error: While appending to file: Disk quota exceeded")).errno == errno.EDQUOT


def test_a_view_that_misses_another_file_at_each_try_reports_no_damage(path: Path, monkeypatch) -> None:
    min(path.glob("*.sst")).unlink()
    monkeypatch.setattr(rocks, "time", SimpleNamespace(sleep=lambda seconds: min(path.glob("MANIFEST-*")).unlink()))
    with pytest.raises(OSError, match="MANIFEST") as caught:
        RocksEngine.view(path, tries=2)
    assert not isinstance(caught.value, StoreDamaged)


def test_a_failed_copy_leaves_no_directory_and_no_descriptor(path: Path) -> None:
    min(path.glob("MANIFEST-*")).unlink()
    with pytest.raises(FileNotFoundError, match="MANIFEST"):
        PinnedCopy(path)
    assert not list(path.glob("view.*"))
    assert str(min(path.glob("*.sst"))) not in map(os.path.realpath, Path("/proc/self/fd").iterdir())


@pytest.mark.parametrize(
    "repair",
    [failing(errno.EMFILE), lambda directory, options: Path(directory, "LOG").touch()],
    ids=["fails", "silent"],
)
def test_a_table_that_cannot_be_checked_is_neither_intact_nor_damaged(path: Path, monkeypatch, repair) -> None:
    monkeypatch.setattr(rocks_tables, "Rdict", SimpleNamespace(repair=repair))
    table = min(path.glob("*.sst"))
    with open(table, "rb") as file, pytest.raises(OSError, match="cannot check") as caught:
        rocks_tables.verify(table, file.fileno())
    assert not isinstance(caught.value, StoreDamaged)


def test_a_salvage_without_descriptors_fails_instead_of_reporting_losses(path: Path, monkeypatch) -> None:
    monkeypatch.setattr(rocks_tables, "verify", failing(errno.EMFILE))
    with closing(DamagedStore(path, path.parent)) as store, pytest.raises(OSError, match="Too many open files"):
        store.without_damaged_tables()
    monkeypatch.setattr(rocks_damaged, "Rdict", failing(errno.EMFILE))
    with pytest.raises(OSError, match="Too many open files") as caught:
        DamagedStore(path, path.parent)
    assert not isinstance(caught.value, StoreDamaged)
    assert list(path.parent.iterdir()) == [path]


def test_the_search_for_a_damaged_blob_skips_deleted_files_and_names_an_unreadable_one(tmp_path: Path) -> None:
    (tmp_path / "000001.blob").symlink_to("deleted")
    assert str(blob_files.located(tmp_path, BAD_BLOB)).endswith(f"(one of {tmp_path}/*.blob)")
    (tmp_path / "000002.blob").mkdir()
    assert str(blob_files.located(tmp_path, BAD_BLOB)).endswith("000002.blob: Is a directory)")


def test_a_failed_opening_frees_the_lock(path: Path, monkeypatch) -> None:
    monkeypatch.setattr(manifest, "current", failing(errno.EIO))
    with pytest.raises(OSError, match="Input/output"):
        RocksEngine(path)
    monkeypatch.undo()
    with closing(RocksEngine(path)) as engine:
        assert Store(engine).get(b"key") == b"value"


@pytest.mark.parametrize("create", [RocksEngine, RocksEngine.for_import])
def test_seeks_and_lookups_fail_after_closing(tmp_path: Path, create) -> None:
    with closing(create(tmp_path)) as engine:
        engine.share_values(formats.STORE_DESCRIBED)
        rows, lookup = engine.rows(b"a", b"b"), engine.targets()
    for call in (rows.seek, lookup):
        with pytest.raises(OSError, match="closed"):
            call(row_keys.revision_key(2, 0))
