"""The data directory: the member that it belongs to, the locks of its processes, and their epochs.

    DATA-DIR/            0700, unless etcd's member/ in it is another user's
      LOCK               flock: the supervisor holds it while it runs
      LOCK.raft ...      flock: the process of that name holds it while it runs, even if its supervisor has ended
      member.json        the cluster and the member that the data belong to, the members that it began with, and the
                         snapshot that it was restored from
      epoch              how many processes have been started since the directory was created
      peers.json         the id of each peer's log (cluster/replica/peer_logs.py)
      quorum.json        when this member last had a leader (cluster/runtime/last_quorum.py)
      log.json           the id of this member's log (cluster/datadir/own_log.py)
      refused.json       a log that the peers have refused, if there is one
      provisional        the member has not been admitted yet (cluster/datadir/provisional.py)
      successor.json     the identity that is about to replace that of a provisional member
      etcdutl.json       the data of etcd that the member has imported (cluster/datadir/etcd/etcd_receipt.py)
      pids.json          the running processes, for operators and tests; nothing depends on it
      wal/  store/       the log and the keyspace, which have checks of their own
      store.*            a received snapshot that is about to replace store/ (storage/snapshot/replacement.py)
      member.json.migrating   member.json, while migrated data replaces the old (storage/migrations/driver.py)
      member.json.restoring   member.json, until a restore is complete (cluster/datadir/restore/target_dirs.py)

Locks. The supervisor's lock keeps a second supervisor out. That is not enough after a supervisor was killed: its
processes receive SIGKILL too, but one of them may be in an uninterruptible fsync, and would finish its write while its
successor already uses the files. So each process inherits an open file with a flock of its own. The kernel releases
that lock only when the last thread of the process has ended, and the next supervisor waits for it.

Epochs. The epoch of a process identifies it among all that have run here. Log entries carry the epoch of the apply
process that proposed them, and processes recognise messages of a predecessor by it. So no epoch may be used twice, even
after a crash. `next_epoch` returns a number only after the file with it has been synced and renamed over the old one,
and the directory synced. A crash leaves the old or the new file; either holds at least every number ever returned, so
the next number is larger. The lock makes the supervisor the only caller.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import json
import os
import re
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from cluster.config import bystanders
from cluster.config.initial_cluster import Member, cluster_id
from cluster.config.node import NodeConfig
from cluster.datadir import access, ownership, provisional
from cluster.datadir.etcd import etcd_data, etcd_files
from cluster.datadir.ownership import Owner
from cluster.runtime import log
from cluster.runtime.exits import Exit, exit_for_setting
from kvorum._files import sync_dir
from storage import formats
from storage.failpoint import hit
from storage.migrations import detection

FORMAT = formats.DIRECTORY
"""The layout described above. A directory of a newer format is refused."""

MEMBER_RESTORING = "member.json.restoring"
PREDECESSOR_SECONDS_MAX = 10.0
"""How long to wait for the processes of a supervisor that was killed."""

_HARMLESS = {"LOCK", "lost+found", "member.json.new", "epoch.new", f"{MEMBER_RESTORING}.new", provisional.MARKER}


class UnusableDataDir(Exception):
    """This directory can't be used. `code` is the exit code for the node."""

    def __init__(self, code: Exit, reason: str) -> None:
        super().__init__(reason)
        self.code = code


