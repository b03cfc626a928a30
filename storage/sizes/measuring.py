"""Measures the file system of a directory, for the sizes of this package.

The files of a tmpfs count against the memory limit. So they get half of it, and the processes get the other half
(cluster/runtime/memory_limit.py).
"""

from __future__ import annotations

import ctypes
import os
from pathlib import Path

from kvorum._shared.filesystem import is_in_memory, total_bytes
from storage.sizes.disk import DISK_BYTES_MIN, DiskSizes
from storage.sizes.memory import SIZES


def disk_sizes(directory: str | Path) -> DiskSizes:
    """The reserves for the file system of `directory`, which need not exist yet.

    Call it after the memory limit has been stored in `SIZES.limit`.
    """
    total = total_bytes(directory)
    if is_in_memory(directory):
        usable = max(SIZES.limit, DISK_BYTES_MIN)  # below that, the warning about the memory applies
        total = min(total or usable, usable)
    return DiskSizes(total)


def refresh_free_space(directory: str | Path) -> None:
    """Make the file system of `directory` report the space of deleted files as free. btrfs otherwise does so up to
    30 seconds later. This waits for the file system's pending writes, so call it only if space seems to be lacking.

    The result of syncfs is ignored: it reports the write errors of any program, and nothing relies on it for
    durability.
    """
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        ctypes.CDLL(None).syncfs(fd)
    finally:
        os.close(fd)
