"""A member is provisional from its first start until its peers have admitted it and its cluster has begun. It can be
discarded, because it holds nothing, or only a copy of --initial-backup.

    DATA-DIR/provisional      an empty file, created before member.json and removed when that state ends
    DATA-DIR/successor.json   the next member.json, or `null` for an empty directory

    successor.json is durable ──▶ the WAL, the store and the records are deleted ──▶ it becomes member.json

A start that finds successor.json repeats the other steps, so a crash between them is harmless. Nothing is deleted
unless three witnesses agree that the member has never participated in Raft: the file `provisional`, the absence of
log.json (which the admission writes), and the WAL itself, which may be on another file system that was mounted late.
Releases up to 0.4.0 do not create `provisional`, so their refused.json, the record that the peers have refused the
member, counts in its place.
"""

from __future__ import annotations

import os
from pathlib import Path

from cluster.datadir import member_file
from cluster.datadir.files import ATTEMPTS, CONTACTS, EPOCH, FILES, MEMBER, PROVISIONAL, SUCCESSOR
from cluster.datadir.observation import observe
from kvorum._shared.filesystem import exists, is_dir, sync_dir
from storage.failpoint import hit
from storage.snapshot import store_dir

NO_SUCCESSOR = "null\n"


def is_provisional(data_dir: str, wal_dir: str) -> bool:
    """Whether the member in these directories has never participated, and so can be discarded.
    Raises UnusableDataDir."""
    seen = observe(data_dir, wal_dir)
    if seen.failure is not None:
        raise seen.failure
    return seen.is_provisional


def mark(data_dir: str) -> None:
    """Create the file `provisional`. The next sync of the directory makes it durable. Raises OSError."""
    Path(data_dir, PROVISIONAL).touch(0o600)


def unmark(data_dir: str) -> None:
    """Remove the file `provisional` durably, if it exists. Raises OSError."""
    _remove(data_dir, PROVISIONAL)


def admit(data_dir: str) -> None:
    """Remove the file `provisional`, and the records that matter only before the admission. Raises OSError."""
    _remove(data_dir, PROVISIONAL, ATTEMPTS, CONTACTS)


def _remove(data_dir: str, *names: str) -> None:
    for name in names:
        path = Path(data_dir, name)
        if exists(path):
            path.unlink()
            sync_dir(data_dir)


def has_successor(data_dir: str) -> bool:
    return os.path.exists(os.path.join(data_dir, SUCCESSOR))


def discard(data_dir: str, wal_dir: str, store: str) -> None:
    """If successor.json exists, delete the member's WAL, store and records, and make that file the new member.json, or
    leave no member if it holds `null`. If the member has participated after all, only successor.json is deleted.

    The directory must be locked, and no process of the member may run. Raises OSError or UnusableDataDir.
    """
    data = Path(data_dir)
    if not has_successor(data_dir):
        return
    if not is_provisional(data_dir, wal_dir):
        (data / SUCCESSOR).unlink()
        return
    is_emptied = (data / SUCCESSOR).read_text() == NO_SUCCESSOR
    if not is_emptied:
        member_file.read(data_dir, SUCCESSOR)  # raises if it is damaged
    # refused.json may have stood in for the mark, and is deleted below. After a crash, the member must still count as
    # provisional.
    mark(data_dir)
    sync_dir(data_dir)
    _delete_wal(Path(wal_dir))
    hit("provisional.after_wal")
    if os.path.isdir(store):
        for path in store_dir.files(Path(store)):
            path.unlink()
            hit("provisional.in_store")
        sync_dir(store)
    for file in FILES:
        if file.is_record:
            (data / file.name).unlink(missing_ok=True)
    sync_dir(data_dir)
    hit("provisional.before_rename")
    if is_emptied:
        for path in (data / MEMBER, data / EPOCH, *data.glob("LOCK.*"), *data.glob("*.new")):
            path.unlink(missing_ok=True)
        sync_dir(data_dir)
        (data / SUCCESSOR).unlink()
    else:
        (data / SUCCESSOR).rename(data / MEMBER)
    sync_dir(data_dir)


def _delete_wal(wal: Path) -> None:
    """Delete the files of an unused WAL, which has one segment. Other files in its directory stay."""
    from native import segments

    if is_dir(wal):
        names = segments.listing(wal)
        numbered = (*map(segments.spare_name, names.spares), *map(segments.segment_name, names.segments))
        for name in ("high-water", "spare.tmp", *numbered):
            (wal / name).unlink(missing_ok=True)
        sync_dir(wal)
