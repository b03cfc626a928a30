"""The receipt: which data of etcd a member has imported, or has replaced by an explicit restore.

    {"written": SECONDS, "known": [[content, stamp, restored_at], ...]}

`content` identifies the data, so it survives a copy, and a run of etcd without writes. `stamp` has the files' sizes,
times and inodes, and only saves reading them again while they are untouched.

Content cannot show that etcdutl has restored the same snapshot again, by which an operator asks for that state. So
`restored_at` has the modification time of a database that etcdutl wrote. The receipt's own modification time is set to
`written`. If those two differ, the directory was copied without its times, which then show nothing.

Releases up to 0.4.0 wrote only that time into the file, and only after etcdutl. They accept any other content.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from cluster.datadir.etcd.etcd_files import Files
from cluster.datadir.files import RECEIPT
from kvorum._shared.filesystem import exists, sync_dir

NAME = RECEIPT
EMPTY = "empty"
"""The `Data.content` of an etcd in which no client has stored anything."""
DAMAGED = "damaged"
"""The `Data.content` of damaged files."""
UNREADABLE = "unreadable"
"""The `Data.content` of files that this user may not read."""
_SECOND_NS = 10**9


class Data(NamedTuple):
    """The identity of one state of etcd's files, as the receipt records it. `restored_at` is in nanoseconds, and 0
    unless the files are as etcdutl left them."""

    content: str
    stamp: str = ""
    restored_at: int = 0


class Receipt(NamedTuple):
    known: list[Data]
    has_times: bool

    def covers(self, data: Data) -> bool:
        return any(
            recorded.content == data.content and not self._is_restored_again(recorded, data) for recorded in self.known
        )

    def _is_restored_again(self, known: Data, data: Data) -> bool:
        if not data.restored_at:
            return False
        return not known.restored_at or (self.has_times and not _is_same_time(known.restored_at, data.restored_at))


def _is_same_time(original: int, found: int) -> bool:
    return 0 <= original - found < _SECOND_NS  # tar keeps only whole seconds


_identified: dict[tuple[Path, str], Data] = {}
"""A cache for `identify`, by database path and stamp. A start asks repeatedly, and a large database is slow to read."""


def identify(files: Files, receipt: Receipt | None) -> Data:
    """The identity of the data in etcd's files, which etcd must not have open. The files are read only if `receipt` and
    the cache do not have their stamp. Raises OSError."""
    stamp = files.stamp()
    if known := next((recorded for recorded in receipt.known if recorded.stamp == stamp), None) if receipt else None:
        return known
    if (files.database, stamp) not in _identified:
        _identified[files.database, stamp] = _read(files, stamp)
    return _identified[files.database, stamp]


def _read(files: Files, stamp: str) -> Data:
    """Read etcd's files, and identify their data by a checksum of the database. If the WAL has changes that the
    database lacks, or there are v2 keys, the WAL's last index is part of the identity."""
    from cluster.datadir.etcd import etcd_state  # loads protobuf
    from kvorum._shared.backup import snapshot_file
    from kvorum._shared.bbolt import Damaged

    with open(files.database, "rb") as file:
        try:
            database = snapshot_file.database(file.fileno())
            state = etcd_state.read(files, database)
            if etcd_state.is_empty(state, database):
                return Data(EMPTY, stamp)
            content = f"{etcd_state.content_id(database):x}"
        except Damaged:
            return Data(DAMAGED, stamp)
        restored_at = max(os.fstat(file.fileno()).st_mtime_ns, 1) if state.is_restore else 0
    if state.missing or state.has_v2_keys:
        content += f" and the WAL up to {state.last_index}"
    return Data(content, stamp, restored_at)


def load(data_dir: str) -> Receipt | None:
    """The receipt in this directory; None if this version has not written one, or if it is damaged. Raises OSError."""
    path = Path(data_dir, NAME)
    try:
        content = json.loads(path.read_bytes())
        return Receipt([Data(*item) for item in content["known"]], int(path.stat().st_mtime) == content["written"])
    except FileNotFoundError, ValueError, KeyError, TypeError:
        return None


def save(data_dir: str, known: Iterable[Data]) -> None:
    """Replace the receipt durably. A crash leaves the old or the new one. Raises OSError."""
    written = int(time.time()) - 60  # a time that no copy gets by itself
    new = Path(data_dir, f".{NAME}")
    with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="ascii") as file:
        print(json.dumps({"written": written, "known": list(known)}), file=file, flush=True)
        os.utime(file.fileno(), (written, written))
        os.fsync(file.fileno())
    new.rename(Path(data_dir, NAME))
    sync_dir(data_dir)


def is_newer_than_release(data_dir: str, files: Files, data: Data) -> bool:
    """Whether etcd has written since the member's last start, or etcdutl has restored a snapshot since the member's
    import. Raises OSError.

    This check goes by times. It is for a member that an earlier release has restored, which has no receipt to compare
    the content with.
    """
    receipt, member, epoch = (Path(data_dir, name) for name in (NAME, "member.json", "epoch"))
    if not data.restored_at:
        from cluster.datadir.etcd import etcd_state  # loads protobuf

        return exists(epoch) and etcd_state.has_written_since(files, epoch.stat().st_mtime_ns)
    # etcdutl has written the database. Without the earlier release's record, compare its time with member.json's.
    if not exists(receipt):
        return exists(member) and data.restored_at > member.stat().st_mtime_ns  # a migration renames it
    # That record has the imported database's time, as its text and as its own modification time. If the two differ, the
    # directory was copied without its times, which then prove nothing.
    receipt_time = receipt.stat().st_mtime_ns
    written = receipt.read_bytes().strip()
    return written.isdigit() and _is_same_time(int(written), receipt_time) and data.restored_at != receipt_time