class DataDir:
    """A data directory that this process has locked."""

    def __init__(self, config: NodeConfig, lock_fd: int) -> None:
        self.config = config
        """The settings, with the member's identity from the directory."""
        self.path = config.data_dir
        self._lock_fd = lock_fd

    @classmethod
    def open(cls, config: NodeConfig) -> DataDir:
        """Create the directory if it doesn't exist, lock it, and check that it is this member's.

        Raises UnusableDataDir: it is in use, belongs to another member or cluster, contains other files, or can't be
        written; or the member can't join its cluster.
        """
        data = cls.locked(config)
        try:
            data._claim()
            _make_private(config.data_dir)
        except BaseException:
            data.close()
            raise
        return data

    @classmethod
    def locked(cls, config: NodeConfig) -> DataDir:
        """Like `open`, but without a look at the content."""
        try:
            _create(config.data_dir)
            return cls(config, lock(os.path.join(config.data_dir, "LOCK")))
        except BlockingIOError:
            raise UnusableDataDir(Exit.UNAVAILABLE, f"{config.data_dir} is in use by another process") from None
        except OSError as error:
            # Until its file system is mounted, the directory is missing or empty, and often belongs to root.
            code = Exit.UNAVAILABLE if is_vacant(config.data_dir) else exit_for_setting(error)
            raise _cannot_use(config.data_dir, error, code) from error

    def close(self) -> None:
        os.close(self._lock_fd)

    def next_epoch(self) -> int:
        """Allocate an epoch larger than any that was ever returned for this directory. Costs two fsyncs.

        Raises UnusableDataDir if the file holds no number, and OSError if the disk fails or is full.
        """
        epoch = self._last_epoch() + 1
        replace_file(self.path, "epoch", f"{epoch}\n")
        return epoch

    def release_reserve(self) -> None:
        """Free the space of cluster/apply/space/reserve_file.py, while apply is not running. It reserves it again."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(os.path.join(self.path, "reserve"))
            log.warn(f"the disk is full: using the space of {self.path}/reserve to start")

    def lock_for(self, child: str) -> int:
        """A file descriptor that holds the lock of `child`. The child inherits it, and the caller closes it.

        Raises BlockingIOError while an earlier process called `child` has not completely ended.
        """
        return lock_process(self.path, child)

    def children(self) -> list[str]:
        """The names of all processes that were ever started here."""
        return [entry.partition(".")[2] for entry in os.listdir(self.path) if entry.startswith("LOCK.")]

    def await_predecessors(self) -> None:
        """If a supervisor is killed, its processes are killed too. They hold their locks and addresses until their last
        thread has ended, which may be in an fsync."""
        deadline = time.monotonic() + PREDECESSOR_SECONDS_MAX
        for name in self.children():
            while time.monotonic() < deadline:
                try:
                    os.close(self.lock_for(name))
                    break
                except BlockingIOError:
                    time.sleep(0.02)
                except OSError:
                    break  # the start of that process will get the same error, and report it

    def is_provisional(self) -> bool:
        """Raises UnusableDataDir."""
        try:
            return provisional.is_provisional(self.path, self.config.wal_dir)
        except OSError as error:
            raise _cannot_use(self.config.wal_dir, error, exit_for_setting(error)) from error

    def discard_provisional(self) -> None:
        """See `provisional.discard`. Raises UnusableDataDir."""
        try:
            provisional.discard(self.path, self.config.wal_dir, self.config.store_dir)
        except OSError as error:
            raise _cannot_use(error.filename or self.path, error, exit_for_setting(error)) from error

    def with_identity(self, config: NodeConfig) -> NodeConfig:
        """These settings, with the identity that member.json has now. Raises UnusableDataDir."""
        found = _read_member(os.path.join(self.path, detection.MEMBER))
        if found is None:
            raise UnusableDataDir(Exit.DAMAGED, f"{self.path}/member.json has vanished")
        try:
            return ownership.with_recorded_identity(_owner(found, _members(found), config), config)
        except (KeyError, ValueError, TypeError, AttributeError) as error:
            raise UnusableDataDir(Exit.DAMAGED, f"{self.path}/member.json is damaged: {error}") from error

    def write_pids(self, pids: Mapping[str, int | str]) -> None:
        """Write pids.json. Errors are ignored, because nothing depends on it."""
        with contextlib.suppress(OSError):
            replace_file(self.path, "pids.json", json.dumps(pids) + "\n", durable=False)

    def _last_epoch(self) -> int:
        path = os.path.join(self.path, "epoch")
        try:
            with open(path, encoding="ascii", errors="replace") as file:
                text = file.read()
        except FileNotFoundError:
            raise UnusableDataDir(
                Exit.DAMAGED, f"{path} is missing: the next epoch could be one that was used before"
            ) from None
        if not text.strip().isdecimal():
            raise UnusableDataDir(Exit.DAMAGED, f"{path} is damaged: expected a number, found {text[:40]!r}")
        return int(text)

    def _inspect(self) -> tuple[dict[str, Any] | None, bool]:
        """Check the directory and adopt its identity, without a write. Returns member.json, and whether a migration has
        renamed it."""
        path = os.path.join(self.path, "member.json")
        migrating = _read_member(os.path.join(self.path, detection.MEMBER_MIGRATING))
        found = migrating or _read_member(path)
        if found is None:
            try:
                self._check_empty(self.config)
            except OSError as error:
                raise _cannot_use(error.filename, error, exit_for_setting(error)) from error
            return None, False
        if found["format"] != FORMAT:
            raise UnusableDataDir(
                Exit.USAGE, f"{path} has format {found['format']}; this version reads format {FORMAT}"
            )
        check_etcd_data(self.config)
        self._adopt(found)
        self._check_wal_is_mounted()
        if "members" not in found and not migrating:
            self._check_first_wal()
        return found, bool(migrating)

    def _claim(self) -> None:
        path = os.path.join(self.path, "member.json")
        found, migrating = self._inspect()
        if found is None and self.config.initial_cluster_state == "existing":
            self._join()
        with contextlib.suppress(OSError):  # a full disk must not prevent the start
            etcd_data.renew_receipt(self.config, may_lack_receipt=_may_lack_receipt(found))
        ours = _member(self.config) | ({"adopted": found["adopted"]} if found and "adopted" in found else {})
        is_recorded = found is not None and ours.items() <= found.items()
        if not is_recorded and not migrating:  # with a member.json, an older release would start on half-replaced data
            try:
                _write_member(self.path, ours, new=found is None)
            except OSError as error:
                raise _cannot_write(path, error) from error

    def _join(self) -> None:
        """Adopt the identity that `member add` has assigned. Without one, a member with --auto-join applies later."""
        from cluster.startup.join import CannotJoin, NoResponse, join  # loads ZeroMQ

        try:
            self.config = join(self.config)
        except (CannotJoin, NoResponse) as error:
            if not (self.config.auto_join and self.config.peers):
                code = Exit.USAGE if isinstance(error, CannotJoin) else Exit.NO_RESPONSE
                raise UnusableDataDir(code, str(error)) from error

    def _adopt(self, found: Mapping[str, Any]) -> None:
        """Adopt the identity in member.json, unless the directory is another member's."""
        try:
            owner = _owner(found, _members(found) if "members" in found else self._first_members(found), self.config)
        except (ValueError, TypeError, AttributeError) as error:
            raise UnusableDataDir(Exit.DAMAGED, f"{self.path}/member.json is damaged: {error}") from error
        if reason := ownership.mismatch_reason(owner, self.config):
            raise UnusableDataDir(Exit.DAMAGED, f"{self.path} {reason}")
        for difference in ownership.differences(owner, self.config):
            log.warn(difference)
        self.config = ownership.with_recorded_identity(owner, self.config)

    def _first_members(self, found: Mapping[str, Any]) -> tuple[Member, ...]:
        """Release 03e358d records no members, so they are taken from the settings, once.

        With a wrong member list, this member could form a separate quorum. The cluster's id is a hash of the members'
        ids, so it can verify that the settings list the original members, or that this member was the only one.
        """
        config, id = self.config, int(found["member_id"], 16)
        if found["cluster_id"] == f"{config.cluster_id:x}":
            return config.members
        # The directory records no cluster token, so a token in the settings may belong to another cluster.
        may_be_ours = not ownership.is_explicit(config.initial_cluster_token) and (
            config.name == found["name"] or not config.peers
        )
        if found["cluster_id"] == f"{cluster_id([id]):x}" and may_be_ours:
            return (ownership.own_entry(config)._replace(id=id),)
        raise UnusableDataDir(
            Exit.DAMAGED,
            f"{self.path} belongs to cluster {found['cluster_id']} ({found['name']}), but the settings describe "
            f"cluster {config.cluster_id:x}. An older release wrote it and did not record the members. Give "
            "the --initial-cluster and the --initial-cluster-token that it ran with for one start, also with "
            "--force-new-cluster" + (f". {config.initial_cluster_error}" if config.initial_cluster_error else ""),
        )

    def _check_wal_is_mounted(self) -> None:
        """A WAL directory of its own that has vanished since the member last ran may be on a late file system. Nothing
        may be created there: a new WAL would look like a lost one."""
        wal_dir = self.config.wal_dir
        is_separate = not Path(wal_dir).is_relative_to(self.path)
        if is_separate and is_vacant(wal_dir) and os.path.exists(os.path.join(self.path, provisional.ADMITTED)):
            raise UnusableDataDir(
                Exit.UNAVAILABLE,
                f"member {self.config.member_id:x} has already been bootstrapped, but {wal_dir} is missing or empty. "
                "Mount its file system, or give the --wal-dir that the member had last. If the WAL is lost, remove the "
                "member with `kvorumctl member remove` and add a new one",
            )

    def _check_first_wal(self) -> None:
        """Release 03e358d has neither log.json nor peers.json. If its store was never flushed, nothing else would
        notice a missing WAL, and the member would serve without its data and its vote."""
        config = self.config
        if detection.has_store(Path(config.store_dir)) and not detection.segments(Path(config.wal_dir)):
            raise UnusableDataDir(
                Exit.DAMAGED,
                f"{config.wal_dir} contains no readable WAL, but an older release has run on {self.path}: start this "
                "member with the --wal-dir that it had last. If the WAL is lost, upgrade the other members, remove "
                "this one and add it again with an empty directory, or restore a snapshot",
            )

    def _check_empty(self, config: NodeConfig, *, imports: bool = False) -> None:
        """A directory without member.json must be empty, except for bystanders. Otherwise it is a damaged data
        directory, or something else. `imports`: it may have etcd's files."""
        check_not_interrupted(self.path)
        if config.initial_cluster_error and not imports:  # it seemed to have a member when the settings were read
            raise UnusableDataDir(Exit.USAGE, config.initial_cluster_error)
        wal_dir = Path(config.wal_dir)
        unexpected, wal = (
            sorted(content(config) - etcd_files.entries(Path(self.path))),
            entries(wal_dir) - etcd_files.entries(wal_dir),
        )
        if "epoch" in unexpected and self._last_epoch() == 0:  # a crash between the two writes of _claim
            unexpected.remove("epoch")
        if not unexpected and not wal_dir.is_relative_to(self.path) and detection.segments(wal_dir):
            if etcd_files.entries(Path(self.path)):
                raise UnusableDataDir(
                    Exit.UNAVAILABLE,
                    f"{wal_dir} holds a member's WAL, but its member.json is missing: {self.path} has only etcd's "
                    f"data. To start from that, move {etcd_data.own_wal_files(wal_dir)}. To keep the member's data, "
                    "give the --data-dir that it had last",
                )
            raise UnusableDataDir(
                Exit.UNAVAILABLE,
                f"{wal_dir} holds a member's WAL, but its member.json is missing: {self.path} is empty. Mount that "
                "file system, or give the --data-dir that the member had last",
            )
        if {"epoch", "store", "wal", "peers.json"} & set(unexpected) or detection.segments(wal_dir):
            raise UnusableDataDir(
                Exit.DAMAGED, f"{self.path} holds a member's data, but its member.json is missing: its owner is unknown"
            )
        if not imports and (holder := next(filter(etcd_files.entries, (Path(self.path), wal_dir)), None)):
            reason = f"{self.path} has no {etcd_files.DATABASE}"
            raise UnusableDataDir(Exit.USAGE, etcd_data.import_needed(holder, reason, config))
        if wal:
            raise UnusableDataDir(
                Exit.DAMAGED, f"{wal_dir} contains {min(wal)!r}, but its member.json is missing in {self.path}"
            )
        if unexpected:
            raise UnusableDataDir(
                Exit.USAGE,
                f"{self.path} is not empty and is not a data directory: it contains {unexpected[0]!r}. Move that away "
                "for the first start, or give another --data-dir",
            )


