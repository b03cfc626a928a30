"""Writes certificates and keys, so that a reader or a crash finds the old content or the new one, never a part."""

from __future__ import annotations

import contextlib
import os
import stat
import tempfile


def write(path: str, data: bytes, mode: int, *, replace: bool = True, owner: tuple[int, int] | None = None) -> None:
    """Write a file, or the target of a link. An existing file keeps its mode, user and group; a new one gets `mode` and
    `owner`. Raises OSError; without `replace`, FileExistsError if the file exists."""
    target = os.path.realpath(path)
    with contextlib.suppress(FileNotFoundError):
        old = os.stat(target)
        mode = stat.S_IMODE(old.st_mode)
        owner = (old.st_uid, old.st_gid)
    try:
        _write(target, data, mode, replace, owner)
    except OSError as error:
        raise OSError(error.errno, error.strerror, path) from error  # not the temporary file's name


def _write(path: str, data: bytes, mode: int, replace: bool, owner: tuple[int, int] | None) -> None:
    directory, name = os.path.split(path)
    fd, temporary = tempfile.mkstemp(prefix=f".{name}.", dir=directory)
    try:
        with open(fd, "wb") as file:
            if owner:
                os.fchown(fd, *owner)
            os.fchmod(fd, mode)
            file.write(data)
            file.flush()
            os.fsync(fd)
        (os.replace if replace else os.link)(temporary, path)
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary)
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
