"""What a member keeps on disk so that it can detect a damaged store and replace it.

    store/NOTE        the last flushed entry, and the number of other members: readable when the store is not
    store/DAMAGED     the description of damage that any process has found. It goes away with the store
    store.damaged/    a damaged store while the log is replayed into a new one, until that has flushed the entry in NOTE

RocksDB mistakes a truncated MANIFEST for one that a crash has torn: it opens an older version of the store, and deletes
the newer tables. `verify` prevents that with a read-only view. A note is written after the flush that it records, so an
old or lost note only weakens the check, and it needs no sync.

DAMAGED needs no sync either: without it, the damage is found again. `set_aside` and `put_back` each commit by one
rename, so after a crash the damaged store is complete under one of its two names.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from kvorum._shared.filesystem import exists, sync_dir
from kvorum._shared.manual import locate
from storage import row_keys, store_state
from storage.engine import blob_files, manifest, rocks_tables
from storage.engine.copies import data_files
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.snapshot import replacement, store_dir
from storage.snapshot.checkpoint import inspect
from storage.snapshot.store_dir import auxiliary

_FILE = re.compile(r"\d+\.(?:sst|blob)\b|CURRENT|MANIFEST")


class Note(NamedTuple):
    flushed: int
    """The index of an entry that the store on disk is known to have applied."""
    other_members: int
    """How many members the cluster has besides this member."""


def write_note(store: Path, note: Note) -> None:
    """Replace the store's NOTE file, without a sync. Raises OSError."""
    _replace(store / "NOTE", json.dumps(note))


def read_note(store: Path) -> Note | None:
    """The content of the store's NOTE file. None if there is none, or if a power loss has left it incomplete."""
    try:
        flushed, members = json.loads((store / "NOTE").read_bytes())
        return Note(int(flushed), int(members))
    except FileNotFoundError, ValueError, TypeError:
        return None


def verify(store: Path) -> None:
    """Check that all data files are there, and that the store has applied the index in its note. No process may have
    it open. Changes no file. Raises StoreDamaged, UnknownFormat, or OSError."""
    note = read_note(store)
    flushed = note.flushed if note else 0
    if not exists(store / "CURRENT"):
        if flushed:
            raise StoreDamaged(f"{store / 'CURRENT'} is missing")
        return
    with closing(RocksEngine.view(store, tries=1)) as view:
        state = view.get(row_keys.STATE)
    applied = 0 if state is None else store_state.unpack_state(state).applied
    if applied < flushed:
        path = store / manifest.current(store)
        raise StoreDamaged(f"{path} is truncated: it ends at entry {applied}, and entry {flushed} was flushed")


def report(store: Path, damage: StoreDamaged) -> None:
    """Mark the store as damaged. Raises OSError."""
    _replace(store / "DAMAGED", str(damage))


def reported(store: Path) -> str:
    """The description of the store's damage; "" if none was reported."""
    try:
        return (store / "DAMAGED").read_text(errors="replace") or "its description was lost"
    except FileNotFoundError:
        return ""


def withdraw_if_intact(store: Path) -> bool:
    """Remove store/DAMAGED if the file that it names is no longer damaged or needed. Returns whether it did.

    That happens if an operator has restored the file, or the error was transient. No process may have the store open.
    Raises OSError.
    """
    named = _FILE.search(reported(store))
    if named is None:
        return False
    path = store / named[0]
    try:
        verify(store)
        # A table or blob file is read in full. `verify` has already covered CURRENT, MANIFEST and missing files.
        if path.suffix and exists(path):
            with open(path, "rb") as file:
                (blob_files if path.suffix == ".blob" else rocks_tables).verify(path, file.fileno())
    except OSError:
        return False
    (store / "DAMAGED").unlink()
    return True


def remedy(data_dir: str, wal_dir: str) -> str:
    """The advice for an operator on what to do if no member has an intact store."""
    has_default_wal = Path(wal_dir) == Path(data_dir, "wal")
    directories = shlex.join([data_dir] if has_default_wal else ["--wal-dir", wal_dir, data_dir])
    return (
        f"Restore a backup, or save all readable data with `kvorum export --salvage {directories} FILE` and restore "
        f"that ({locate('docs/repair/salvage.md')}#salvage-a-damaged-store)"
    )


def aside(store: Path) -> Path:
    """The directory store.damaged, where a damaged store is kept."""
    return auxiliary(store, "damaged")


def set_aside(store: Path) -> None:
    """Move the damaged store to store.damaged, which leaves the member without a store. Raises OSError.

    Call it only if the log begins at entry 1, and so can rebuild the whole store. If store.damaged exists already, it
    is kept, and the present store is deleted.
    """
    (store / "REPLAYED").touch()  # if a crash loses this, the store is put back and set aside again
    replacement.remove_old(store)  # otherwise replacement.recover would put store.old in the missing store's place
    shutil.rmtree(auxiliary(store, "next"), ignore_errors=True)  # it has links to the damaged tables
    if store_dir.is_anchored(store):  # a link or a mount point, which cannot be renamed
        _set_files_aside(store)
        return
    if exists(aside(store)):  # this store is its unfinished replacement, so the earlier one has more data
        _remove(store)
    else:
        store.rename(aside(store))
    sync_dir(store.parent)


def is_replayed(store: Path) -> bool:
    """Whether store.damaged was set aside so that the log could be replayed into a new store.

    It is False for a store that release 0.2.0 has set aside without replacing it.
    """
    return exists(aside(store) / "REPLAYED")


def put_back(store: Path) -> bool:
    """Move store.damaged back to `store`, if that is missing or has applied no entry. Returns whether it did.

    Call `replacement.recover` first. Only an empty store is deleted, so a crash at any point is harmless. Raises
    OSError.
    """
    kept = aside(store)
    if not exists(kept) or not _is_empty(store):
        return False
    if not reported(kept):
        report(kept, StoreDamaged("an earlier release has found damage; its log names the file"))
    if store_dir.is_anchored(store):  # a link or a mount point, which cannot be renamed
        store_dir.replace_files(store, kept)
    else:
        _remove(store)
        kept.rename(store)
        sync_dir(store.parent)
    return True


def _is_empty(store: Path) -> bool:
    """Whether the store has applied no entry. It can still have a table file, in which it has saved its key counts."""
    try:
        return not data_files(store) or not inspect(store)[0].index
    except StoreDamaged:
        return False


def _set_files_aside(store: Path) -> None:
    """Set aside a store whose directory is a link or a mount point, and so cannot be renamed.

    store.damaged is built from hard links and appears by one rename, and then the store is emptied. A crash in between
    leaves the damaged store in place, whose damage is found again.
    """
    if not exists(aside(store)):
        links = auxiliary(store, "old")
        links.mkdir(0o700)
        for path in store_dir.files(store):
            os.link(path, links / path.name)
        sync_dir(links)
        links.rename(aside(store))
        sync_dir(store)
    store_dir.replace_files(store, None)


def remove_aside(store: Path) -> None:
    """Delete store.damaged, and what a crash has left of an earlier deletion. Raises OSError.

    This can take a second for every few GB.
    """
    _remove(aside(store))


def _remove(directory: Path) -> None:
    """Delete a directory. It is renamed first, so that a crash does not leave a part of it under its name."""
    trash = directory.with_name("trash")
    if exists(trash):
        shutil.rmtree(trash)
    if exists(directory):
        directory.rename(trash)
        shutil.rmtree(trash)


def _replace(path: Path, text: str) -> None:
    new = path.with_name(f"{path.name}.{os.getpid()}.new")
    try:
        new.write_text(text)
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)