def inspect(config: NodeConfig) -> NodeConfig:
    """The settings with the identity that the directory records. Raises UnusableDataDir where a start would, but takes
    no lock, contacts no peer and writes nothing."""
    if is_import_due(config):
        return adopted(config)
    data = DataDir(config, -1)
    data._inspect()
    return data.config


def is_import_due(config: NodeConfig) -> bool:
    """Whether the directory has etcd's database and no member."""
    path = config.data_dir
    if any(os.path.exists(os.path.join(path, name)) for name in (detection.MEMBER, detection.MEMBER_MIGRATING)):
        return False
    return os.path.isdir(os.path.join(path, "member")) and etcd_files.may_exist(Path(path, etcd_files.DATABASE))


def adopted(config: NodeConfig) -> NodeConfig:
    """If an import is due: the settings with the identity in etcd's files. Raises UnusableDataDir."""
    path = config.data_dir
    try:
        owner = etcd_data.adoptable(config)
        if not os.path.exists(os.path.join(path, MEMBER_RESTORING)):
            DataDir(config, -1)._check_empty(config, imports=True)
    except OSError as error:
        raise _cannot_use(error.filename, error, exit_for_setting(error)) from error
    except etcd_files.Refused as refused:
        raise UnusableDataDir(Exit.USAGE, str(refused)) from refused
    if reason := ownership.mismatch_reason(owner, config):
        raise UnusableDataDir(Exit.DAMAGED, f"{path} {reason}")
    return ownership.with_recorded_identity(owner, config)._replace(name=owner.name)


