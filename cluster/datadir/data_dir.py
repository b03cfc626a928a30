"""A data directory in use: its locks, the epochs of its processes, and the writes of member.json.

The directory has the mode 0700, unless etcd's member/ in it is another user's. files.py lists its files.

Locks. The supervisor's lock keeps a second supervisor out. That is not enough after a supervisor was killed: its
processes receive SIGKILL too, but one of them may be in an uninterruptible fsync, and would finish its write while its
successor already uses the files. So each process inherits an open file with a flock of its own. The kernel releases
that lock only when the last thread of the process has ended, and the next supervisor waits for it.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from cluster.config.node import NodeConfig
from cluster.datadir import epochs, files, member_file, ownership, provisional
from cluster.datadir.decision import Action, Decision, Discard, decide, decide_without_discarding, owner_of
from cluster.datadir.etcd import etcd_data, etcd_files
from cluster.datadir.member_file import Identity
from cluster.datadir.observation import Etcd, Observation, Stage, observe_node, recorded_identity
from cluster.datadir.unusable import UnusableDataDir as UnusableDataDir
from cluster.datadir.unusable import cannot_use, cannot_write
from cluster.runtime import atomic_file, log, roster
from cluster.runtime.exits import Exit, exit_for_setting
from kvorum._shared.filesystem import sync_dir
from storage.failpoint import hit

PREDECESSOR_SECONDS_MAX = 10.0
"""How long to wait for the processes of a supervisor that was killed."""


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
        """Create the directory if necessary, and lock it without checking its content. Raises UnusableDataDir."""
        try:
            _create(config.data_dir)
            return cls(config, lock(os.path.join(config.data_dir, "LOCK")))
        except BlockingIOError:
            raise UnusableDataDir(Exit.UNAVAILABLE, f"{config.data_dir} is in use by another process") from None
        except OSError as error:
            # Until its file system is mounted, the directory is missing or empty, and often belongs to root.
            code = Exit.UNAVAILABLE if files.is_vacant(config.data_dir) else exit_for_setting(error)
            raise cannot_use(config.data_dir, error, code) from error

    def close(self) -> None:
        os.close(self._lock_fd)

    def next_epoch(self) -> int:
        """Allocate the epoch for a process that is about to start: a number above that of every earlier process in this
        directory (`epochs.next_epoch`)."""
        return epochs.next_epoch(self.path)

    def release_reserve(self) -> None:
        """Delete the file that reserves disk space for emergencies (cluster/apply/space/reserve_file.py), so that a
        process can start on a full disk. The apply process creates the file again when there is space."""
        with contextlib.suppress(FileNotFoundError):
            os.unlink(os.path.join(self.path, files.RESERVE))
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
        """Wait up to PREDECESSOR_SECONDS_MAX for the processes of an earlier supervisor to end.

        If a supervisor is killed, its processes are killed too. They hold their locks and addresses until their last
        thread has ended, which may be in an fsync.
        """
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

    def discard_provisional(self) -> None:
        """If successor.json exists, delete the member, which has never participated in its cluster, and install the
        identity in that file, if it has one (`provisional.discard`). Raises UnusableDataDir."""
        config = self.config
        try:
            provisional.discard(self.path, config.wal_dir, config.store_dir)
        except OSError as error:
            raise cannot_use(error.filename or self.path, error) from error

    def with_identity(self, config: NodeConfig) -> NodeConfig:
        """These settings, with the identity that member.json has now. Raises UnusableDataDir."""
        identity = member_file.read(self.path, files.MEMBER)
        if identity is None or identity.members is None:
            raise UnusableDataDir(Exit.DAMAGED, f"{self.path}/member.json has vanished, or names no members")
        return ownership.with_recorded_identity(owner_of(identity, identity.members, config), config)

    def write_pids(self, pids: Mapping[str, int | str]) -> None:
        """Write pids.json. Errors are ignored, because nothing depends on it."""
        with contextlib.suppress(OSError):
            replace_file(self.path, "pids.json", json.dumps(pids) + "\n", durable=False)

    def _claim(self) -> None:
        """Decide with which identity the node starts, ask the running cluster for one if the node joins, and record it
        in `config` and in member.json. Raises UnusableDataDir."""
        seen = observe_node(self.config)
        decision = decide_without_discarding(seen, self.config)
        self.config = _checked(decision, seen, self.config)
        # An import or a restore runs before this (cluster/startup/opening.py). If one is due now, the directory has
        # changed since.
        if decision.action in (Action.IMPORT, Action.RESTORE):
            raise UnusableDataDir(Exit.UNAVAILABLE, f"{self.path} has changed: {decision.reason}. Start the node again")
        if decision.action is Action.JOIN:
            self._join()
        recorded = seen.identity
        # The receipt records which files of etcd the member has imported or replaced.
        with contextlib.suppress(OSError):  # a full disk must not prevent the start
            etcd_data.renew_receipt(self.config, may_lack_receipt=recorded is not None and recorded.may_lack_receipt)
        if seen.stage is Stage.MIGRATING:  # with a member.json, an older release would start on half-replaced data
            return
        try:
            self._record(recorded)
        except OSError as error:
            raise cannot_write(os.path.join(self.path, files.MEMBER), error) from error

    def _record(self, recorded: Identity | None) -> None:
        """Write member.json, unless it is up to date."""
        identity = Identity.of(self.config)
        if recorded is None:  # epoch first, because a directory with member.json and without epoch counts as damaged
            provisional.mark(self.path)  # a new member may be discarded until it has participated in its cluster
            replace_file(self.path, files.EPOCH, "0\n")
        else:
            identity = identity._replace(adopted=recorded.adopted)
            # A file that still has `restored_wal_dir` is left as it is, unless another field has changed.
            if identity == recorded._replace(restored_wal_dir=None):
                return
        replace_file(self.path, files.MEMBER, identity.encode())

    def _join(self) -> None:
        """Ask the running cluster for the identity that `member add` gave this node, and put it into `config`.

        Raises UnusableDataDir if that fails, except with --auto-join: the node then starts anyway, and later asks the
        cluster to add it.
        """
        from cluster.ipc.join import CannotJoin, NoResponse, join  # loads ZeroMQ

        try:
            self.config = join(self.config)
        except (CannotJoin, NoResponse) as error:
            if not (self.config.auto_join and self.config.peers):
                code = Exit.USAGE if isinstance(error, CannotJoin) else Exit.NO_RESPONSE
                raise UnusableDataDir(code, str(error)) from error


def inspect(config: NodeConfig) -> NodeConfig:
    """The settings with the identity that the directory records. Raises UnusableDataDir where a start would, but takes
    no lock, contacts no peer and writes nothing."""
    seen = observe_node(config)
    decision = decide(seen, config)
    if decision.discard is Discard.IF_ADDED_AGAIN:
        otherwise = decide_without_discarding(seen, config)
        if otherwise.action is Action.REFUSE:
            log.warn(f"unless the cluster has another ID for this member, the start fails: {otherwise.reason}")
    return _checked(decision, seen, config)


def _checked(decision: Decision, seen: Observation, config: NodeConfig) -> NodeConfig:
    """The settings with the identity that `decision` has found in the directory, or unchanged if it has none. Raises
    UnusableDataDir if the decision is a refusal, or if etcd's files there forbid the start."""
    if decision.action is Action.REFUSE:
        raise UnusableDataDir(decision.code, decision.reason) from seen.failure
    if decision.action is Action.IMPORT:
        return _adopted(seen, config)
    if decision.owner is None:
        return config
    check_etcd_data(config)
    for difference in ownership.differences(decision.owner, config, roster.read(config.data_dir)):
        log.warn(difference)
    return ownership.with_recorded_identity(decision.owner, config)


