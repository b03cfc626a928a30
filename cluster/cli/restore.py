"""`kvorum snapshot restore`: a new member's data directory, made from a snapshot of kvorum or etcd.

    FILE ──sha256──▶ storage.restore ──▶ DATA-DIR.part/new/store
                     a new log       ──▶ DATA-DIR.part/new/wal  (or WAL-DIR.part/new)    all synced, then renamed
                     member.json     ──▶ DATA-DIR.part/new

All members are restored from the same file. They form a new cluster: their ids follow from the settings, as for members
that begin empty. Their logs begin behind the entry that stands for the snapshot (storage.entry.RESTORED) and contain no
entry. So each member introduces itself before it takes part, like every member with an empty log
(cluster/raft/bootstrap.py). A member that is restored again after the cluster has started is refused.

Why all members have the same data: member.json contains `snapshot_id`, a checksum of the database and of the flags that
change the result. It is part of the id in every frame between members, so a member ignores the frames of one that was
restored from another file, or that began empty.

Why a crash is harmless: a node never opens a directory .part, and the next restore empties it. The new directory is
synced before it is renamed to DATA-DIR, in one step and as the last one. With --wal-dir there are two renames, and a
crash between them leaves WAL-DIR without DATA-DIR. A node refuses to start from that, and the next restore names the
directory to remove.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from cluster.cli import progress
from cluster.cli.restore_members import stale_members
from cluster.config import data_dir, node
from cluster.config.node import NodeConfig
from cluster.runtime.exits import Exit
from cluster.runtime.process import exit_for
from storage import restore
from storage.bolt_reader import Damaged, Database
from storage.entry import RESTORED
from storage.failpoint import hit
from storage.journal import Journal, sync_names_above
from storage.rocks import RocksEngine

CHECKSUM_BYTES = 32
_READ_BYTES = 1 << 20
_PEER_URL = "http://localhost:2380"


class Options(NamedTuple):
    """The flags that are not settings of a node."""

    skip_hash_check: bool = False
    bump_revision: int = 0
    mark_compacted: bool = False
    inherits_members: bool = False
    """--initial-cluster is not given, so the members come from the node's settings (restore_members.py)."""


class Refused(Exception):
    """The snapshot can't be restored as asked. `code` is the exit code."""

    def __init__(self, reason: str, code: Exit = Exit.USAGE) -> None:
        super().__init__(reason)
        self.code = code


def main(settings: Mapping[str, str], snapshot: str, options: Options) -> int:
    """Returns the exit code. Raises ConfigError for invalid settings."""
    advertised = {} if settings.get("listen-peer-urls") else {"initial-advertise-peer-urls": _PEER_URL}
    config = node.resolve(advertised | dict(settings))
    try:
        _check(config, settings, options)
        with open(snapshot, "rb") as file:
            found = _restore(config, Path(snapshot), file.fileno(), options)
    except Refused as refused:
        return _failed(str(refused), refused.code)
    except Damaged as damage:
        return _failed(f"cannot restore {snapshot}: {damage}", Exit.DAMAGED)
    except FileNotFoundError as missing:
        return _failed(f"cannot open {missing.filename}: {missing.strerror}", Exit.USAGE)
    except OSError as error:
        return _failed(f"cannot restore {snapshot} to {config.data_dir}: {error}", exit_for(error))
    told = f"revision {found.revision}, {found.changes} changes, {found.leases} leases"
    print(f"{config.data_dir}: member {config.member_id:x} of cluster {config.cluster_id:x}, {told}")
    return 0


def _failed(text: str, code: Exit) -> int:
    print(f"kvorum: {text}", file=sys.stderr)
    return code


def _check(config: NodeConfig, settings: Mapping[str, str], options: Options) -> None:
    """etcd's conditions, in etcd's words."""
    if options.mark_compacted != (options.bump_revision > 0):
        raise Refused("--mark-compacted required if --bump-revision > 0")
    target = Path(config.data_dir)
    if target.exists() and (not target.is_dir() or any(target.iterdir())):
        raise Refused(f'data-dir "{target}" not empty or could not be read')
    if target.is_mount():
        raise Refused(f"{target} is a mount point, which cannot be replaced: restore to a directory in it")
    if settings.get("wal-dir") and Path(config.wal_dir).exists():
        raise Refused(f'wal-dir "{config.wal_dir}" exists')