def check_not_interrupted(path: str, but: int | None = None) -> None:
    """Raises UnusableDataDir if `path` has an incomplete restore. `but` is the snapshot id of an automatic import,
    which may replace an automatic one, or one of the same data."""
    found = _read_member(os.path.join(path, MEMBER_RESTORING))
    if found is None or (but is not None and found.get("adopted")):
        return
    if int(str(found.get("snapshot_id", 0)), 16) != but:
        raise UnusableDataDir(Exit.DAMAGED, f"a restore into {path} was interrupted: repeat `kvorum snapshot restore`")


def check_etcd_data(config: NodeConfig, others: Sequence[Path] = ()) -> None:
    """Raises UnusableDataDir if etcd's data in `others`, or else in the member's directories, is not what it has
    imported."""
    names = (detection.MEMBER_MIGRATING, detection.MEMBER, MEMBER_RESTORING)
    found = next(filter(None, (_read_member(os.path.join(config.data_dir, name)) for name in names)), None)
    try:
        etcd_data.check_known(config, others, may_lack_receipt=_may_lack_receipt(found))
    except OSError as error:
        raise _cannot_use(error.filename, error, exit_for_setting(error)) from error
    except etcd_files.Refused as refused:
        raise UnusableDataDir(Exit.USAGE, str(refused)) from refused


