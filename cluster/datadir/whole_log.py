"""Applies a stopped member's whole log, committed or not, to a copy of its store.

The copy shares the store's data files, which RocksDB never changes, and has its own MANIFEST. Nothing is written to the
original, so a crash leaves only a copy to delete.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable
from pathlib import Path

from kvorum._shared.filesystem import exists
from storage.engine import copies
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.log.entry import Entry, EntryKind
from storage.snapshot import damage
from storage.snapshot.checkpoint import inspect

TXN_ENTRIES = 256


def copy_store(store: Path, copy: Path, link: Callable[[Path, Path], None]) -> None:
    """Copy the store into the new directory `copy`, using `link` for the data files. The copy stays empty if the store
    has no data. Raises StoreDamaged, or OSError."""
    copy.mkdir(0o700)
    if not exists(store / "CURRENT"):
        if copies.data_files(store):
            raise StoreDamaged(f"{store / 'CURRENT'} is missing")
        return
    copies.assemble(store.resolve(), copy, link)
    # The copy also gets the records of the last flushed entry and of known damage (storage/snapshot/damage.py).
    for name in ("NOTE", "DAMAGED"):
        if exists(store / name):
            shutil.copyfile(store / name, copy / name)
    damage.verify(copy)
    listed = set(inspect(copy)[1])
    for path in copies.data_files(copy):
        if path.name not in listed:  # left by a kill: RocksDB might reuse its name, and write through the link
            path.unlink()


def apply(keyspace: Keyspace, entries: Iterable[Entry]) -> None:
    """Apply entries that follow the keyspace's last one, with the same effects as in a running member."""
    txn = keyspace.begin(prev=False)
    for entry in entries:
        if entry.kind == EntryKind.CONFIG:
            txn.configure(entry.index, entry.term, entry.data)
        else:
            txn.apply(entry.index, entry.term, entry.data, needs_results=False)
        if txn.full or entry.index % TXN_ENTRIES == 0:
            keyspace.commit(txn)
            txn = keyspace.begin(prev=False)
    keyspace.commit(txn)
