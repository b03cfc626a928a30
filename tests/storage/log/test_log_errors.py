"""Rare failures while a WAL is opened, read or released."""

from __future__ import annotations

import errno
import fcntl
import os
import struct
from contextlib import closing
from pathlib import Path

import pytest

from kvorum._shared import filesystem
from native import segments
from native._wal import lib
from storage.log.configuration import is_configuration
from storage.log.entry import HardState
from storage.log.wal import Damaged, WalFailed
from tests.native.disk import Disk, watched
from tests.native.logs import Call, build, entries, open_journal, recover
from tests.support.os_errors import failing

ENTRIES = entries(1, 8, size=1000)


@pytest.fixture
def first(tmp_path: Path) -> Path:
    """The first of three segments in `tmp_path`."""
    build(tmp_path, [Call(HardState(1, 1, 0), [entry]) for entry in ENTRIES])
    return tmp_path / segments.segment_name(1)


def test_short_reads_are_continued(first: Path, monkeypatch) -> None:
    pread = os.pread
    monkeypatch.setattr(os, "pread", lambda fd, size, at: pread(fd, min(size, 100), at))
    assert list(recover(first.parent).entries) == ENTRIES


def test_a_failed_log_refuses_a_restore_and_a_release(first: Path) -> None:
    with watched(Disk()) as disk:
        wal, _ = open_journal(first.parent)
        wal.wait_idle()
        disk.policy = lambda op: errno.EIO
        wal.append(HardState(2, 1, 0), [])
        for call in (wal.wait_idle, lambda: wal.restore(20, 2), lambda: wal.release(8), wal.close):
            with pytest.raises(WalFailed):
                call()
            assert (wal.first_index, wal.last_index) == (1, 8)
    assert list(recover(first.parent).entries) == ENTRIES


def test_a_leftover_that_cannot_be_removed_fails_the_opening_and_frees_the_lock(first: Path, monkeypatch) -> None:
    content = first.read_bytes()
    with closing(open_journal(first.parent)[0]) as wal:
        wal.release(3)
        wal.wait_idle()
    first.write_bytes(content)
    monkeypatch.setattr(Path, "unlink", failing(errno.EROFS))
    with pytest.raises(OSError, match="Read-only"):
        open_journal(first.parent)
    monkeypatch.undo()
    assert list(recover(first.parent).entries) == ENTRIES[3:]
    assert not first.exists()


def test_a_new_log_tolerates_an_unreadable_parent_but_not_a_failed_sync(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(filesystem, "sync_dir", failing(errno.EIO))
    with pytest.raises(OSError, match="Input/output"):
        open_journal(tmp_path)
    assert segments.listing(tmp_path).segments == []
    monkeypatch.setattr(filesystem, "sync_dir", failing(errno.EACCES))
    open_journal(tmp_path)[0].close()
    assert segments.listing(tmp_path).segments == [1]


def test_a_failed_lock_test_is_raised(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(fcntl, "flock", failing(errno.ENOLCK))
    with pytest.raises(OSError, match="No locks"):
        segments.locked(tmp_path)


def test_a_header_that_changes_during_a_walk_is_damage(first: Path) -> None:
    walk = segments.walk(first.parent)
    assert next(walk).path == first
    os.truncate(first.with_name(segments.segment_name(2)), 0)
    second, third = walk
    assert isinstance(second, Damaged)
    assert second.what == "the header changed while it was being read"
    assert third.last == (8, 1)


def test_verify_continues_after_a_missing_segment(first: Path) -> None:
    first.with_name(segments.segment_name(2)).unlink()
    assert [one.ok for one in segments.verify(first.parent) if one.file.endswith(".wal")] == [True, False, True]


def add_record(segment: segments.Segment, type: int, payload: bytes) -> None:
    """Append a record with valid checksums (docs/internals/formats.md)."""
    seed = lib.crc32c(0, struct.pack("<QQI", segment.header.log_id, segment.header.sequence, segment.end), 20)
    padded = payload + bytes(-(lib.WAL_RECORD_BYTES + len(payload)) % 8)
    head = struct.pack("<IIII", lib.crc32c(seed, padded, len(padded)), len(payload), type, segment.end)
    with open(segment.path, "r+b") as file:
        file.seek(segment.end)
        file.write(struct.pack("<I", lib.crc32c(seed, head, len(head))) + head + padded)


@pytest.mark.parametrize(
    ("type", "payload", "text"),
    [
        (15, b"", "only a newer version of kvorum knows"),
        (lib.WAL_CUT, b"short", "does not fit the ones before it"),
        (lib.WAL_CUT, struct.pack("<QQ", 9, 1), "does not fit the ones before it"),
        (lib.WAL_CUT, struct.pack("<QQ", 2, 0), "records term 0 for entry 2"),
    ],
    ids=["unknown type", "short", "cut beyond the end", "cut with another term"],
)
def test_an_impossible_record_is_refused_and_can_be_dumped(first: Path, type: int, payload: bytes, text: str) -> None:
    *_, last = segments.walk(first.parent)
    add_record(last, type, payload)
    with pytest.raises(Damaged, match=text):
        open_journal(first.parent)
    assert list(segments.dump(first.parent))[-1].offset == last.end


def test_a_malformed_entry_is_not_a_configuration() -> None:
    assert not is_configuration(b"\xff")
