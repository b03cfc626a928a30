"""Rare paths of opening the WAL and of releasing its segments."""

from __future__ import annotations

import ctypes
import errno
import mmap
import os
import shutil
from pathlib import Path

import pytest

from native import segments
from storage.log.wal import WalFailed, sync_names_above

from .disk import CREATE, REMOVE, RENAME, SYNC, Disk, Nth, Op, watched
from .logs import entries, open_journal, recover


def test_released_segments_stay_until_the_release_is_durable(tmp_path: Path) -> None:
    """A process dies after it has written a release and before the sync. Its successor reads the release from the page
    cache, and the power fails before that one's sync."""
    directory = tmp_path / "wal"
    journal, _ = open_journal(directory)
    journal.append(None, entries(1, 80))
    journal.close()
    newest = max(directory.glob("*.wal"))
    on_disk = newest.read_bytes()
    with watched(Disk(lambda op: errno.EIO if op.kind == SYNC and disk_fails else 0)):
        disk_fails = False
        journal, _ = open_journal(directory)
        journal.wait_idle()
        disk_fails = True
        journal.release(80)
        with pytest.raises(WalFailed):
            journal.close()
        with pytest.raises(WalFailed):
            open_journal(directory)
    with_release = shutil.copytree(directory, tmp_path / "with-release")
    newest.write_bytes(on_disk)
    assert recover(directory).entries == tuple(entries(1, 80))
    assert recover(with_release).entries[-1].index == 80
    assert len(segments.listing(with_release).segments) == 1


def test_recovered_entries_are_durable_although_their_pages_are_evicted_during_the_opening(tmp_path: Path) -> None:
    """A failed sync leaves clean pages that the disk never got. Once they are evicted, the file has its old bytes."""

    def evict(op: Op) -> int:
        if op.kind == REMOVE:  # the writer's first step, after the reader has finished
            segment.write_bytes(on_disk)
        return 0

    directory = tmp_path / "wal"
    with watched(Disk(lambda op: errno.ENOSPC if op.kind == SYNC and is_full else 0)):
        is_full = False
        journal, _ = open_journal(directory)
        journal.append(None, entries(1, 2))
        journal.wait_idle()
        (segment,) = directory.glob("*.wal")
        on_disk = segment.read_bytes()
        is_full = True
        journal.append(None, entries(3, 2))
        with pytest.raises(WalFailed):
            journal.close()
    with watched(Disk(evict)):
        journal, recovered = open_journal(directory)
        journal.close()
    assert recovered.last_index == 4
    assert recover(directory).entries == tuple(entries(1, 4))


def is_last_page_cached(fd: int) -> bool:
    state = ctypes.c_ubyte()
    with mmap.mmap(fd, mmap.PAGESIZE, offset=os.fstat(fd).st_size - mmap.PAGESIZE) as page:
        size = ctypes.c_size_t(mmap.PAGESIZE)
        assert ctypes.CDLL(None).mincore(ctypes.byref(ctypes.c_char.from_buffer(page)), size, ctypes.byref(state)) == 0
    return bool(state.value & 1)


def test_failed_sync_evicts_the_clean_pages_of_the_segment(tmp_path_factory: pytest.TempPathFactory) -> None:
    directory = tmp_path_factory.mktemp("wal")  # `tmp_path` is in memory
    with watched(Disk(lambda op: errno.ENOSPC if op.kind == SYNC and is_full else 0, keep_data=False)):
        is_full = False
        journal, _ = open_journal(directory, 4 << 20)
        journal.wait_idle()
        is_full = True
        journal.append(None, entries(1, 1))
        with pytest.raises(WalFailed):
            journal.close()
    with open(max(directory.glob("*.wal")), "r+b") as segment:
        was_cached = is_last_page_cached(segment.fileno())
        os.posix_fadvise(segment.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        assert not was_cached or is_last_page_cached(segment.fileno()), "only a tmpfs keeps its pages"


@pytest.mark.parametrize("error", [errno.ENOSPC, errno.EDQUOT])
def test_segment_is_removed_if_the_disk_has_no_room_to_rename_it(tmp_path: Path, error: int) -> None:
    def policy(op: Op) -> int:
        return error if full and op.kind == CREATE else rename(op)

    rename = Nth(1, error, lambda op: op.kind == RENAME and op.name.endswith(".wal"))
    with watched(Disk(policy)):
        full = False
        journal, _ = open_journal(tmp_path / "wal")
        journal.wait_idle()
        full = True
        journal.append(None, entries(1, 40))  # uses up the spare
        journal.release(40)
        journal.wait_idle()
        assert rename.struck.is_set()
        assert segments.listing(tmp_path / "wal").segments == [2]
        journal.close()
    assert recover(tmp_path / "wal").entries[-1].index == 40


def test_directories_of_other_file_systems_are_not_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """fsync fails on a read-only root file system such as squashfs. No directory above a mount point can be new."""
    synced: list[str] = []
    mount_point = tmp_path.resolve()
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append(os.readlink(f"/proc/self/fd/{fd}")))
    monkeypatch.setattr(os.path, "ismount", lambda path: Path(path) == mount_point)
    (tmp_path / "data" / "wal").mkdir(parents=True)
    sync_names_above(tmp_path / "data" / "wal")
    sync_names_above(tmp_path)
    assert synced == [str(mount_point / "data"), str(mount_point)]


def test_descriptors_and_threads_stay_flat_over_many_openings(tmp_path: Path) -> None:
    def in_use() -> int:
        return len(os.listdir("/proc/self/fd")) + len(os.listdir("/proc/self/task"))

    before = in_use()
    for first in range(1, 100 * 30, 30):
        journal, _ = open_journal(tmp_path / "wal")
        journal.append(None, entries(first, 30))
        journal.wait_idle()
        assert len(journal.read(first, first + 29, 1 << 20)) == 30
        journal.release(first)
        journal.close()
    assert in_use() <= before + 2  # the kernel may list a joined thread a little longer
    assert len(os.listdir(tmp_path / "wal")) <= 6