def _restore(config: NodeConfig, path: Path, file: int, options: Options) -> restore.Found:
    size, digest = _database(path, file, options.skip_hash_check)
    database = Database(lambda at, count: _read(file, at, count), size)
    if options.inherits_members and (reason := stale_members(config, database)):
        raise Refused(reason)
    changed = f"{options.bump_revision}" if options.bump_revision else ""
    snapshot_id = int.from_bytes(hashlib.sha256(digest + changed.encode()).digest()[:8], "big")
    data, log = Path(config.data_dir), Path(config.wal_dir)
    with ExitStack() as stack:
        part = stack.enter_context(_part(data))
        apart = not log.is_relative_to(data)
        log_part = stack.enter_context(_part(log)) if apart else part / log.relative_to(data)
        found = _fill(part / "store", database, options)
        ids = {"cluster_id": config.cluster_id, "member_id": config.member_id}
        Journal.open(log_part, **ids, prev=RESTORED)[0].close()
        data_dir.begin_restored(str(part), config, snapshot_id)
        _sync(part)
        if apart:
            _sync(log_part)
            _publish(log_part, log)
            stack.callback(lambda: None if data.joinpath("member.json").exists() else shutil.rmtree(log))
        _publish(part, data)
    return found


def _database(path: Path, file: int, skip_hash_check: bool) -> tuple[int, bytes]:
    """The size and the SHA-256 of the database in a snapshot."""
    size = os.fstat(file).st_size
    if not size:
        raise Damaged("the file is empty")
    has_hash = size % 512 == CHECKSUM_BYTES  # etcd's rule: a database ends with a whole page
    if not has_hash and not skip_hash_check:
        raise Refused("snapshot missing hash but --skip-hash-check=false")
    size -= CHECKSUM_BYTES * has_hash
    checksum, at = hashlib.sha256(), 0
    while at < size:
        piece = _read(file, at, min(_READ_BYTES, size - at))
        if not piece:
            raise Damaged("the file became shorter while it was read")
        checksum.update(piece)
        at += len(piece)
    digest = checksum.digest()
    expected = _read(file, size, CHECKSUM_BYTES)
    if not skip_hash_check and expected != digest:
        raise Refused(f"{path}: expected sha256 {expected.hex()}, got {digest.hex()}", Exit.DAMAGED)
    return size, digest


def _read(file: int, at: int, count: int) -> bytes:
    data = os.pread(file, count, at)
    while len(data) < count:
        more = os.pread(file, count - len(data), at + len(data))
        if not more:
            break
        data += more
    return data


def _fill(store: Path, database: Database, options: Options) -> restore.Found:
    engine = RocksEngine.for_import(store)
    try:
        with progress.bar() as show:
            found = restore.restore(
                database,
                engine,
                bump=options.bump_revision,
                mark_compacted=options.mark_compacted,
                progress=lambda changes: show(database.walked, f"{changes} changes"),
            )
        engine.flush()
    finally:
        engine.close()
    return found


@contextmanager
def _part(target: Path) -> Iterator[Path]:
    """The path of a new directory, to be renamed to `target`. It is in a locked one, which is removed at the end."""
    part = target.with_name(target.name + ".part")
    part.mkdir(0o700, parents=True, exist_ok=True)
    lock = os.open(part, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused(f"another restore is writing {part}") from None
        _remove_content(part)
        try:
            (part / "new").mkdir(0o700)
            yield part / "new"
        finally:
            shutil.rmtree(part)
    finally:
        os.close(lock)


def _remove_content(directory: Path) -> None:
    """Remove what a killed restore has left."""
    for path in directory.iterdir():
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()


def _sync(directory: Path) -> None:
    """Make everything in it durable."""
    for at, _, files in os.walk(directory, topdown=False):
        for name in (*files, "."):
            fd = os.open(os.path.join(at, name), os.O_RDONLY | os.O_CLOEXEC)
            try:
                os.fsync(fd)
            finally:
                os.close(fd)


def _publish(part: Path, target: Path) -> None:
    """Rename `part` to `target`, durably."""
    hit("restore.before_rename")
    part.rename(target)
    sync_names_above(target)
    hit("restore.after_rename")
