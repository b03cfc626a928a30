"""The directories that a restore fills, and why a crash during a restore is harmless.

    lock ─▶ member.json.restoring ─▶ store/, the WAL, epoch ─▶ sync ─▶ member.json.restoring becomes member.json

The files are written in their final places, because each of the directories may be a mount point or a link, and its
parent may be read-only. The marker is durable before any other file is created, and one rename turns it into
member.json after all others are durable. No release starts from data without member.json. The next restore finds the
marker and removes what the interrupted one has left; the marker goes last, so that step can be interrupted, too.

The marker names the WAL directory. Another member may have begun to use that one since, so a WAL that is locked, has
entries or names another member is never removed. A restore writes no entries.

The restore of --initial-backup first marks the member as provisional: the node may discard it until it has participated
in its cluster (cluster/datadir/provisional.py). Any other restore first removes that mark. So an operator's restore is
never mistaken for an automatic one.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster.config.node import NodeConfig
from cluster.datadir import data_dir, files, member_file, provisional
from cluster.datadir.files import MEMBER, MEMBER_RESTORING
from cluster.datadir.observation import Stage, observe_node
from kvorum._shared.filesystem import exists, is_dir, is_file
from native import segments
from storage.failpoint import hit
from storage.log import wal as journal
from storage.snapshot.store_dir import sync

_UNFINISHED_SPARE = "spare.tmp"
"""A spare segment that the WAL was still preparing when it was closed (docs/internals/formats.md). It holds no data."""


class Occupied(Exception):
    """The error for a target directory that has other content, or is in use."""


def check(config: NodeConfig) -> None:
    """Check that the directories are missing, empty, or left by an interrupted restore. They can contain lost+found and
    etcd's files. Raises Occupied, UnusableDataDir or OSError."""
    data = Path(config.data_dir)
    wal = Path(config.wal_dir)
    if exists(data) and not is_dir(data):
        raise Occupied(f'data-dir "{data}" not empty or could not be read')
    seen = observe_node(config)
    if seen.stage is Stage.RESTORING:
        return
    if seen.failure is not None and not files.has_member(data):
        raise seen.failure
    if files.has_member(data) or seen.content:
        raise Occupied(f'data-dir "{data}" not empty or could not be read')
    if (exists(wal) and not is_dir(wal)) or seen.wal_content:
        raise Occupied(f'wal-dir "{wal}" exists and is not empty')


@contextmanager
def restoring(
    config: NodeConfig, snapshot_id: int, *, adopts: bool = False, is_automatic: bool = False
) -> Iterator[None]:
    """Lock and prepare the directories for a `with` block that fills the store and the WAL.

    On success they are durably committed as a member's data; after an exception they are removed. Raises Occupied or
    OSError.

    Args:
      snapshot_id: identifies the restored data in member.json.
      adopts: the restore is a node's automatic import of etcd's data. member.json records that, so that the next start
        may repeat an interrupted import (from_etcd.py).
      is_automatic: a node is restoring its --initial-backup. The member is marked as provisional, so that it can be
        discarded until it has participated in its cluster.
    """
    data = Path(config.data_dir)
    wal = Path(config.wal_dir)
    store = Path(config.store_dir)
    created = _create(data)
    lock = _lock(data)
    try:
        _undo(config)
        check(config)
        try:
            _mark_automatic(data, is_automatic)
            data_dir.begin_restored(config, snapshot_id, adopts=adopts)
            created += _create(store) + _create(wal)
            yield
            for directory in (store, wal):
                _sync(directory)
            hit("restore.before_rename")
            (data / MEMBER_RESTORING).rename(data / MEMBER)
        except BaseException:
            with suppress(OSError):  # report the original error; a failed cleanup leaves the marker
                _undo(config)
                _mark_automatic(data, False)
                (data / "LOCK").unlink()
                for directory in reversed(created):
                    directory.rmdir()
            raise
        sync(data)
        hit("restore.after_rename")
    finally:
        os.close(lock)


def discard_interrupted(config: NodeConfig) -> None:
    """Remove the files of an interrupted restore, if there is one. Raises Occupied or OSError."""
    data = Path(config.data_dir)
    if not any(exists(data / name) for name in (MEMBER_RESTORING, files.PROVISIONAL)):
        return
    lock = _lock(data)
    try:
        _undo(config)
        if not files.has_member(config.data_dir):
            _mark_automatic(data, False)
    finally:
        os.close(lock)


def _lock(data: Path) -> int:
    try:
        return data_dir.lock(str(data / "LOCK"))
    except BlockingIOError:
        raise Occupied(f"{data} is in use by a node or by another restore") from None


def _mark_automatic(data: Path, is_automatic: bool) -> None:
    if is_automatic:
        provisional.mark(str(data))
        sync(data)
        hit("restore.after_automatic")
    else:
        provisional.unmark(str(data))


def _create(directory: Path) -> list[Path]:
    """Create the directory if necessary, with mode 0700 unless that locks etcd out. Returns the new directories,
    outermost first."""
    real = directory.resolve()
    missing = [path for path in (*reversed(real.parents), real) if not exists(path)]
    real.mkdir(0o700, parents=True, exist_ok=True)
    with suppress(PermissionError):  # a volume of another owner; the node warns about it
        if not data_dir.is_shared_with_etcd(str(real)):
            real.chmod(0o700)
    return missing


def _sync(directory: Path) -> None:
    for path in directory.iterdir():
        if is_file(path):
            sync(path)
    sync(directory)
    journal.sync_names_above(directory)


def _undo(config: NodeConfig) -> None:
    """Remove the files of an incomplete restore, if there is one."""
    data = Path(config.data_dir)
    store = Path(config.store_dir)
    identity = member_file.read(config.data_dir, MEMBER_RESTORING)
    if identity is None or exists(data / MEMBER):
        return
    wal = data / (identity.restored_wal_dir or "wal")
    if is_dir(wal) and not _is_anothers(wal, identity.cluster_id, identity.member_id):
        names = segments.listing(wal)
        for name in (*map(segments.segment_name, names.segments), *map(segments.spare_name, names.spares)):
            (wal / name).unlink()
        (wal / _UNFINISHED_SPARE).unlink(missing_ok=True)
        sync(wal)
    if is_dir(store):
        for path in store.iterdir():
            if is_file(path):
                path.unlink()
                hit("restore.undo")
        sync(store)
    for file in files.FILES:
        if file.is_restored:
            (data / file.name).unlink(missing_ok=True)
    sync(data)
    (data / MEMBER_RESTORING).unlink()
    sync(data)


def _is_anothers(wal: Path, cluster_id: int, member_id: int) -> bool:
    """Whether another member or another restore uses the WAL directory of this member's incomplete restore."""
    if segments.locked(wal):
        return True
    for record in journal.dump(wal):
        if record.type == "entry":  # a restore writes none
            return True
        if record.type == "header" and (record.fields["cluster"], record.fields["member"]) != (cluster_id, member_id):
            return True
    return False
