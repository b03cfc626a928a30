"""A file that reserves disk space for recovering from a full disk, so that other programs cannot use it.

A deletion frees no space before its tombstones are flushed and compacted, and that needs space first. The file is
deleted when that work lacks space (cluster/apply/space/defragmenter.py), and is recreated when space is free again. Its
content is irrelevant, so a crash leaves nothing to repair. The supervisor deletes it if a process lacks space to start.

Some file systems, such as ZFS, accept an allocation without reserving anything. There the file is filled with random
bytes, which cannot be compressed.

On a small disk, the file is created only after the WAL's first two segments. Until then their space looks free, and the
file could take what a restored member needs for writes.
"""

from __future__ import annotations

import os
from pathlib import Path

from cluster.runtime import log
from kvorum._shared.filesystem import exists, free_bytes
from native import segments
from storage.log.wal import node_segment_bytes
from storage.sizes.disk import SEGMENT_BYTES, DiskSizes
from storage.sizes.measuring import refresh_free_space

FILL_BYTES = 1 << 20
"""How many random bytes one call of `hold` writes."""


class ReserveFile:
    """Implements cluster.apply.space.defragmenter.Reserve with a file in `data_dir`."""

    def __init__(self, data_dir: str, wal_dir: str, disk: DiskSizes) -> None:
        self._path = Path(data_dir, "reserve")
        self._wal_dir = Path(wal_dir)
        self._awaits_wal = disk.is_small and not self._is_wal_allocated()
        self._failures = log.RateLimited()
        self._can_allocate = True
        self.file_bytes = disk.reserve_bytes * node_segment_bytes() // SEGMENT_BYTES
        self._held = exists(self._path) and self._is_complete(self._path.stat())
        self.is_lent = exists(self._path) and not self._path.stat().st_size
        if not (self.held or self.is_lent):  # it is incomplete, or was made for another size of the disk
            self._path.unlink(missing_ok=True)

    @property
    def held(self) -> bool:
        """Whether the file reserves its space, which ends if the supervisor deletes it."""
        return self._held and exists(self._path)

    @held.setter
    def held(self, held: bool) -> None:
        self._held = held

    def hold(self) -> None:
        """Try to allocate the reserve file. Call it whenever the disk has space for the file, until it is `held`."""
        if self._awaits_wal:
            self._awaits_wal = not self._is_wal_allocated()
            return  # the caller may have measured the space before the WAL took it
        try:
            fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                self.held = self._allocate(fd) if self._can_allocate else self._fill(fd)
            finally:
                os.close(fd)
            if self.held:
                self.is_lent = False
        except OSError as error:
            self._failures.warn(f"cannot reserve disk space in {self._path}: {error.strerror}")

    def lend(self) -> None:
        """Truncate the file, so that a defragmentation can use its space.

        The empty file stays, and tells a restarted process that the space must be taken back.
        """
        log.info(f"lending the {self.file_bytes >> 20} MiB of {self._path} to a defragmentation")
        free = free_bytes(self._path.parent)
        self._path.write_bytes(b"")
        self._show_freed_space(free)
        self.held = False
        self.is_lent = True

    def release(self) -> None:
        free = free_bytes(self._path.parent)
        was_held = self.held
        self._path.unlink(missing_ok=True)
        if was_held:
            log.warn(f"the disk is full: using the {self.file_bytes >> 20} MiB of {self._path} to free more")
            self._show_freed_space(free)
        self.held = False
        self.is_lent = False

    def _show_freed_space(self, free_before: int) -> None:
        """Make the file system report the file's space as free, so that the work that needs it does not wait."""
        if free_bytes(self._path.parent) < free_before + self.file_bytes // 2:
            refresh_free_space(self._path.parent)

    def _allocate(self, fd: int) -> bool:
        """Allocate the whole file. Returns whether that has reserved its space; if not, the file is empty again."""
        os.posix_fallocate(fd, 0, self.file_bytes)
        self._can_allocate = self._is_complete(os.fstat(fd))
        if not self._can_allocate:
            os.ftruncate(fd, 0)
        return self._can_allocate

    def _fill(self, fd: int) -> bool:
        """Append random bytes to the file. Returns whether it has its full size."""
        size = os.fstat(fd).st_size
        size += os.pwrite(fd, os.urandom(min(FILL_BYTES, self.file_bytes - size)), size)
        return size == self.file_bytes

    def _is_complete(self, found: os.stat_result) -> bool:
        """Whether a file has the reserve's size, and takes that much space."""
        return found.st_size == self.file_bytes and found.st_blocks * 512 >= self.file_bytes

    def _is_wal_allocated(self) -> bool:
        """Whether the WAL has taken the space for its first two segments, or needs none on this file system."""
        try:
            # On another file system, the WAL does not compete for this space.
            if self._wal_dir.stat().st_dev != self._path.parent.stat().st_dev:
                return True
            files = segments.listing(self._wal_dir)
        except FileNotFoundError:  # the raft process has yet to create the directory
            return False
        return len(files.segments) + len(files.spares) >= 2
