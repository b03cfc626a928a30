"""An integer in memory that the processes of a node share."""

from __future__ import annotations

import mmap
import os

_BYTES = 8


def shared_cell(run_dir: str, name: str) -> memoryview:
    """Map a signed 64-bit integer, which is 0 at each start of the node. Only one process may write it; an aligned
    store is atomic. Raises OSError if the file can't be created."""
    fd = os.open(os.path.join(run_dir, name), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.posix_fallocate(fd, 0, _BYTES)  # on a full disk, writing to an unallocated mapped page raises SIGBUS
        return memoryview(mmap.mmap(fd, _BYTES)).cast("q")
    finally:
        os.close(fd)