def _adopted(seen: Observation, config: NodeConfig) -> NodeConfig:
    """The settings with the identity of the etcd member whose files are in the directory. Raises UnusableDataDir if
    those files cannot be imported automatically."""
    with _reading_etcd():
        if seen.etcd is not Etcd.DATABASE:
            holder = Path(seen.wal_dir if seen.etcd is Etcd.WAL else seen.data_dir)
            reason = f"{seen.data_dir} has no {files.ETCD_DATABASE}"
            raise UnusableDataDir(Exit.USAGE, etcd_data.import_needed(holder, reason, config))
        owner = etcd_data.adoptable(config)
    if mismatch := ownership.mismatch_reason(owner, config):
        raise UnusableDataDir(Exit.DAMAGED, f"{seen.data_dir} {mismatch}")
    return ownership.with_recorded_identity(owner, config)._replace(name=owner.name)


def check_etcd_data(config: NodeConfig, others: Sequence[Path] = ()) -> None:
    """Check the data of etcd in the directories `others`. If `others` is empty, check the member's own directories.

    Such data is accepted if it is empty, or if the member has imported or replaced it. Raises UnusableDataDir.
    """
    _, identity = recorded_identity(config.data_dir)
    with _reading_etcd():
        etcd_data.check_known(config, others, may_lack_receipt=identity is not None and identity.may_lack_receipt)


