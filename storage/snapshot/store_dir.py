"""Where the temporary directories of a store are, and how the files of a store that cannot be renamed are replaced.

A plain store/ has its temporary directories beside it, and is replaced by renames (storage/snapshot/replacement.py). A
store/ that is a link or a mount point is *anchored*: it must stay, and hard links and renames cannot leave it. Its
temporary directories are inside it, and its files are replaced one by one:

    new files ──rename──▶ store.clearing/ ──the old files are deleted──▶ store.installing/ ──its files are moved up

The first rename commits. The name of the directory records the progress of the rest, each step is durable before the
next, and `finish_replacement` continues after a crash. CURRENT is deleted first and moved last, so RocksDB never opens
a mix.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from kvorum._shared.filesystem import exists, is_file, sync_dir
from storage.failpoint import hit


def is_anchored(store: Path) -> bool:
    """Whether the store's directory is a link or a mount point, and so must not be replaced by a rename."""
    if exists(store.with_name(f"{store.name}.ready")):  # release 89e0005 has begun a replacement by renames
        return False
    try:
        return store.is_symlink() or store.is_mount() or _mount_id(store) != _mount_id(store.parent)
    except FileNotFoundError:  # there is no store, or no /proc
        return False


def auxiliary(store: Path, suffix: str) -> Path:
    """The directory store.SUFFIX, on the file system of the store."""
    return (store if is_anchored(store) else store.parent) / f"{store.name}.{suffix}"


def forced(store: Path) -> Path:
    """The directory store.forced, in which --force-new-cluster-bump-revision builds a copy of the store.

    That copy has a higher revision, and then replaces the store (cluster/datadir/revision_bump.py).
    """
    return auxiliary(store, "forced")


def files(directory: Path) -> list[Path]:
    """The regular files in `directory`, without subdirectories such as lost+found."""
    return [path for path in directory.iterdir() if is_file(path)]


def replace_files(store: Path, source: Path | None) -> None:
    """Replace all files of an anchored store by the durable files of its subdirectory `source`. With None, the store is
    emptied. Raises OSError."""
    clearing, _ = _stages(store)
    if source is None:
        clearing.mkdir(0o700)
    else:
        source.rename(clearing)
    sync_dir(store)
    finish_replacement(store)


def is_being_replaced(store: Path) -> bool:
    return any(exists(stage) for stage in _stages(store))


def finish_replacement(store: Path) -> None:
    """Complete `replace_files`, if it has begun. Raises OSError."""
    clearing, installing = _stages(store)
    if exists(clearing):
        (store / "CURRENT").unlink(missing_ok=True)
        sync_dir(store)
        for path in files(store):
            hit("store_dir.replace")
            path.unlink()
        sync_dir(store)
        clearing.rename(installing)
        sync_dir(store)
    if exists(installing):
        for path in sorted(files(installing), key=lambda path: path.name == "CURRENT"):
            if path.name == "CURRENT":
                sync_dir(store)
            hit("store_dir.replace")
            path.rename(store / path.name)
        sync_dir(store)
        hit("store_dir.replace")
        installing.rmdir()
        sync_dir(store)


def sync(path: Path) -> None:
    """Make a file that is already closed durable. It also accepts a directory."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def _stages(store: Path) -> tuple[Path, Path]:
    return store / f"{store.name}.clearing", store / f"{store.name}.installing"


def _mount_id(directory: Path) -> list[str]:
    """The id of the mount that holds `directory`, as a list of at most one item.

    It reveals a bind mount within one file system, which `Path.is_mount` misses.
    """
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        return re.findall(r"mnt_id:\s*(\d+)", Path(f"/proc/self/fdinfo/{fd}").read_text())
    finally:
        os.close(fd)
