"""Finds the data directory that a wrong path probably means: one below it, or the one that it is in.

The result only goes into refusals. No command uses a directory that it was not given.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from cluster.datadir import files

DIRECTORIES_MAX = 1000
"""The limit on directories that are searched, because the path can be the root of a file system."""


def explain(given: str | Path) -> str:
    """A sentence that names the data directory near `given` which the operator probably means. "" if none is found, or
    if `given` is a data directory itself."""
    path = Path(os.path.realpath(given))
    if _is_data_dir(path) or os.path.isfile(path / files.EPOCH):  # the latter may have lost its member.json
        return ""
    below = _tree(path)
    meant = [directory for directory in (*below, *path.parents) if _is_data_dir(directory)]
    if meant:
        return f"{given} is not the data directory of a member: you probably mean {' or '.join(map(str, meant))}"
    for directory in below:
        if directory not in (path / "wal", path / "store") and _is_wal_or_store(directory):
            return f"{given} is not the data directory of a member, but {directory} holds a member's WAL or store"
    return ""


def _is_data_dir(directory: Path) -> bool:
    return files.has_member(directory) or os.path.isfile(directory / files.ETCD_DATABASE)


def _is_wal_or_store(directory: Path) -> bool:
    return any(name == "CURRENT" or name.endswith(".wal") for name in _names(directory))


def _tree(root: Path) -> list[Path]:
    """`root` and the directories below it, the nearest first. Links and data directories are listed, not entered."""
    found = [root]
    for directory in found:  # it grows
        if len(found) >= DIRECTORIES_MAX:
            break
        if not os.path.islink(directory) and not _is_data_dir(directory):
            found += [directory / name for name in _names(directory) if os.path.isdir(directory / name)]
    return found[:DIRECTORIES_MAX]


def _names(directory: Path) -> list[str]:
    with contextlib.suppress(OSError):  # what cannot be read gives no hint
        return sorted(os.listdir(directory))
    return []
