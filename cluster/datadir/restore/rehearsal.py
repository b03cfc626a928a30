"""Rehearses the import of etcd's data for `kvorum node --check`, also while etcd runs.

It applies the rule of a start (cluster/datadir/etcd/etcd_data.py), converts all data as the import does but keeps none
of the result, and forecasts the disk space. It only reads etcd's files, and never waits for etcd's lock.

A running etcd appends to its WAL, and creates and deletes files. A finding that such a change could explain counts only
if it persists. What a running etcd's database lacks does not count, because etcd saves it when it stops.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, cast

from cluster.config.node import NodeConfig
from cluster.datadir import data_dir, ownership
from cluster.datadir.etcd import etcd_data, etcd_files, etcd_state
from cluster.datadir.etcd.etcd_live import LiveDatabase
from cluster.datadir.restore import from_snapshot
from cluster.datadir.restore.space import Shortage, Space
from kvorum._shared.bbolt import Damaged, Database
from kvorum._shared.cli import progress
from storage import row_keys
from storage.engine.base import Batch, Engine
from storage.snapshot import restore

_ATTEMPTS = 5
_PAUSE_SECONDS = 0.2


class Findings(NamedTuple):
    """The result of a rehearsal. `summary` describes the data, and is "" if that is unusable or does not fit."""

    errors: list[Exception]
    warnings: list[str]
    summary: str
    is_running: bool

    def verdict(self, *, is_blocked: bool) -> str:
        """The sentence that says what has passed, given whether the whole check has found an error."""
        if is_blocked:
            return f"etcd's data ({self.summary}) is readable, and fits on the disk"
        when = " once etcd has stopped with SIGTERM" if self.is_running else ""
        return f"etcd's data ({self.summary}) can be imported{when}"


def rehearse(config: NodeConfig) -> Findings:
    """Find what would block the import of the database in the data directory. Raises OSError."""
    path = Path(config.data_dir, etcd_files.DATABASE)
    is_running = etcd_files.Files(path, ()).is_in_use()
    errors: list[Exception] = []
    warnings = []
    summary = ""
    try:
        if is_running:
            _check_running(config, path)
        else:
            data_dir.inspect(config)
    except (etcd_files.Refused, data_dir.UnusableDataDir) as refusal:
        errors.append(refusal)
    except Damaged as damage:
        errors.append(Damaged(f"cannot import etcd's data: it is damaged: {damage}"))
    with open(path, "rb") as file:
        try:
            database = LiveDatabase(file.fileno())
            found = _convert(database)
            space = Space(config)
            space.expect(database)
        except (Damaged, Shortage) as obstacle:
            errors.append(type(obstacle)(f"cannot import etcd's data: {obstacle}"))
        else:
            if space.is_tight():
                warnings.append("the import of etcd's data may lack disk space, depending on how well it compresses")
            summary = from_snapshot.summary(found)
    return Findings(errors, warnings, summary, is_running)


def _check_running(config: NodeConfig, path: Path) -> None:
    """Raise Refused if a start would refuse the files of this running etcd after it has stopped. Also raises Damaged
    and OSError."""
    owner = etcd_data.adoptable(config, _running_state(config, path))
    if mismatch := ownership.mismatch_reason(owner, config):
        raise etcd_files.Refused(f"{config.data_dir} {mismatch}")


def _running_state(config: NodeConfig, path: Path) -> etcd_state.State:
    """The state of a running etcd. Raises Damaged and OSError.

    A reading can meet a file that is half written or has just been deleted, or a database that is ahead of the WAL. It
    is then repeated.
    """

    def read() -> etcd_state.State:
        with open(path, "rb") as file:
            database = LiveDatabase(file.fileno())
            return etcd_state.read(etcd_files.find(path, config.wal_dir), database, is_running=True)

    for _ in range(_ATTEMPTS - 1):
        with suppress(Damaged, FileNotFoundError):
            if (state := read()).has_wal:
                return state
        time.sleep(_PAUSE_SECONDS)
    return read()


def _convert(database: Database) -> restore.Found:
    """Convert all data as an import does, without storing it. Raises Damaged."""
    with progress.task("Rehearsing the import") as show:
        return restore.restore(database, cast(Engine, _Sink()), progress=lambda count: show(0, 0, f"{count} changes"))


class _Sink:
    """The part of an engine that a restore uses. It keeps only users and roles, which the restore reads back."""

    def __init__(self) -> None:
        self._rows: dict[bytes, bytes] = {}
        self._prefixes = tuple(start for start, _ in row_keys.AUTH.values())

    def write(self, batch: Batch) -> None:
        batch.replay(self._put, lambda key: None, lambda start, end: None)

    def _put(self, key: bytes, value: bytes) -> None:
        if key.startswith(self._prefixes):
            self._rows[key] = value

    def get(self, key: bytes) -> bytes | None:
        return self._rows.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return iter(sorted(row for row in self._rows.items() if start <= row[0] < end))

    def rows(self, start: bytes, end: bytes, *, brief: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return self.scan(start, end)

    def share_values(self, format: int) -> None:
        """The format does not matter, because no value is kept."""


def sockets_of_etcd(config: NodeConfig) -> set[str] | None:
    """The inode numbers of the sockets of the etcd that runs on the data directory; empty if none does. None if one
    runs, but this process cannot see its files, as from another container."""
    path = Path(config.data_dir, etcd_files.DATABASE)
    try:
        if not etcd_files.Files(path, ()).is_in_use():
            return set()
    except OSError:  # the rehearsal reports that
        return set()
    with suppress(OSError):
        # A row of /proc/locks is: number, FLOCK, ADVISORY, WRITE, PID, MAJOR:MINOR:INODE, start, end.
        for row in map(str.split, Path("/proc/locks").read_text().splitlines()):
            if row[1] == "FLOCK" and row[5].endswith(f":{path.stat().st_ino}"):
                return set(_sockets(row[4]))
    return None


def _sockets(pid: str) -> Iterator[str]:
    for descriptor in Path("/proc", pid, "fd").iterdir():
        with suppress(FileNotFoundError):  # it has been closed since
            target = os.readlink(descriptor)
            if target.startswith("socket:["):
                yield target.removeprefix("socket:[").removesuffix("]")
