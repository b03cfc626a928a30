"""Integers in memory that the processes of a node share."""

from __future__ import annotations

import os

from cluster.runtime.mapped_file import map_file

_BYTES = 8


def shared_cell(run_dir: str, name: str, count: int = 1) -> memoryview:
    """Map `count` signed 64-bit integers, which are 0 at each start of the node. Only one process may write them; an
    aligned store is atomic. Raises OSError if the file can't be created."""
    fd = os.open(os.path.join(run_dir, name), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        return memoryview(map_file(fd, count * _BYTES)).cast("q")
    finally:
        os.close(fd)
