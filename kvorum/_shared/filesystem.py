"""File system helpers that the tools and the server share."""

from __future__ import annotations

import errno
import os
import re
import stat


def exists(path: str | os.PathLike[str]) -> bool:
    """Whether `path` exists. Raises OSError if that is unknown, as after EACCES or EIO.

    From Python 3.14 on, pathlib returns False instead, so data that cannot be read would count as missing.
    """
    return _mode(path) is not None


def is_dir(path: str | os.PathLike[str]) -> bool:
    """Whether `path` is a directory. Raises OSError if that is unknown, as `exists` does."""
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: str | os.PathLike[str]) -> bool:
    """Whether `path` is a regular file. Raises OSError if that is unknown, as `exists` does."""
    return stat.S_ISREG(_mode(path) or 0)


def _mode(path: str | os.PathLike[str]) -> int | None:
    try:
        return os.stat(path).st_mode
    except ValueError:  # no file can have this name
        return None
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return None
        raise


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
    """The size of the file system on which `path` is or would be; 0 if it reports none."""
    disk = os.statvfs(_nearest(path))
    return disk.f_blocks * disk.f_frsize


def is_in_memory(path: str | os.PathLike[str]) -> bool:
    """Whether `path` is or would be on a tmpfs. Without /proc, that is unknown, and the result is False."""
    try:
        device = os.stat(_nearest(path)).st_dev
        with open("/proc/self/mountinfo", "rb") as file:
            mounts = file.read()
    except OSError:
        return False
    return bool(re.search(rb"(?m)^\S+ \S+ %d:%d .* - (tmp|ram)fs " % (os.major(device), os.minor(device)), mounts))


def _nearest(path: str | os.PathLike[str]) -> str:
    ancestor = os.path.abspath(path)
    while not os.path.exists(ancestor):
        ancestor = os.path.dirname(ancestor)
    return ancestor
