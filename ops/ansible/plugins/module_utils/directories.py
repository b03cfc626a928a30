"""Moves a member's directories within their file system. Every function can be repeated after an interruption.

A directory can be a mount point or the target of a link, so it stays, and its content moves.
"""

from __future__ import annotations

import os
import shutil

from ansible_collections.kvorum.cluster.plugins.module_utils.system import Failure, run, sync


def beside(directory: str, suffix: str) -> str:
    """The place for other data. In a mount point it is below lost+found, which a member ignores."""
    real = os.path.realpath(directory)
    return f"{real}/lost+found/{suffix}" if os.path.ismount(real) else f"{real}.{suffix}"


def create(directory: str) -> None:
    """For the member's user."""
    run("install", "-d", "-m", "700", "-o", "kvorum", "-g", "kvorum", directory)
    parent = os.path.dirname(directory)
    if os.path.basename(parent) == "lost+found":
        os.chmod(parent, 0o711)
    sync(parent)


def content(directory: str) -> list[str]:
    """member.json is last. So until a move is complete, only the source is seen as a member's data."""
    names = set(os.listdir(directory)) - {"lost+found"} if os.path.isdir(directory) else set()
    return sorted(names, key=lambda name: (name == "member.json", name))


def move(source: str, target: str) -> None:
    """Move the content, and overwrite nothing."""
    names = content(source)
    if names:
        create(os.path.realpath(target))
    for name in names:
        # A WAL's own disk, whose content moves separately. On overlayfs, ismount() is also true for plain files.
        if os.path.isdir(f"{source}/{name}") and os.path.ismount(f"{source}/{name}"):
            continue
        if os.path.lexists(f"{target}/{name}"):
            raise Failure(f"{target}/{name} exists already: move {target} away")
        os.rename(f"{source}/{name}", f"{target}/{name}")
        sync(target)
        sync(source)


def copy(source: str, target: str) -> None:
    """Copy the content of a stopped member's directory, unless that is done. The store's tables and blob files never
    change, so they are linked, which takes neither time nor space."""

    def copy_file(old: str, new: str) -> None:
        if old.endswith((".sst", ".blob")):
            os.link(old, new)
        else:
            shutil.copy2(old, new)

    if not os.path.exists(target):
        draft = f"{target}.part"
        shutil.rmtree(draft, ignore_errors=True)
        create(draft)
        unneeded = shutil.ignore_patterns("lost+found", "reserve", "*.spare", "spare.tmp")
        shutil.copytree(source, draft, ignore=unneeded, copy_function=copy_file, dirs_exist_ok=True)
        run("chown", "-R", "kvorum:kvorum", draft)
        run("sync", "-f", draft)
        os.rename(draft, target)
        sync(os.path.dirname(target))
