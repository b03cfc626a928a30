"""File system helpers that the tools and the server share."""

from __future__ import annotations

import errno
import os
import re
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

UNSUPPORTED = frozenset({errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.ENOLCK, errno.EINVAL})
"""The error numbers with which file systems report that they lack hard links, locks, or fsync for directories."""
_PARTIAL = re.compile(r"\.kvorum-[0-9a-f]{16}\.part")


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
    if sys.platform == "win32":  # it cannot open a directory
        return
    descriptor = os.open(path or ".", os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


@contextmanager
def atomic_write(path: str | os.PathLike[str], *, mode: int = 0o600, replace: bool = True) -> Iterator[BinaryIO]:
    """Yield a new file, which durably gets the name `path` if the block ends without an exception.

        create and lock .kvorum-RANDOM.part ──▶ the block writes ──▶ fsync ──▶ rename ──▶ fsync the directory

    Each call has its own partial file. So `path` has its former content or the whole output of one call, also after a
    crash or with several writers. An exception removes the partial file. After a crash, the next call that writes to
    the same directory does.

    Args:
      mode: the file's permissions, which the umask reduces.
      replace: whether an existing file is replaced. If not, exactly one of several writers succeeds.
    Raises:
      FileExistsError: `path` exists and `replace` is false, or it is not a regular file, such as /dev/null or
        /dev/stdout.
      OSError: the file cannot be written.
    """
    target = Path(path)
    if exists(target) and (not is_file(target) or _is_standard_stream(target)):
        raise FileExistsError(errno.EEXIST, "Not a regular file", os.fspath(path))
    partial = target.parent / f".kvorum-{os.urandom(8).hex()}.part"
    try:
        remove_abandoned(target.parent)
        with _create_locked(partial, mode) as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
            if sys.platform == "win32":  # it cannot rename an open file
                file.close()
            if replace:
                os.replace(partial, target)
            else:
                _link(partial, target)
                partial.unlink(missing_ok=True)
    except OSError as error:
        if error.filename == os.fspath(partial):  # the user does not know that name
            raise OSError(error.errno, error.strerror, os.fspath(path)) from None
        raise
    finally:
        with suppress(OSError):  # it has been renamed, or remove_abandoned() will find it
            partial.unlink()
    sync_dir(target.parent)


def _is_standard_stream(path: Path) -> bool:
    """Whether `path` leads to a redirected standard stream, as /dev/stdout does. A rename would replace that link."""
    for descriptor in range(3):
        with suppress(OSError):  # the stream is closed
            if os.path.samestat(os.fstat(descriptor), path.stat()):
                return True
    return False


def remove_abandoned(directory: Path) -> list[Path]:
    """Remove the partial files that killed callers of atomic_write() have left in `directory`, and return their paths.

    A writer that still runs holds a lock on its file. Files of other users stay if they cannot be tested or removed.
    """
    removed = []
    for path in directory.glob(".kvorum-*.part"):
        with suppress(FileNotFoundError, BlockingIOError, PermissionError):
            if _PARTIAL.fullmatch(path.name) and stat.S_ISREG(path.lstat().st_mode):
                with open(path, "rb") as file:
                    _lock(file, is_test=True)
                    path.unlink()
                removed.append(path)
    return removed


@contextmanager
def _create_locked(path: Path, mode: int) -> Iterator[BinaryIO]:
    """Create a file and hold its lock. It is created again if remove_abandoned() has found it before it was locked."""
    while True:
        with open(path, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            _lock(file, is_test=False)
            if exists(path):
                yield file
                return


def _lock(file: BinaryIO, *, is_test: bool) -> None:
    """Lock `file` for its writer or, with `is_test`, raise BlockingIOError if a writer has locked it."""
    if sys.platform == "win32":  # it removes no file that is open
        return
    import fcntl  # lazily: Windows lacks it

    with if_supported():
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB if is_test else fcntl.LOCK_EX)


def _link(source: Path, target: Path) -> None:
    """Give `source` the name `target`, or raise FileExistsError."""
    with if_supported():
        os.link(source, target)
        return
    # Without hard links, as on a USB stick, an empty file claims the name.
    target.touch(exist_ok=False)
    os.replace(source, target)


@contextmanager
def if_supported() -> Iterator[None]:
    """Ignore the error of a file system that lacks the operation."""
    try:
        yield
    except OSError as error:
        if error.errno not in UNSUPPORTED:
            raise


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
