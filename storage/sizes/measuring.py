"""Measures the file system of a directory, for the sizes of this package.

The files of a tmpfs count against the memory limit. So they get half of it, and the processes get the other half
(cluster/runtime/memory_limit.py).
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from kvorum._files import total_bytes
from storage.sizes.disk import DISK_BYTES_MIN, DiskSizes
from storage.sizes.memory import SIZES


def disk_sizes(directory: str | Path) -> DiskSizes:
    """The directory need not exist yet. Call it after SIZES is set."""
    total = total_bytes(_nearest(directory))
    if is_in_memory(directory):
        usable = max(SIZES.limit, DISK_BYTES_MIN)  # below that, the warning about the memory applies
        total = min(total or usable, usable)
    return DiskSizes(total)


def is_in_memory(directory: str | Path) -> bool:
    """Whether it is on a tmpfs. Without /proc, that is unknown, and the result is False."""
    try:
        device, mounts = _nearest(directory).stat().st_dev, Path("/proc/self/mountinfo").read_bytes()
    except OSError:
        return False
    return bool(re.search(rb"(?m)^\S+ \S+ %d:%d .* - (tmp|ram)fs " % (os.major(device), os.minor(device)), mounts))


def _nearest(directory: str | Path) -> Path:
    path = Path(directory).absolute()
    return next(filter(os.path.exists, (path, *path.parents)))
