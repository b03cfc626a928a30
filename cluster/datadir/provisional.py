"""A member is provisional from its first start until its peers admit it. It can be discarded, because it holds
nothing, or only a copy of --initial-backup.

    DATA-DIR/provisional      an empty file, created before member.json and removed at the admission
    DATA-DIR/successor.json   the next member.json, or `null` for an empty directory

    successor.json is durable ──▶ the WAL, the store and the records are deleted ──▶ it becomes member.json

A start that finds successor.json repeats the other steps, so a crash between them is harmless. Nothing is deleted
unless three witnesses agree that the member has never participated: the file `provisional`, the absence of log.json,
and the WAL itself, which may be on another file system that was mounted late. Releases up to 0.4.0 do not create
`provisional`, so their refused.json counts in its place.
"""

from __future__ import annotations

import os
from pathlib import Path

from kvorum._files import sync_dir
from storage.failpoint import hit
from storage.log.entry import RESTORED
from storage.migrations.detection import MEMBER
from storage.snapshot import store_dir

MARKER = "provisional"
SUCCESSOR = "successor.json"
NO_SUCCESSOR = "null\n"
ADMITTED = "log.json"
REFUSED = "refused.json"
"""For these two, see cluster/datadir/own_log.py."""
_RECORDS = ("peers.json", "quorum.json", "reserve", "pids.json", "kvorum-native.key", REFUSED)


def is_marked(data_dir: str) -> bool:
    """Whether the files say that the member is provisional. The caller must also check that the WAL is unused."""
    data = Path(data_dir)
    return ((data / MARKER).exists() or (data / REFUSED).exists()) and not (data / ADMITTED).exists()


def is_provisional(data_dir: str, wal_dir: str) -> bool:
    """Raises OSError."""
    return is_marked(data_dir) and _is_unused(Path(wal_dir))


def is_restored(wal_dir: str) -> bool:
    """Whether the log of a provisional member begins after a backup. Raises OSError."""
    return RESTORED in (end[:2] for end in _ends(Path(wal_dir)))


def mark(data_dir: str) -> None:
    """The next sync of the directory makes the mark durable. Raises OSError."""
    Path(data_dir, MARKER).touch(0o600)


def unmark(data_dir: str) -> None:
    """Raises OSError."""
    marker = Path(data_dir, MARKER)
    if marker.exists():
        marker.unlink()
        sync_dir(data_dir)


def has_successor(data_dir: str) -> bool:
    return os.path.exists(os.path.join(data_dir, SUCCESSOR))


def discard(data_dir: str, wal_dir: str, store: str) -> None:
    """Replace the member by its successor, if it has one. The directory must be locked, and no process of the member
    may run. Raises OSError."""
    data = Path(data_dir)
    if not has_successor(data_dir):
        return
    if not is_provisional(data_dir, wal_dir):
        (data / SUCCESSOR).unlink()
        return
    mark(data_dir)
    sync_dir(data_dir)
    _delete_wal(Path(wal_dir))
    hit("provisional.after_wal")
    if os.path.isdir(store):
        for path in store_dir.files(Path(store)):
            path.unlink()
            hit("provisional.in_store")
        sync_dir(store)
    for name in _RECORDS:
        (data / name).unlink(missing_ok=True)
    sync_dir(data_dir)
    hit("provisional.before_rename")
    if (data / SUCCESSOR).read_text() == NO_SUCCESSOR:
        for path in (data / MEMBER, data / "epoch", *data.glob("LOCK.*"), *data.glob("*.new")):
            path.unlink(missing_ok=True)
        sync_dir(data_dir)
        (data / SUCCESSOR).unlink()
    else:
        (data / SUCCESSOR).rename(data / MEMBER)
    sync_dir(data_dir)


def _is_unused(wal: Path) -> bool:
    """Whether the member has neither voted nor received an entry. Either would have raised its term."""
    return all(end in ((0, 0, 0, 0), (*RESTORED, RESTORED[1], 0)) for end in _ends(wal))


def _ends(wal: Path) -> list[tuple[int, ...]]:
    """For each segment: the last entry's index and term, the current term and the vote; () if it is damaged."""
    from native.segments import Segment, walk  # an ordinary start does not need the C library

    segments = walk(wal) if wal.is_dir() else ()
    return [(*one.last, *one.hard[:2]) if isinstance(one, Segment) else () for one in segments]


def _delete_wal(wal: Path) -> None:
    """An unused WAL has one segment. Other files in its directory stay."""
    from native import segments

    if wal.is_dir():
        names = segments.listing(wal)
        numbered = (*map(segments.spare_name, names.spares), *map(segments.segment_name, names.segments))
        for name in ("high-water", "spare.tmp", *numbered):
            (wal / name).unlink(missing_ok=True)
        sync_dir(wal)