def _may_lack_receipt(member: Mapping[str, Any] | None) -> bool:
    """Whether an earlier release has restored this member, perhaps beside etcd's data."""
    if member is None or member.get("joined") or "adopted" in member:
        return False
    return bool(int(str(member.get("snapshot_id", 0)), 16))


def entries(directory: Path) -> set[str]:
    """The names in `directory`, without lost+found, LOCK and temporary files; empty if it is missing. Raises
    OSError."""
    return set(os.listdir(directory)) - _HARMLESS if directory.is_dir() else set()


def is_vacant(path: str) -> bool:
    """Whether `path` is missing or an empty directory, as it is before its file system is mounted."""
    try:
        return not os.listdir(path)
    except OSError as error:
        return isinstance(error, FileNotFoundError)


def content(config: NodeConfig) -> set[str]:
    """The `entries` of the data directory, without bystanders, the WAL directory, and empty directories for the store
    and the WAL, which may be mount points. Raises OSError."""
    data, wal = Path(config.data_dir), Path(config.wal_dir)
    empty = {name for name in ("store", "wal") if (data / name).is_dir() and not entries(data / name)}
    above_wal = wal.relative_to(data).parts[:1] if wal.is_relative_to(data) else ()
    names = entries(data)
    is_etcds = os.path.isfile(data / etcd_files.DATABASE)  # so it is no mistaken directory, whatever else it has
    tolerated = names - {"reserve"} if is_etcds else config.named_entries
    return names - bystanders.select(names, tolerated) - empty - set(above_wal)


