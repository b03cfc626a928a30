"""Brings a data directory to the current formats. This module owns the crash safety; steps.py lists what is done.

    prepare   store/ ──▶ store/migrated/   hard links to the tables, and then the steps rewrite rows in that copy
              wal/   ──▶ wal/migrated/     an old reader feeds a WAL of the current format
    commit    member.json ──▶ member.json.migrating
    install   in each of the two: delete the old files, migrated/ ──▶ installing/, and move its files up
    finish    member.json.migrating ──▶ member.json

Before the commit, no old file is changed, and the old release ignores the copies. So after a crash, a full disk or a
stop, the old release starts as before. Every attempt deletes the copies of the last one, since the old release may have
run in between.

The WAL may be on another file system, so no single rename replaces both. Renaming member.json is the commit point
instead: no release starts without that file, so none sees a mix of formats. Both copies are durable by then. The rest
only renames and deletes, so it needs no free space. The names of the directories record the progress, each step is
durable before the next, and the next start continues it. store/ and wal/ themselves stay, since either may be a link or
a mount point.

The caller holds the lock of the data directory. The locks of the WAL and the store keep out other processes.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import struct
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from google.protobuf.message import DecodeError

from kvorum._shared.filesystem import exists, is_file, sync_dir
from native import segments
from storage import formats, row_keys, store_state
from storage.engine.copies import DATA_SUFFIXES
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.failpoint import hit
from storage.log.entry import Entry
from storage.log.wal import WriteAheadLog
from storage.migrations import detection, steps
from storage.migrations.old_log import OldLog
from storage.sizes.disk import SEGMENT_BYTES
from storage.snapshot.store_dir import sync

APPEND_BYTES = 4 << 20
"""The approximate size limit of one append to the new WAL."""
APPEND_ENTRIES = 10_000
"""The most entries in one append to the new WAL."""

_COPY = "migrated"
"""The subdirectory of the store or the WAL directory in which its migrated files are built, beside the old files."""
_INSTALLING = "installing"
"""The name that the subdirectory with the migrated files gets once the old files are deleted."""

_OPEN_RETRIES = 5
"""How often the opening of a store is retried. A running member can delete a file of its store while another process
opens it."""

Progress = Callable[[str, float], None]
"""A callback that receives the name of the part being migrated and the completed fraction.
It can raise to stop the migration."""


class CannotMigrate(Exception):
    """The directory has a format that no step reads, or its parts do not belong together. Nothing was changed."""


class Member(NamedTuple):
    """Where the data of a member is. `ids` is (cluster id, member id)."""

    data_dir: Path
    store: Path
    wal_dir: Path
    ids: tuple[int, int]

    @property
    def new_store(self) -> Path:
        return self.store / _COPY

    @property
    def new_wal(self) -> Path:
        return self.wal_dir / _COPY


class Outdated(NamedTuple):
    """The old formats from which the WAL and the store must be migrated. None: the part is current or empty."""

    wal: int | None
    store: int | None


class Inspection(NamedTuple):
    """What `inspect` found in a data directory. `store_format` is None if the store is empty, or does not open because
    of `store_error`."""

    outdated: Outdated
    store_format: int | None
    store_error: OSError | None = None


def migrate(
    member: Member, begun: Callable[[Outdated], None], progress: Progress, segment_bytes: int = SEGMENT_BYTES
) -> bool:
    """Migrate the outdated parts of a member's data, or finish an interrupted migration.

    Returns False if there was nothing to do. `begun` is called with the outdated formats before a new migration begins.

    Raises CannotMigrate, OldLogDamaged, StoreDamaged, BlockingIOError if the data is in use, OSError, and whatever
    `progress` raises. The old release can still use the directory then, unless `detection.is_interrupted` is true.
    """
    with _locked(member):
        if not detection.is_interrupted(member.data_dir):
            _discard_copies(member)
            outdated = inspect(member).outdated
            if outdated == Outdated(None, None):
                return False
            begun(outdated)
            try:
                _prepare(member, outdated, progress, segment_bytes)
            except BaseException:
                with suppress(OSError):  # the first error is the cause, and the next attempt deletes the rest
                    _discard_copies(member)
                raise
            # The commit point. From here on, a start after a crash continues with the steps below.
            _rename(member.data_dir / detection.MEMBER, member.data_dir / detection.MEMBER_MIGRATING)
        _install(member.wal_dir, _wal_files)
        if not detection.segments(member.wal_dir):
            raise _no_wal(member)
        _install(member.store, _store_files)
        _rename(member.data_dir / detection.MEMBER_MIGRATING, member.data_dir / detection.MEMBER)
    return True


@contextmanager
def _locked(member: Member) -> Iterator[None]:
    """Hold the locks that the WAL and RocksDB take in every release, so that no node can open either meanwhile."""
    with ExitStack() as stack:
        for path, mode, lock in (
            (member.wal_dir, os.O_RDONLY, fcntl.flock),
            (member.store / "LOCK", os.O_RDWR, fcntl.lockf),
        ):
            if exists(path):
                fd = os.open(path, mode | os.O_CLOEXEC)
                stack.callback(os.close, fd)
                try:
                    lock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    raise BlockingIOError(errno.EAGAIN, f"{path} is in use by another process") from None
        yield


# ---- before the commit


def inspect(member: Member, *, read_only: bool = False) -> Inspection:
    """Find out which parts of a member's data are outdated. With `read_only`, no file of the member is modified, so the
    member may be running. Raises CannotMigrate or OSError."""
    wal = segments.other_format(member.wal_dir)
    if wal is not None and wal not in steps.WAL_READERS:
        raise _unreadable(f"the WAL in {member.wal_dir}", wal, formats.WAL)
    try:
        store = _peek_store_format(member.store) if read_only else _store_format(member.store)
    except OSError as error:
        if wal is not None:
            raise
        return Inspection(Outdated(None, None), None, error)  # apply gets the same error, and replaces a damaged store
    if store is None or store in formats.STORES:
        return Inspection(Outdated(wal, None), store)
    if store not in [step.source for step in steps.STORE_STEPS]:
        raise _unreadable(f"the store in {member.store}", store, max(formats.STORES))
    if not detection.segments(member.wal_dir):
        raise _no_wal(member)
    return Inspection(Outdated(wal, store), store)


def _store_format(store: Path) -> int | None:
    """The format version that the store records. None if nothing has been flushed: an empty store fits all formats."""
    if not detection.has_store(store):
        return None
    with closing(RocksEngine.view(store, tries=1)) as view:
        state = view.get(row_keys.STATE)
    return state[0] if state else None


def _peek_store_format(store: Path) -> int | None:
    """Read the store's format without writing to its directory. Its member may be running, so errors are retried."""
    if not detection.has_store(store):
        return None
    for _ in range(_OPEN_RETRIES):
        with suppress(OSError):  # the last attempt reports a lasting error
            return _format_through_links(store)
    return _format_through_links(store)


