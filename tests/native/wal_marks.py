"""Removes the last mark of a WAL file, as a crash of the machine can."""

from __future__ import annotations

from pathlib import Path

from native import segments
from native._wal import lib


def end_of(path: Path) -> int:
    """Where the records of a file end."""
    return next(s.end for s in segments.walk(path.parent) if isinstance(s, segments.Segment) and s.path == path)


def remove_last_mark(path: Path) -> int:
    """Make the last group look as a crash of the machine can leave it: synced, but nothing says so. Returns its end."""
    end = end_of(path)
    content = bytearray(path.read_bytes())
    assert content[end - 12] == lib.WAL_MARK
    content[end - 24 : end] = bytes(24)
    path.write_bytes(content)
    return end - 24
