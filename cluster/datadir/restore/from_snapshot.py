"""`kvorum snapshot restore`: creates a new member's data directory from a snapshot of kvorum or etcd.

    FILE ──sha256──▶ storage.snapshot.restore ──▶ DATA-DIR/store
                     a new log       ──▶ DATA-DIR/wal, or WAL-DIR
                     member.json     ──▶ DATA-DIR, last (cluster/datadir/restore/target_dirs.py)

All members are restored from the same file, which may be compressed. They form a new cluster: their ids follow from the
settings, as for members that start empty. Their Raft logs are empty, and begin after the placeholder entry that
represents the snapshot (storage.log.entry.RESTORED). So, like every member with an empty log, each must be admitted by
its peers before it participates in Raft (cluster/replica/identity/decision.py). A member that is restored again after
the cluster has started is refused.

Why all members have the same data: member.json contains `snapshot_id`, a checksum of the database and of the flags that
change the result. It is part of the id in every frame between members, so a member ignores the frames of one that was
restored from another file, or that began empty. It does not cover the store's format, which changes no data.
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cluster.config import node
from cluster.config.node import NodeConfig
from cluster.datadir import access, attempts, files, member_file, places
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.etcd import etcd_data, etcd_files
from cluster.datadir.restore import target_dirs
from cluster.datadir.restore.initial_members import stale_members
from cluster.datadir.restore.space import Shortage, Space, unpacked
from cluster.runtime.exits import Exit
from cluster.runtime.process import exit_for
from kvorum._shared.backup import snapshot_file
from kvorum._shared.backup.unpacking import CannotUnpack
from kvorum._shared.bbolt import Damaged, Database
from kvorum._shared.cli import progress
from storage.engine.rocks import RocksEngine
from storage.log.entry import RESTORED
from storage.log.wal import WriteAheadLog
from storage.snapshot import lease_ids, restore
from storage.snapshot.export import DELETIONS

_PEER_URL = "http://localhost:2380"


class Options(NamedTuple):
    """The flags of a restore that are not settings of a node."""

    skip_hash_check: bool = False
    bump_revision: int = 0
    mark_compacted: bool = False
    inherits_members: bool = False
    """Whether the members come from the node's configuration file or environment, because the command line has no
    --initial-cluster. That list may be outdated (initial_members.py)."""
    cluster_id: int = 0
    """The new cluster's ID. 0 means the one that an archive records, and for a file one derived from the members."""
    new_lease_ids: bool = False
    is_automatic: bool = False
    """Whether a node is restoring its --initial-backup (first_start.py), rather than an operator."""

    def with_bump(self, bump: int) -> Options:
        """These options with all that makes clients notice a restore: the revision rises by `bump`, the history is
        compacted, and the leases get new IDs. A `bump` of 0 turns all three off."""
        return self._replace(bump_revision=bump, mark_compacted=bump > 0, new_lease_ids=bump > 0)


class Refused(Exception):
    """The error for a snapshot that can't be restored as asked. `code` is the exit code."""

    def __init__(self, reason: str, code: Exit = Exit.USAGE) -> None:
        super().__init__(reason)
        self.code = code


ERRORS = (Refused, UnusableDataDir, target_dirs.Occupied, etcd_files.Refused, Shortage, Damaged, CannotUnpack, OSError)
"""The exceptions that a restore can raise. `explain` turns each into an exit code and a message."""


def main(settings: Mapping[str, str], snapshot: str, options: Options) -> int:
    """Restore the file `snapshot`. Returns the exit code. Raises ConfigError for invalid settings."""
    return run(settings, snapshot, options, partial(restore_file, snapshot, options))


def run(settings: Mapping[str, str], snapshot: str, options: Options, create: Callable[[NodeConfig], str]) -> int:
    """Run a restore from any source, and print its summary or its error. `create` fills the data directory and returns
    the summary, which names the member. Returns the exit code. Raises ConfigError for invalid settings."""
    advertised = {} if settings.get("listen-peer-urls") else {"initial-advertise-peer-urls": _PEER_URL}
    config = node.resolve(advertised | places.for_restore(settings))
    config = config._replace(cluster_id=options.cluster_id or config.cluster_id)
    try:
        with progress.task("Creating the member"):
            _check(config, options)
            created = create(config)
    except ERRORS as error:
        code, cause = explain(error, snapshot, config)
        print(f"kvorum: {cause}", file=sys.stderr)
        return code
    print(f"{config.data_dir}: {created}")
    return 0


def member_summary(config: NodeConfig, found: restore.Found) -> str:
    return f"member {config.member_id:x} of cluster {config.cluster_id:x}, {summary(found)}"


def summary(found: restore.Found) -> str:
    return f"revision {found.revision}, {found.changes} changes, {found.leases} leases"


def explain(error: Exception, snapshot: str, config: NodeConfig) -> tuple[Exit, str]:
    """The exit code and the message for one of ERRORS."""
    if isinstance(error, Refused | UnusableDataDir):
        return error.code, str(error)
    if isinstance(error, Shortage):
        return Exit.NO_SPACE, str(error)
    if isinstance(error, Damaged):
        return Exit.DAMAGED, f"{snapshot} is damaged: {error}"
    if isinstance(error, CannotUnpack):
        return Exit.DAMAGED, str(error)
    if isinstance(error, FileNotFoundError | IsADirectoryError):
        return Exit.USAGE, f"cannot open {error.filename}: {error.strerror}"
    if isinstance(error, OSError):
        return exit_for(error), f"cannot restore {snapshot} to {config.data_dir}: {error}{access.explain(error)}"
    return Exit.USAGE, str(error)


