"""A migration that meets damage or a failing disk keeps the old files."""

from __future__ import annotations

import errno
import os
from contextlib import closing
from pathlib import Path

import pytest

from storage import row_keys
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.migrations import detection, driver, wal_1
from storage.migrations.old_log import OldLogDamaged
from tests.releases import archives
from tests.releases.record_wals import IDS, SEGMENT_BYTES
from tests.support.os_errors import failing


@pytest.fixture
def member(tmp_path: Path) -> driver.Member:
    """A WAL of format 1, and a store of format 2 whose state is truncated."""
    archives.unpack(archives.FIRST, "wals", tmp_path)
    data_dir, batch = tmp_path / "cut", Batch()
    (data_dir / detection.MEMBER).touch()
    with closing(RocksEngine(data_dir / "store")) as engine:
        batch.put(row_keys.STATE, bytes([2]))
        engine.write(batch)
        engine.flush()
    return driver.Member(data_dir, data_dir / "store", data_dir / "wal", tuple(IDS.values()))


def migrate(member: driver.Member) -> bool:
    return driver.migrate(member, lambda outdated: None, lambda what, done: None, SEGMENT_BYTES)


def check_refused(member: driver.Member, error: type[Exception], text: str) -> None:
    before = archives.files(member.data_dir)
    with pytest.raises(error, match=text):
        migrate(member)
    assert archives.files(member.data_dir) == before


def test_a_malformed_row_is_damage(member: driver.Member) -> None:
    check_refused(member, StoreDamaged, "a row is not of format 2")


def test_a_disk_error_is_not_taken_for_a_lack_of_hard_links(member: driver.Member, monkeypatch) -> None:
    monkeypatch.setattr(os, "link", failing(errno.EIO))
    check_refused(member, OSError, "Input/output")


def test_an_unreadable_store_is_left_to_apply_unless_the_wal_is_old(member: driver.Member, tmp_path: Path) -> None:
    min(member.store.glob("*.sst")).unlink()
    check_refused(member, StoreDamaged, r"\.sst")
    assert not migrate(member._replace(wal_dir=tmp_path / "new"))


def test_an_interrupted_migration_is_not_finished_without_its_wal(member: driver.Member, tmp_path: Path) -> None:
    (member.data_dir / detection.MEMBER).rename(member.data_dir / detection.MEMBER_MIGRATING)
    check_refused(member._replace(wal_dir=tmp_path / "other"), driver.CannotMigrate, "contains no WAL")


def test_a_segment_that_shrinks_between_the_two_passes_is_damage(member: driver.Member) -> None:
    old = wal_1.read(member.wal_dir, member.ids)
    os.truncate(detection.segments(member.wal_dir)[-1], 512)
    with pytest.raises(OldLogDamaged, match="changed while it was being read"):
        list(old.entries)


def test_an_unreadable_segment_claims_no_format(tmp_path: Path) -> None:
    (tmp_path / "0000000000000001.wal").mkdir()
    assert detection.claimed_wal_format(tmp_path) is None
