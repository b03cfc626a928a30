"""Identifies the content of a store's data files without reading them, so that a snapshot can omit the receiver's.

A table's tag is a checksum of its size and last 4 KiB, where RocksDB writes the random id of the session that made it.
A blob file has no such id, and members write different files with the same number, size and end. So its tag also covers
its inode and modification time. Those differ in a copy, so a member that receives blob files records their tags:

    store/ORIGINS    JSON: {name: [the tag that this copy would have, the tag of the original], ...}

Without a valid record a file has a new tag, and is only sent again.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Mapping
from pathlib import Path

_TAIL_BYTES = 4096


class Tags:
    """The tags of the files in `store`."""

    def __init__(self, store: Path) -> None:
        try:
            records = json.loads((store / "ORIGINS").read_bytes())
            self._origins = {(name, own): str(original) for name, (own, original) in records.items()}
        except FileNotFoundError, ValueError, TypeError, AttributeError:
            self._origins = {}

    def of(self, name: str, fd: int) -> str:
        """The tag of an open file. Empty unless it is a data file."""
        if not name.endswith((".sst", ".blob")):
            return ""
        tag = _own_tag(name, fd)
        return self._origins.get((name, tag), tag)


def record_origins(store: Path, tags: Mapping[str, str]) -> None:
    """Record the tags that the received files in `store` had at their source. Raises OSError."""
    records = {}
    for name, tag in tags.items():
        if name.endswith(".blob"):
            with open(store / name, "rb") as file:
                records[name] = [_own_tag(name, file.fileno()), tag]
    if records:
        (store / "ORIGINS").write_text(json.dumps(records))


def _own_tag(name: str, fd: int) -> str:
    stat = os.fstat(fd)
    checksum = hashlib.sha256(stat.st_size.to_bytes(8, "little"))
    checksum.update(os.pread(fd, _TAIL_BYTES, max(0, stat.st_size - _TAIL_BYTES)))
    if name.endswith(".blob"):
        checksum.update(f"{stat.st_ino} {stat.st_mtime_ns}".encode())
    return checksum.hexdigest()[:16]
