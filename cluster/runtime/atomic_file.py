"""Replaces a small file, so that a reader sees either the old or the new content."""

from __future__ import annotations

import os


def replace(path: str, content: bytes, *, mode: int = 0o666, sync: bool = False, temporary: str = "") -> None:
    """Write `content` to the file `temporary`, by default PATH.new, and rename it to `path`. Raises OSError.

    A reader sees the old or the new content. Without `sync`, a power failure can leave the file empty or incomplete.
    With `sync`, it leaves the old or the new content. Only a sync of the directory, which is up to the caller,
    ensures the new one.
    """
    temporary = temporary or f"{path}.new"
    write(temporary, content, mode=mode, sync=sync)
    os.replace(temporary, path)


def write(path: str, content: bytes, *, mode: int, sync: bool) -> None:
    """Write `content` to `path`, and with `sync` also fsync it. Raises OSError.

    This is the first half of `replace`: the caller renames the file.
    """
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode)
    try:
        rest = content
        while rest:  # on a disk that fills up, a write is short, and only the next one fails
            rest = rest[os.write(fd, rest) :]
        if sync:
            os.fsync(fd)
    finally:
        os.close(fd)