@contextlib.contextmanager
def _reading_etcd() -> Iterator[None]:
    """Turn the errors of reading etcd's files into UnusableDataDir."""
    try:
        yield
    except OSError as error:
        raise cannot_use(error.filename, error) from error
    except etcd_files.Refused as refused:
        raise UnusableDataDir(Exit.USAGE, str(refused)) from refused


def begin_restored(config: NodeConfig, snapshot_id: int, *, adopts: bool = False) -> None:
    """Mark an empty data directory as being restored, by writing member.json.restoring. Renaming that marker completes
    the restore. `adopts` says that it is an automatic import of etcd's data. Raises OSError."""
    wal = Path(config.wal_dir)
    if wal.is_relative_to(config.data_dir):  # it moves with the data directory
        wal = wal.relative_to(config.data_dir)
    identity = Identity.of(config)._replace(snapshot_id=snapshot_id, restored_wal_dir=str(wal), adopted=adopts)
    replace_file(config.data_dir, files.MEMBER_RESTORING, identity.encode())
    replace_file(config.data_dir, files.EPOCH, "0\n")
    etcd_data.record_replaced(config)


def record_successor(path: str, successor: NodeConfig | None) -> None:
    """Write successor.json with the identity that is to replace a member which has never participated (provisional.py).
    None means that the directory is to become empty. Raises UnusableDataDir."""
    text = provisional.NO_SUCCESSOR if successor is None else Identity.of(successor).encode()
    try:
        replace_file(path, files.SUCCESSOR, text)
    except OSError as error:
        raise cannot_write(os.path.join(path, files.SUCCESSOR), error) from error


def _create(path: str) -> None:
    if not os.path.isdir(path):
        os.makedirs(path, mode=0o700)
        sync_dir(os.path.dirname(path))


def _make_private(path: str) -> None:
    """Make the data directory inaccessible to other users (mode 0700). Call this only once it is known to be this
    member's: a mistaken --data-dir may be one that other programs need.

    If it has files of etcd that belong to another user, that user must still reach them to go back to etcd. Then only
    the subdirectories store/ and wal/ become private. The member's files beside them have the mode 0600 anyway.
    """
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
    """A file descriptor that holds the lock of the process `name` in this data directory. Raises BlockingIOError while
    an earlier process of that name has not completely ended."""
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


def replace_file(directory: str, name: str, text: str, *, durable: bool = True) -> None:
    """Replace the file `name`. A crash leaves the old or the new content; on return the new one is durable.

    With `durable=False`, nothing is synced. A reader still sees the old or the new content, but after a power failure
    the file may be outdated or incomplete.
    """
    path = os.path.join(directory, name)
    atomic_file.write(f"{path}.new", text.encode(), mode=0o600, sync=durable)
    hit(f"datadir.{name}.before_rename")
    os.rename(f"{path}.new", path)
    hit(f"datadir.{name}.after_rename")
    if durable:
        sync_dir(directory)