def _format_through_links(store: Path) -> int | None:
    """Read the store's format through a temporary directory of links to its files, because rocksdict writes a file into
    every directory that it opens, even for reading."""
    with tempfile.TemporaryDirectory(prefix="kvorum-store-") as links:
        for path in store.iterdir():
            if path.suffix in DATA_SUFFIXES or path.name.startswith(("CURRENT", "MANIFEST-")):
                Path(links, path.name).symlink_to(path.absolute())
        return _store_format(Path(links))


def _unreadable(what: str, found: int, current: int) -> CannotMigrate:
    if found > current:
        return CannotMigrate(formats.mismatch(what, found, current))
    return CannotMigrate(
        f"{what} has format {found}, which no release of kvorum has written. Save a snapshot with the version that "
        "wrote it, and restore the snapshot with this one"
    )


def _no_wal(member: Member) -> CannotMigrate:
    return CannotMigrate(f"{member.wal_dir} contains no WAL: start this member with the --wal-dir that it had last")


def _discard_copies(member: Member) -> None:
    for copy in (member.new_store, member.new_wal):
        if exists(copy):
            shutil.rmtree(copy)
            sync_dir(copy.parent)  # otherwise a crash could restore the copy, and a later commit would install it


def _prepare(member: Member, outdated: Outdated, progress: Progress, segment_bytes: int) -> None:
    if outdated.wal is not None:
        old = steps.WAL_READERS[outdated.wal](member.wal_dir, member.ids)
        _write_wal(member, old, lambda done: progress("WAL", done), segment_bytes)
    if outdated.store is not None:
        _copy_store(member.store, member.new_store)
        _run_steps(member.new_store, outdated.store, lambda done: progress("store", done))
    hit("migration.prepared")


