"""Decides when to collect the garbage in blob files, and which files to rewrite.

RocksDB deletes a blob file when all its values are dead, which costs nothing. But one long-lived value keeps a whole
file. A *collection* moves the live values to new files, and RocksDB can only do that for the oldest files. So it may
have to rewrite all live data, and it is therefore begun only when there is as much garbage as live data. A store
without garbage is never rewritten. Pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from storage.sizes.disk import GARBAGE_SHARE, DiskSizes

GARBAGE_BYTES = 256 << 20
"""The bytes of garbage that a small store may keep. Under ordinary overwrites, most blob files become all garbage and
are deleted before there is this much."""
GARBAGE_BYTES_MIN = 16 << 20
"""The garbage that a store may keep on a disk that is nearly full."""
SMALL_FILE_BYTES = 1 << 20
"""The size below which a blob file on a large disk is considered too small: the bytes that it lacks count as garbage.
Many small files thus start a collection, which merges them. That bounds the number of files, since any flush can add
one."""
STEP_BYTES = 512 << 20
"""The most live data that one step of a collection moves before the old files are deleted."""


class BlobFile(NamedTuple):
    number: int
    records: int
    size: int
    garbage: int
    """The bytes of the file's dead values. RocksDB counts a value as dead once a compaction has dropped the row that
    refers to it."""

    @property
    def name(self) -> str:
        return f"{self.number:06d}.blob"


class BlobBytes(NamedTuple):
    """The size of all blob files, and that size without their garbage."""

    total: int
    live: int


def allowance(live_bytes: int, free_bytes: int) -> int:
    """The bytes of garbage above which a collection begins. The threshold is lower when disk space is short."""
    return min(max(live_bytes, GARBAGE_BYTES), max(live_bytes // 8, free_bytes // GARBAGE_SHARE, GARBAGE_BYTES_MIN))


def waste(files: int, size: int, garbage: int, disk: DiskSizes) -> int:
    """The wasted bytes of `files` blob files of total `size`: their `garbage`, plus the bytes by which that size falls
    short of SMALL_FILE_BYTES per file.

    That threshold shrinks with a small disk, as the memtables do. Otherwise ordinary flushes would count as waste, and
    start collections while the disk fills.
    """
    small_file_bytes = SMALL_FILE_BYTES * disk.memtable_bytes_max // DiskSizes().memtable_bytes_max
    return garbage + max(0, files * small_file_bytes - size)


def last_to_collect(files: Sequence[BlobFile], tolerated: int, disk: DiskSizes) -> int:
    """The number of the newest file that must be rewritten, with all older ones, so that at most `tolerated` bytes of
    waste remain. 0 if no file must."""
    left = 0
    for file in reversed(files):
        left += waste(1, file.size, file.garbage, disk)
        if left > tolerated:
            return file.number
    return 0


def last_of_step(files: Sequence[BlobFile], last: int, spare_bytes: int) -> int:
    """The number of the newest file, up to `last`, that the next step collects. A step uses at most half of
    `spare_bytes` of disk space, but always takes the oldest file."""
    room = min(STEP_BYTES, spare_bytes // 2)
    newest = files[0].number
    for file in files:
        room -= file.size - file.garbage
        if room < 0 or file.number > last:
            break
        newest = file.number
    return newest
