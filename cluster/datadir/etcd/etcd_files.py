"""Finds etcd's files, without reading them.

    DATA-DIR/member/snap/db                the keyspace
    DATA-DIR/member/snap/TERM-INDEX.snap   the v2 store
    DATA-DIR/member/wal/SEQ-INDEX.wal      etcd's WAL; with --wal-dir, the files are directly in that directory

kvorum uses none of these names. So an import goes into the same directories, the node's settings stay as they are, and
etcd's files are never changed.
"""

from __future__ import annotations

import fcntl
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from cluster.datadir.files import ETCD_DATABASE
from kvorum._shared.filesystem import is_dir

DATABASE = ETCD_DATABASE
OWN_WAL_FILES = "kvorum's files out of {} (etcd's stay: `member`, *.tmp, and those with a hyphen in their names)"
"""The words that follow "move" in advice to take kvorum's files out of a WAL directory that it shares with etcd. The
placeholder is for that directory."""
_WAL_FILE = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal(\.broken)?")
_PREALLOCATED = {"0.tmp", "1.tmp"}
_CLOSING_SECONDS = 2.0
"""How long etcd may take from deleting the preallocated file to its last write to the WAL."""


class Refused(Exception):
    """The error for data of etcd that forbids a start or an import. The text has the remedy."""


class Files(NamedTuple):
    """The database and WAL files of one etcd member. `wal` is empty if its WAL was not found."""

    database: Path
    wal: tuple[Path, ...]

    def stamp(self) -> str:
        """A fingerprint of the files' sizes, times and inodes. Any write or copy changes it. Raises OSError."""
        stats = (path.stat() for path in (self.database, *self.wal))
        return " ".join(f"{stat.st_size}:{stat.st_mtime_ns}:{stat.st_ino}" for stat in stats)

    def is_in_use(self) -> bool:
        """Whether etcd or etcdutl has the database's lock. Raises OSError."""
        try:
            with self.locked():
                return False
        except Refused:
            return True

    def is_wal_closed(self) -> bool:
        """Whether etcd is known to have closed its WAL, as it does when SIGTERM stops it. Raises OSError.

        etcd then deletes a preallocated file from the WAL's folder, flushes the WAL, and commits its database. That
        file remains after a kill or a crash, but a copy or a cleanup may omit it, so the times must agree too.
        """
        if not self.wal:
            return False
        folder = self.wal[-1].parent
        flushed = self.wal[-1].stat().st_mtime
        return (
            _PREALLOCATED.isdisjoint(os.listdir(folder))
            and folder.stat().st_mtime >= flushed - _CLOSING_SECONDS
            and self.database.stat().st_mtime >= flushed
        )

    @contextmanager
    def locked(self) -> Iterator[int]:
        """Yield a descriptor of the database while holding bbolt's lock, so that etcd cannot start. Raises Refused if
        etcd has the lock, and OSError."""
        with open(self.database, "rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                raise Refused(f"{self.database} is in use by etcd or etcdutl. Stop it first, with SIGTERM") from None
            yield file.fileno()


def find(database: Path, wal_dir: str) -> Files:
    """The files of the etcd member with this database. Its WAL files are looked for in `wal_dir`, and else in etcd's
    default place. Raises OSError."""
    separate = _wal_files(Path(wal_dir)) if wal_dir else ()
    return Files(database, separate or _wal_files(database.parent.parent / "wal"))


def _wal_files(directory: Path) -> tuple[Path, ...]:
    return tuple(directory / name for name in sorted(entries(directory)) if name.endswith(".wal"))


def entries(directory: Path) -> set[str]:
    """The names in `directory` that are etcd's. Raises OSError."""
    names = os.listdir(directory) if is_dir(directory) else []
    found = set(filter(_WAL_FILE.fullmatch, names))
    if found:
        found |= _PREALLOCATED.intersection(names)
    if any(os.path.isdir(directory / "member" / part) for part in ("snap", "wal")):
        found.add("member")
    return found