def _write_wal(member: Member, old: OldLog, progress: Callable[[float], None], segment_bytes: int) -> None:
    wal, _ = WriteAheadLog.open(
        member.new_wal, cluster_id=member.ids[0], member_id=member.ids[1], segment_bytes=segment_bytes, prev=old.prev
    )
    with closing(wal):  # closing syncs
        wal.append(old.hard_state, [])
        for entries in _batches(old.entries, min(APPEND_BYTES, segment_bytes // 4)):
            wal.append(None, entries)
            wal.wait_idle()
            hit("migration.wal")
            progress((wal.last_index - old.prev[0]) / (old.last_index - old.prev[0]))
        assert wal.last_index == old.last_index, (wal.last_index, old.last_index)
    sync_dir(member.wal_dir)


def _batches(entries: Iterator[Entry], bytes_max: int) -> Iterator[list[Entry]]:
    batch: list[Entry] = []
    size = 0
    for entry in entries:
        batch.append(entry)
        size += len(entry.data)
        if size >= bytes_max or len(batch) == APPEND_ENTRIES:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch


def _copy_store(store: Path, copy: Path) -> None:
    """Copy the store into the new directory `copy`. Tables and blob files are hard-linked where possible, because
    RocksDB never changes them."""
    copy.mkdir(0o700)
    for path in _store_files(store):
        if path.suffix in DATA_SUFFIXES:
            try:
                os.link(path, copy / path.name)
            except OSError as error:
                if error.errno not in (errno.EPERM, errno.EOPNOTSUPP, errno.EXDEV):  # no hard links here
                    raise
                shutil.copyfile(path, copy / path.name)
        else:
            shutil.copyfile(path, copy / path.name)
    hit("migration.copied")


def _store_files(directory: Path) -> list[Path]:
    """The store's files except LOCK, because closing or deleting that file would release this process's lock."""
    return [path for path in directory.iterdir() if is_file(path) and path.name != "LOCK"]


def _run_steps(store: Path, source: int, progress: Callable[[float], None]) -> None:
    with closing(RocksEngine(store)) as engine:
        engine.on_write = lambda rows, seconds: hit("migration.store")
        for step in steps.STORE_STEPS:
            if step.source >= source:
                try:
                    step.run(engine, progress)
                except (DecodeError, struct.error) as error:
                    raise StoreDamaged(f"a row is not of format {step.source}: {error}") from error
        # Raises unless the steps have led to the current format.
        store_state.unpack_state(engine.get(row_keys.STATE) or b"")
        engine.flush()
    detection.note_store_format(store)
    for path in (*store.iterdir(), store, store.parent):
        sync(path)


# ---- after the commit


def _install(directory: Path, files: Callable[[Path], list[Path]]) -> None:
    """Replace the old files in `directory` by those in its subdirectory of migrated files, if it has one.

    `files` lists the files in a directory that belong to the WAL or the store. After a crash, a second call continues
    the work.
    """
    copy = directory / _COPY
    installing = directory / _INSTALLING
    if exists(copy):
        for path in files(directory):
            path.unlink()
            hit("migration.install")
        sync_dir(directory)
        _rename(copy, installing)
    if exists(installing):
        for path in files(installing):
            _rename(path, directory / path.name)
        shutil.rmtree(installing)
    if exists(directory):
        sync_dir(directory)


def _wal_files(directory: Path) -> list[Path]:
    names = segments.listing(directory)
    files = [*map(segments.segment_name, names.segments), *map(segments.spare_name, names.spares)]
    return [directory / name for name in files]


def _rename(source: Path, target: Path) -> None:
    """Rename durably."""
    source.rename(target)
    hit("migration.install")
    for directory in {source.parent, target.parent}:
        sync_dir(directory)
