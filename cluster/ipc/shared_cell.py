"""Integers in memory that the processes of a node share."""

from __future__ import annotations

import mmap
import os

_BYTES = 8


def shared_cell(run_dir: str, name: str, count: int = 1) -> memoryview:
    """Map `count` signed 64-bit integers, which are 0 at each start of the node. Only one process may write them; an
    aligned store is atomic. Raises OSError if the file can't be created."""
    fd = os.open(os.path.join(run_dir, name), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.posix_fallocate(fd, 0, count * _BYTES)  # on a full disk, writing to an unallocated mapped page raises SIGBUS
        return memoryview(mmap.mmap(fd, count * _BYTES)).cast("q")
    finally:
        os.close(fd)
