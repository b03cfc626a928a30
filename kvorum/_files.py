"""File system helpers that the tools and the server share."""

from __future__ import annotations

import os


def sync_dir(path: str | os.PathLike[str]) -> None:
    """Make the creation, renaming and removal of a directory's entries durable.

    An empty path, as os.path.dirname() returns for a bare file name, means the current directory.
    """
    descriptor = os.open(path or ".", os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def free_bytes(path: str | os.PathLike[str]) -> int:
    """The space that an unprivileged process can still use on the file system of `path`."""
    disk = os.statvfs(path)
    return disk.f_bavail * disk.f_frsize


def total_bytes(path: str | os.PathLike[str]) -> int:
    """The size of the file system of `path`; 0 if it reports none."""
    disk = os.statvfs(path)
    return disk.f_blocks * disk.f_frsize