def _check(config: NodeConfig, options: Options) -> None:
    """Check the same preconditions as etcd, with the same messages."""
    if options.mark_compacted != (options.bump_revision > 0):
        raise Refused("--mark-compacted required if --bump-revision > 0")
    target_dirs.check(config)
    if config.initial_cluster_error:
        raise Refused(config.initial_cluster_error)


def restore_file(snapshot: str, options: Options, config: NodeConfig) -> str:
    """Fill the data directory from a snapshot file. Returns a summary. Raises one of ERRORS."""
    with unpacked(config, Path(snapshot)) as file, etcd_data.checked_source(Path(snapshot), config.wal_dir):
        digest = _checksum(file.fileno(), options)
        database = snapshot_file.database(file.fileno())
        etcd_data.check_not_older(database, snapshot, config)
        check_members(config, database, options)
        # The snapshot ID covers the file, and whatever else makes the restored data differ between members.
        variant = f"{options.bump_revision}" if options.bump_revision else ""
        if DELETIONS in database.buckets and not options.mark_compacted:
            variant = "with range tombstones"  # an earlier release ignores them, and gets another HashKV
        checksum = hashlib.sha256(digest + variant.encode() + lease_salt(config, options)).digest()
        snapshot_id = int.from_bytes(checksum[:8], "big")
        space = Space(config, is_manual=not options.is_automatic, source=file)
        space.expect(database)
        with space.explained(), target_dirs.restoring(config, snapshot_id, is_automatic=options.is_automatic):
            found = fill(Path(config.store_dir), database, options, saves_space=space.is_tight())
            if options.new_lease_ids:
                replace_lease_ids(config, checksum)
            space.confirm()
            file.close()  # the WAL may need the space of an unpacked copy
            create_log(config)
    return member_summary(config, found)


def lease_salt(config: NodeConfig, options: Options) -> bytes:
    """The bytes that --new-lease-ids adds to the restore's checksum, from which the snapshot ID and the new lease IDs
    are derived. They name the new cluster, so that its lease IDs are its own. Empty without the flag."""
    return f" leases {config.cluster_id} {config.initial_cluster_token}".encode() if options.new_lease_ids else b""


def replace_lease_ids(config: NodeConfig, checksum: bytes) -> None:
    """Give all leases in the restored store new IDs, derived from `checksum`. Call this inside `target_dirs.restoring`,
    so that no node starts on what a crash leaves."""
    with progress.task("Replacing the lease IDs"), closing(RocksEngine(Path(config.store_dir))) as engine:
        lease_ids.replace_all(engine, checksum)
        engine.flush()


def check_members(config: NodeConfig, database: Database, options: Options) -> None:
    if options.inherits_members and (reason := stale_members(config, database)):
        raise Refused(reason)


def create_log(config: NodeConfig) -> None:
    """Create the restored member's empty WAL. Call this inside `target_dirs.restoring`.

    If the same member was restored here before and then discarded, the WAL gets the log ID that it had then, because
    the peers may have recorded that ID (attempts.py).
    """
    identity = member_file.read(config.data_dir, files.MEMBER_RESTORING)
    attempt = attempts.find(config.data_dir, identity) if identity else None
    log_id = attempt.log_id if attempt else None
    ids = {"cluster_id": config.cluster_id, "member_id": config.member_id}
    WriteAheadLog.open(Path(config.wal_dir), **ids, prev=RESTORED, log_id=log_id)[0].close()


def _checksum(file: int, options: Options) -> bytes:
    """The SHA-256 of the database in a snapshot file. Unless --skip-hash-check is given, raises Damaged or Refused if
    the checksum at the file's end is different or missing."""
    expected = snapshot_file.stored_checksum(file)
    if not expected and not options.skip_hash_check:
        missing = "snapshot missing hash but --skip-hash-check=false"
        # A database without a checksum consists of whole pages.
        if os.fstat(file).st_size % 512:
            raise Damaged(f"it is truncated, or is not a snapshot ({missing})")
        snapshot_file.database(file)  # raises Damaged if more than the hash is missing
        flag = "--skip-hash-check"
        remedy = f"run `kvorum snapshot restore {flag}` instead" if options.is_automatic else f"add {flag}"
        raise Refused(f"{missing}. For etcd's member/snap/db, {remedy}. A saved snapshot without a hash is damaged")
    with progress.clock("Verifying the checksum"):
        digest = snapshot_file.sha256(file)
    if not options.skip_hash_check and expected != digest:
        raise Damaged(f"expected sha256 {expected.hex()}, got {digest.hex()}")
    return digest


def fill(
    store: Path,
    database: Database,
    options: Options,
    *,
    with_alarms: bool = True,
    saves_space: bool = False,
) -> restore.Found:
    """Load `database` into a new store in the directory `store`. Returns the store's revision and counts.

    Without `with_alarms`, the snapshot's alarms are left out.

    With `saves_space`, RocksDB gets the options that a member uses on a nearly full disk. The default options for a
    bulk import are faster, but leave a level of a large store uncompressed.
    """
    engine = RocksEngine.for_small_disk(store) if saves_space else RocksEngine.for_import(store)
    try:
        with progress.bar("Restoring") as show:
            found = restore.restore(
                database,
                engine,
                bump=options.bump_revision,
                mark_compacted=options.mark_compacted,
                with_alarms=with_alarms,
                progress=lambda changes: show(database.walked, 1, f"{changes} changes"),
            )
        with progress.task("Flushing the store"):
            engine.flush()
    finally:
        engine.close()
    return found
