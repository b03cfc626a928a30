"""A file that reserves disk space for recovering from a full disk, so that other programs cannot use it.

A deletion frees no space before its tombstones are flushed and compacted, and that needs space first. The file is
deleted when that work lacks space (cluster/apply/space/defragmenter.py), and is recreated when space is free again. Its
content is irrelevant, so a crash leaves nothing to repair.

On a small disk, the file is created only after the WAL's first two segments. Until then their space looks free, and the
file could take what a restored member needs for writes.
"""

from __future__ import annotations

import os
from pathlib import Path

from cluster.runtime import log
from kvorum._shared.filesystem import exists
from native import segments
from storage.log.wal import node_segment_bytes
from storage.sizes.disk import SEGMENT_BYTES, DiskSizes


class ReserveFile:
    """Implements cluster.apply.space.defragmenter.Reserve with a file in `data_dir`."""

    def __init__(self, data_dir: str, wal_dir: str, disk: DiskSizes) -> None:
        self._path = Path(data_dir, "reserve")
        self._wal_dir = Path(wal_dir)
        self._awaits_wal = disk.is_small and not self._is_wal_allocated()
        self._failures = log.RateLimited()
        self.file_bytes = disk.reserve_bytes * node_segment_bytes() // SEGMENT_BYTES
        self.held = exists(self._path) and self._path.stat().st_size == self.file_bytes
        self.is_lent = exists(self._path) and not self._path.stat().st_size
        if not (self.held or self.is_lent):  # it is incomplete, or was made for another size of the disk
            self._path.unlink(missing_ok=True)

    def hold(self) -> None:
        """Try to allocate the reserve file. Call it whenever the disk has space for the file, until it is `held`."""
        if self._awaits_wal:
            self._awaits_wal = not self._is_wal_allocated()
            return  # the caller may have measured the space before the WAL took it
        try:
            fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                os.posix_fallocate(fd, 0, self.file_bytes)
            finally:
                os.close(fd)
            self.held = True
            self.is_lent = False
        except OSError as error:
            self._failures.warn(f"cannot reserve disk space in {self._path}: {error.strerror}")

    def lend(self) -> None:
        """Truncate the file, so that a defragmentation can use its space.

        The empty file stays, and tells a restarted process that the space must be taken back.
        """
        log.info(f"lending the {self.file_bytes >> 20} MiB of {self._path} to a defragmentation")
        self._path.write_bytes(b"")
        self.held = False
        self.is_lent = True

    def release(self) -> None:
        if self.held:
            log.warn(f"the disk is full: using the {self.file_bytes >> 20} MiB of {self._path} to free more")
        self._path.unlink(missing_ok=True)
        self.held = False
        self.is_lent = False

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
