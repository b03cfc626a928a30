"""Detects the formats of a data directory from its small files, without opening the WAL or the store.

    wal/SEQUENCE.wal          every segment's header has the format of the WAL, at the same offset in all formats
    store/FORMAT              a hint: the store had this format when it was last opened
    member.json.migrating     member.json, while a migration replaces the WAL and the store (driver.py)

The supervisor checks this at every start, so this module loads neither RocksDB nor protobuf. A missing or incomplete
FORMAT only makes it start the *driver*, which inspects the store and runs any migration. So the file needs no sync.
"""

from __future__ import annotations

from pathlib import Path

from kvorum._shared.filesystem import exists
from storage import formats

MEMBER = "member.json"
MEMBER_MIGRATING = "member.json.migrating"
STORE_HINT = "FORMAT"
WAL_MAGIC = b"kvorumWL"
_FORMAT = slice(8, 12)
_LOG_ID = slice(32, 40)
_SEGMENTS = "[0-9a-f]" * 16 + ".wal"


def segments(wal_dir: Path) -> list[Path]:
    """The segment files, oldest first."""
    return sorted(wal_dir.glob(_SEGMENTS))


def claimed_wal_format(wal_dir: Path) -> int | None:
    """The format version in the newest segment's header, whose checksum is not verified; None if it is unreadable."""
    head = _newest_header(wal_dir, _FORMAT.stop)
    return int.from_bytes(head[_FORMAT], "little") if head else None


def claimed_log_id(wal_dir: Path) -> int | None:
    """The random ID of the member's log, from the newest segment's header, whose checksum is not verified. None if
    there is no readable header of the current format."""
    head = _newest_header(wal_dir, _LOG_ID.stop)
    if len(head) < _LOG_ID.stop or int.from_bytes(head[_FORMAT], "little") != formats.WAL:
        return None
    return int.from_bytes(head[_LOG_ID], "little")


def _newest_header(wal_dir: Path, size: int) -> bytes:
    """The beginning of the newest segment; b"" if that is not readable, or not a segment."""
    paths = segments(wal_dir)
    if not paths:
        return b""
    try:
        with open(paths[-1], "rb") as file:
            head = file.read(size)
    except OSError:  # whoever opens the WAL gets the same error, and reports it
        return b""
    return head if head.startswith(WAL_MAGIC) else b""


def is_interrupted(data_dir: Path) -> bool:
    """Whether a migration has begun to replace the old files, and has not finished."""
    return exists(data_dir / MEMBER_MIGRATING)


def has_store(store: Path) -> bool:
    return exists(store / "CURRENT")


def note_store_format(store: Path) -> None:
    """Record that the store has the current format. Raises OSError."""
    if not _is_noted(store):
        (store / STORE_HINT).write_text(f"{formats.STORE}\n")


def is_current(data_dir: Path, store: Path, wal_dir: Path) -> bool:
    """Whether the directory is known to need no migration. If not, the driver must inspect it."""
    if is_interrupted(data_dir) or claimed_wal_format(wal_dir) not in (None, formats.WAL):
        return False
    return not has_store(store) or _is_noted(store)


def _is_noted(store: Path) -> bool:
    try:
        return (store / STORE_HINT).read_bytes() == b"%d\n" % formats.STORE
    except OSError:
        return False