def has_member(path: str) -> bool:
    """Whether a node or a restore has made `path` the directory of a member, or has begun to."""
    names = (detection.MEMBER, detection.MEMBER_MIGRATING, MEMBER_RESTORING)
    return any(os.path.exists(os.path.join(path, name)) for name in names)


def recorded_ids(path: str) -> tuple[int, int] | None:
    """The cluster's and the member's id in member.json; None if there is no such file. Raises UnusableDataDir."""
    found = _read_member(os.path.join(path, detection.MEMBER))
    try:
        return None if found is None else (int(found["cluster_id"], 16), int(found["member_id"], 16))
    except (ValueError, TypeError) as error:
        raise UnusableDataDir(Exit.DAMAGED, f"{path}/member.json is damaged: {error}") from error


def begin_restored(config: NodeConfig, snapshot_id: int, *, adopts: bool = False) -> None:
    """Mark an empty data directory as being restored. Renaming the marker completes it. `adopts`: the import is
    automatic. Raises OSError."""
    wal = Path(config.wal_dir)
    if wal.is_relative_to(config.data_dir):  # it moves with the data directory
        wal = wal.relative_to(config.data_dir)
    member = _member(config._replace(snapshot_id=snapshot_id)) | {"restored_wal_dir": str(wal), "adopted": adopts}
    replace_file(config.data_dir, MEMBER_RESTORING, json.dumps(member, indent=1) + "\n")
    replace_file(config.data_dir, "epoch", "0\n")
    etcd_data.record_replaced(config)


def record_successor(path: str, successor: NodeConfig | None) -> None:
    """Record the identity that replaces the provisional member; None for an empty directory. Raises UnusableDataDir."""
    text = provisional.NO_SUCCESSOR if successor is None else json.dumps(_member(successor), indent=1) + "\n"
    try:
        replace_file(path, provisional.SUCCESSOR, text)
    except OSError as error:
        raise _cannot_write(os.path.join(path, provisional.SUCCESSOR), error) from error


def restoring_wal_dir(path: str) -> Path | None:
    """The WAL directory of the incomplete restore in `path`; None if there is no such restore. Raises
    UnusableDataDir."""
    found = _read_member(os.path.join(path, MEMBER_RESTORING))
    return None if found is None else Path(path, str(found.get("restored_wal_dir", "wal")))


def _member(config: NodeConfig) -> dict[str, object]:
    """The content of member.json."""
    return {
        "format": FORMAT,
        "cluster_id": f"{config.cluster_id:x}",
        "member_id": f"{config.member_id:x}",
        "name": config.name,
        "token": config.initial_cluster_token,
        "joined": config.joined,
        "members": [[f"{id:x}", name, address, *more] for id, name, address, more in config.members],
        "snapshot_id": f"{config.snapshot_id:x}",
    }


def _members(found: Mapping[str, Any]) -> tuple[Member, ...]:
    return tuple(Member(int(id, 16), name, address, tuple(more)) for id, name, address, *more in found["members"])


def _owner(found: Mapping[str, Any], members: tuple[Member, ...], config: NodeConfig) -> Owner:
    """Raises ValueError or TypeError if `found` is malformed."""
    owner = Owner(
        cluster_id=int(found["cluster_id"], 16),
        member_id=int(found["member_id"], 16),
        name=found["name"],
        token=found.get("token", config.initial_cluster_token),
        joined=bool(found.get("joined")),
        members=members,
        snapshot_id=int(found.get("snapshot_id", "0"), 16),
    )
    if owner.member_id not in {member.id for member in members}:
        raise ValueError(f"member {owner.member_id:x} is not among its members")
    return owner


