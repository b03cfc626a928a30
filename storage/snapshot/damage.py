"""What a member keeps on disk so that it can detect a damaged store and replace it.

    store/NOTE        the last flushed entry, and the number of other voters: readable when the store is not
    store/DAMAGED     a damage report from a process that only reads the store, such as an export, for the store's owner
    store.damaged/    a damaged store, kept until its replacement has flushed the entry in its NOTE

RocksDB mistakes a truncated MANIFEST for one that a crash has torn: it opens an older version of the store, and deletes
the newer tables. `verify` prevents that with a read-only view. A note is written after the flush that it records, so an
old or lost note only weakens the check, and it needs no sync.

`set_aside` commits by one rename. A crash before it leaves the damaged store, whose damage is found again. After it
the member has no store, which its log or a snapshot rebuilds (cluster/replica/snapshots.py).
"""

from __future__ import annotations

import json
import os
import shutil
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from kvorum._files import sync_dir
from storage import row_keys, store_state
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.snapshot import replacement, store_dir
from storage.snapshot.store_dir import auxiliary


class Note(NamedTuple):
    flushed: int
    """The store on disk has applied at least this entry."""
    other_voters: int
    """How many voters the cluster has besides this member."""


def write_note(store: Path, note: Note) -> None:
    """Raises OSError."""
    _replace(store / "NOTE", json.dumps(note))


def read_note(store: Path) -> Note | None:
    """None if the store has none, or a power loss has left it incomplete."""
    try:
        flushed, voters = json.loads((store / "NOTE").read_bytes())
        return Note(int(flushed), int(voters))
    except (FileNotFoundError, ValueError, TypeError):
        return None


def verify(store: Path) -> None:
    """Check that all data files are there, and that the store has applied the index in its note. No process may have
    it open. Changes no file. Raises StoreDamaged, UnknownFormat, or OSError."""
    note = read_note(store)
    flushed = note.flushed if note else 0
    if not (store / "CURRENT").exists():
        if flushed:
            raise StoreDamaged(f"{store / 'CURRENT'} is missing")
        return
    with closing(RocksEngine.view(store, tries=1)) as view:
        state = view.get(row_keys.STATE)
    applied = 0 if state is None else store_state.unpack_state(state).applied
    if applied < flushed:
        manifest = store / (store / "CURRENT").read_text().strip()
        raise StoreDamaged(f"{manifest} is truncated: it ends at entry {applied}, and entry {flushed} was flushed")


def report(store: Path, damage: StoreDamaged) -> None:
    """Report damage to the process that owns the store. Raises OSError."""
    _replace(store / "DAMAGED", str(damage))


def raise_reported(store: Path) -> None:
    """Raises StoreDamaged, once for each report."""
    try:
        text = (store / "DAMAGED").read_text()
    except FileNotFoundError:
        return
    (store / "DAMAGED").unlink()
    raise StoreDamaged(text)


def aside(store: Path) -> Path:
    """Where a damaged store is kept."""
    return auxiliary(store, "damaged")


def set_aside(store: Path) -> None:
    """Move the damaged store aside, which leaves the member without a store. Raises OSError."""
    replacement.remove_old(store)  # `recover` would put it in the place of a missing store
    shutil.rmtree(auxiliary(store, "next"), ignore_errors=True)  # it has links to the damaged tables
    if store_dir.is_anchored(store):
        _set_files_aside(store)
        return
    if aside(store).exists():  # this store is its unfinished replacement, so the earlier one has more data
        _remove(store)
    else:
        store.rename(aside(store))
    sync_dir(store.parent)


def _set_files_aside(store: Path) -> None:
    """store.damaged appears by one rename, with hard links, and then the store is emptied. A crash in between leaves
    the damaged store in place, whose damage is found again."""
    if not aside(store).exists():
        links = auxiliary(store, "old")
        links.mkdir(0o700)
        for path in store_dir.files(store):
            os.link(path, links / path.name)
        sync_dir(links)
        links.rename(aside(store))
        sync_dir(store)
    store_dir.replace_files(store, None)


def remove_aside(store: Path) -> None:
    """Delete the damaged store, and what a crash has left of an earlier one. May take a second for each few GB. Raises
    OSError."""
    _remove(aside(store))


def _remove(directory: Path) -> None:
    """Rename the directory before deleting it, so that a crash does not leave a part of it under its name."""
    trash = directory.with_name("trash")
    if trash.exists():
        shutil.rmtree(trash)
    if directory.exists():
        directory.rename(trash)
        shutil.rmtree(trash)


def _replace(path: Path, text: str) -> None:
    new = path.with_name(f"{path.name}.{os.getpid()}.new")
    try:
        new.write_text(text)
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)