def _write_member(path: str, member: Mapping[str, object], *, new: bool) -> None:
    if new:  # epoch first, because a directory with member.json and without epoch counts as damaged
        provisional.mark(path)
        replace_file(path, "epoch", "0\n")
    replace_file(path, "member.json", json.dumps(member, indent=1) + "\n")


def _cannot_use(path: str, error: OSError, code: Exit) -> UnusableDataDir:
    return UnusableDataDir(code, f"cannot use {path}: {error.strerror}{access.explain(error)}")


def _cannot_write(path: str, error: OSError) -> UnusableDataDir:
    code = Exit.NO_SPACE if error.errno in (errno.ENOSPC, errno.EDQUOT) else Exit.DISK_FAILED
    return UnusableDataDir(code, f"cannot write {path}: {error.strerror}{access.explain(error)}")


def _create(path: str) -> None:
    if not os.path.isdir(path):
        os.makedirs(path, mode=0o700)
        sync_dir(os.path.dirname(path))


def _make_private(path: str) -> None:
    """Set the mode to 0700. Call this only for this member's directory: a mistaken --data-dir may be one that other
    programs need. If etcd's files in it are another user's, that user must still reach them to go back to etcd, so
    only the member's subdirectories become private. Its records beside them have the mode 0600."""
    if not is_shared_with_etcd(path):
        _restrict(path)
        return
    for directory in (os.path.join(path, name) for name in ("store", "wal")):
        if os.path.isdir(directory) and not etcd_files.entries(Path(directory)):
            _restrict(directory)


def is_shared_with_etcd(path: str) -> bool:
    """Whether the mode 0700 would lock out the owner of etcd's files in this data or WAL directory."""
    files = filter(os.path.exists, (os.path.join(path, name) for name in etcd_files.entries(Path(path))))
    return any(os.stat(file).st_uid not in (0, os.stat(path).st_uid) for file in files)


def _restrict(path: str) -> None:
    mode = os.stat(path).st_mode & 0o777
    if mode & 0o077:
        try:
            os.chmod(path, 0o700)
            log.info(f"{path} was accessible to other users (mode {mode:o}); the mode is 700 now")
        except PermissionError:
            log.warn(f"{path} is accessible to other users (mode {mode:o}), and this user cannot change its mode")


def lock_process(data_dir: str, name: str) -> int:
    """Like `DataDir.lock_for`."""
    return lock(os.path.join(data_dir, f"LOCK.{name}"))


def lock(path: str) -> int:
    """A file descriptor that holds a flock of this file. Raises BlockingIOError if another process has one."""
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BaseException:
        os.close(fd)
        raise
    return fd


def _read_member(path: str) -> dict[str, Any] | None:
    try:
        with open(path, encoding="utf-8") as file:
            found = json.load(file)
    except FileNotFoundError:
        return None
    except (ValueError, OSError) as error:
        raise UnusableDataDir(Exit.DAMAGED, f"cannot read {path}: {error}{access.explain(error)}") from error
    if not isinstance(found, dict) or {"format", "cluster_id", "member_id", "name"} - found.keys():
        raise UnusableDataDir(Exit.DAMAGED, f"{path} is damaged: a required field is missing")
    if not re.fullmatch("[0-9a-f]{1,16}", str(found.get("snapshot_id", 0))):
        raise UnusableDataDir(Exit.DAMAGED, f"{path} is damaged: {found['snapshot_id']!r} is not a valid snapshot_id")
    return found


def replace_file(directory: str, name: str, text: str, *, durable: bool = True) -> None:
    """Replace the file `name`. A crash leaves the old or the new content; on return the new one is durable."""
    path = os.path.join(directory, name)
    fd = os.open(f"{path}.new", os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        rest = text.encode()
        while rest:  # on a disk that fills up, a write is short, and only the next one fails
            rest = rest[os.write(fd, rest) :]
        if durable:
            os.fsync(fd)
    finally:
        os.close(fd)
    hit(f"datadir.{name}.before_rename")
    os.rename(f"{path}.new", path)
    hit(f"datadir.{name}.after_rename")
    if durable:
        sync_dir(directory)
