"""The plan of an undo: what the synchronous and the asyncio client share.

An undo puts keys back to an earlier state, its *target*. Its *plan* lists the writes for that. The plan's file has a
row for each key, and a *head* with the target and the progress. The *guarded* keys are those whose change by somebody
else is a conflict. A method that returns Steps is a generator of requests for either client (kvorum._client.steps).
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from itertools import islice
from typing import Literal, NamedTuple, Self, TypedDict

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.iterators import guarded
from kvorum._client.steps import Steps
from kvorum.core import api
from kvorum.undo import batches, leases, planning, readable, reverting
from kvorum.undo.applying import Applier, Guarded, Progress, count_changed_writes
from kvorum.undo.backups import ArchiveBackup, Backup, Path, SnapshotBackup
from kvorum.undo.plan_file import UNCHANGED, UNKNOWN_REVISION, UNWRITTEN, Head, PlanFile
from kvorum.undo.planning import Target
from kvorum.undo.reading import check_revision, newest
from kvorum.undo.results import Change, ChangedAgain, UndoError
from kvorum.undo.revisions import Revisions
from kvorum.undo.selection import Selection

_REQUEST_BYTES_DEFAULT = 1572864


class UndoOptions(TypedDict, total=False):
    """The options of an undo.

    Args:
      to_revision, to_time: put the keys back as they were then. A time is a datetime or seconds since the epoch.
      revision: instead, take back only these revisions: a number, several, or a text such as "812,815-820". A key that
        another revision has changed again is a conflict. Keys that the user may not read are left out, with a warning.
      exact: select only the key that equals `prefix`.
      ended_leases: what happens to a key whose lease has ended. "skip", the default, leaves it as it is now. "detach"
        restores it without a lease, so that it never expires.
      live_leases: what happens to a key of a live lease, such as a held lock. "skip", the default, leaves it as it is
        now. "overwrite" treats it like any other key, which can give a lock two holders.
      archive, age_identities, snapshot: where to read the target if the cluster has compacted it.
      history: the number of the archive's history to read. A history is the life of a cluster between two restores. By
        default it is the cluster's.
      state_file: keeps the plan and the progress, so that another process can resume. By default they are temporary.
      restart: make a new plan although `state_file` has an unfinished one.
      check_writes: with False, planning needs only read permission, and apply() can be denied halfway.
    """

    to_revision: int | None
    to_time: float | datetime | None
    revision: int | str | Iterable[int] | None
    ended_leases: Literal["skip", "detach"]
    live_leases: Literal["skip", "overwrite"]
    archive: Path | None
    age_identities: Iterable[Path]
    history: int | str | None
    snapshot: Path | None
    state_file: Path | None
    restart: bool
    exact: bool
    check_writes: bool


def target_of(prefix: txn.Key, options: UndoOptions) -> Target:
    """Validate the options of an undo, and return its Target. Raises TypeError or ValueError."""
    if unknown := options.keys() - UndoOptions.__annotations__.keys():
        raise TypeError(f"unknown option {min(unknown)!r}")
    revision = options.get("to_revision")
    moment = options.get("to_time")
    reverted = None
    if (chosen := options.get("revision")) is not None:
        if revision is not None or moment is not None:
            raise ValueError("give only one of revision, to_revision and to_time")
        reverted = Revisions.of(chosen)
        revision = reverted.first - 1
    if (revision is None) == (moment is None):
        raise ValueError("give either a revision or a time")
    if revision is not None:
        check_revision(revision)
    if isinstance(moment, str):
        raise TypeError(f"to_time is a datetime or the seconds since 1970, not {moment!r}")
    seconds = moment.timestamp() if isinstance(moment, datetime) else moment
    if seconds is not None and not 0 < seconds <= time.time():
        raise ValueError("the time is in the future" if seconds > 0 else "the time is before 1970")
    ended_leases = options.get("ended_leases", "skip")
    if ended_leases not in ("skip", "detach"):
        raise ValueError(f"ended_leases is one of skip, detach, not {ended_leases!r}")
    live_leases = options.get("live_leases", "skip")
    if live_leases not in ("skip", "overwrite"):
        raise ValueError(f"live_leases is one of skip, overwrite, not {live_leases!r}")
    archive = options.get("archive")
    snapshot = options.get("snapshot")
    backup: Backup | None = None
    if archive is not None and snapshot is not None:
        raise ValueError("give an archive or a snapshot, not both")
    history = options.get("history")
    if history is not None and archive is None:
        raise ValueError("a history needs an archive")
    if archive is not None:
        backup = ArchiveBackup(
            archive, options.get("age_identities", ()), None if history is None else str(history), planning.warn
        )
    elif snapshot is not None:
        backup = SnapshotBackup(snapshot)
    return Target(
        Selection(txn.to_bytes(prefix), bool(options.get("exact"))),
        revision,
        seconds,
        ended_leases == "detach",
        backup,
        live_leases == "overwrite",
        history is not None,
        reverted,
    )


class LeasedWrites(NamedTuple):
    """The keys that a plan has yet to write and that have a lease.

    `total` is their number. `locks` are those among them that are entries in the queue of a lock or an election.
    """

    total: int
    locks: list[bytes]


class BasePlan:
    """The state and the steps of a Plan, shared by the synchronous and the asyncio version."""

    _file_type = PlanFile

    def __init__(self, state_file: Path | None) -> None:
        self._file = self._file_type(state_file)
        self._limits = batches.Limits(1, 0)
        self._guarded = Guarded(b"", b"")
        self._finished = False
        self._closed = False
        self._is_partial = False  # the user may not read all selected keys
        self._selects_nothing = False  # the reverted revisions wrote none of the keys, or none exists then or now
        self.resumed = False
        """Whether the plan comes from the state file of an earlier run."""
        self.transactions = 0
        """How many transactions the remaining changes need."""

    def _prepare(self, target: Target, restart: bool, check_writes: bool = True) -> Steps[None]:
        """Make a new plan or resume the state file's unfinished one, and count the transactions that it needs.

        `restart` discards an unfinished plan. `check_writes` also checks that the user may make every write. After an
        error, the plan is closed.
        """
        try:
            file = self._file
            revision, use_backup = yield from planning.revision_of(target)
            self._guarded = Guarded(*target.keys.range)
            request_bytes = yield from self._request_bytes()
            if file.head is not None and file.head.started and not restart:
                if target.reverted:
                    self._guard_only_planned(next(file.rows()).key)
                yield from self._check_resumable(target, revision)
                self.resumed = True
            elif target.reverted:
                # A plan for chosen revisions guards only its own keys, and covers only what the user may read.
                parts = yield from readable.parts_of(target.keys)
                self._guard_only_planned(parts[0].start)
                self._selects_nothing = not (yield from reverting.make(file, target, parts, request_bytes))
                if parts != [target.keys]:
                    self._is_partial = True
                    planning.warn("the plan covers only the keys that the user may read")
            else:
                yield from planning.make(file, target, revision, request_bytes, use_backup=use_backup)
                self._selects_nothing = next(file.rows(), None) is None  # an unchanged key has a row too
            yield from self._find_limits(self._guarded.start, request_bytes)
            # A resumed plan of release 0.2.0 does not skip the keys of live leases yet.
            if self._head.overwrite_live is None and not target.overwrite_live:
                yield from planning.spare_owners(file, self._limits)
            yield from self._check_transactions(check_writes=check_writes)
        except BaseException:
            self.close()
            raise

    def _guard_only_planned(self, readable_key: bytes) -> None:
        self._guarded = Guarded(readable_key, b"", only_planned=True)

    def _request_bytes(self) -> Steps[int]:
        hello: pb.HelloResponse = yield api.hello()
        return hello.request_bytes_max or _REQUEST_BYTES_DEFAULT

    def _find_limits(self, readable_key: bytes, request_bytes: int) -> Steps[None]:
        operations = yield from batches.operations_max(readable_key, self.remaining)
        self._limits = self._limits._replace(operations=operations, request_bytes=request_bytes)

    def _check_transactions(self, *, check_writes: bool = True) -> Steps[None]:
        """Count the transactions that remain. With `check_writes`, first check that the user may make them."""
        if check_writes:
            with suppress(errors.NoSpace):  # the plan can still be shown, and its first put fails for the same reason
                yield from batches.check_permissions(batches.pack(self._file.unwritten(), self._limits))
        self.transactions = sum(1 for _ in batches.pack(self._file.unwritten(), self._limits))

    def _check_resumable(self, target: Target, revision: int) -> Steps[None]:
        """Raise UndoError unless the state file's unfinished plan is for this cluster and this target."""
        head = self._head
        if not head.revision:  # the plan of an import has no target revision
            raise UndoError(f"{self._file.path} has an unfinished import. To discard it, give --restart")
        header = yield from newest(self._guarded.start)
        # A plan of release 0.2.0 has not recorded this option, so it matches either value.
        overwrite = target.overwrite_live if head.overwrite_live is None else head.overwrite_live
        if (head.cluster_id, head.prefix) != (header.cluster_id, target.encode()):
            problem = "of another cluster or prefix"
            if target.reverted or head.prefix != self._keys.encode():
                problem = "of another cluster, or of other keys or revisions"
            elif target.keys.exact or Selection.decode(head.prefix).exact:
                problem = "of another cluster or of other keys"
        elif header.revision < max(head.base_revision, head.last_revision):
            problem = "from before the cluster was restored"
        elif (head.revision, head.detach) != (revision, target.detach) or overwrite != target.overwrite_live:
            moment = "" if target.reverted else f"--to-revision {head.revision} "
            problem = (
                f"with another target. To resume it, give {moment}"
                f"--ended-leases {'detach' if head.detach else 'skip'} "
                f"--live-leases {'overwrite' if overwrite else 'skip'}"
            )
        else:
            return
        raise UndoError(f"{self._file.path} has an unfinished undo {problem}. To discard it, give --restart")

    def _fits_cluster(self) -> Steps[bool]:
        """Whether the plan can belong to the connected cluster. An override that reads the history can raise Compacted.

        False if the cluster has another ID, or is behind the plan's revisions, as after a restore.
        """
        header = yield from newest(self._guarded.start)
        reached = max(self.base_revision, self.last_revision)
        return header.cluster_id == self._head.cluster_id and header.revision >= reached

    def _refuse_known_conflicts(self) -> None:
        """Raise ChangedAgain if the plan lists a conflict and has not been started.

        Once the plan has been started, its conflicts are those that the caller chose to skip.
        """
        if (
            not self._finished
            and not self._head.started
            and (row := next(self._file.rows("action = 'conflict'"), None))
        ):
            raise ChangedAgain(row.key)

    def _accept_known_conflicts(self) -> None:
        """Mark the plan as started, so that apply() skips the listed conflicts but still stops at a new one."""
        self._file.update(started=True)

    def _apply(self, skip_conflicts: bool, progress: Progress | None) -> Steps[None]:
        if not skip_conflicts:
            self._refuse_known_conflicts()
        # A resumed plan runs even if no write remains, to check that its earlier writes are still there.
        if not self._finished and (self.remaining or self.resumed):
            if not self._head.started:
                self._file.update(started=True)
            yield from Applier(self._file, self._limits, skip_conflicts, self._guarded).run(progress)
        self._finished = True

    def _settle(self) -> Steps[None]:
        """Find out whether the transaction whose outcome is unknown has taken effect, and if so record it as done.

        No key is written.
        """
        yield from Applier(self._file, self._limits, False, self._guarded).settle()

    def _count_changed_writes(self) -> Steps[int]:
        return count_changed_writes(self._file)

    @property
    def _keys(self) -> Selection:
        """A selection that includes every key of the plan."""
        return Selection.decode(self._head.prefix)

    @property
    def _reverted_parts(self) -> list[Selection]:
        """The selections of the undos that take back the plan's writes, in the order in which to run them."""
        return [self._keys]

    def _unwritten_keys(self) -> Iterator[bytes]:
        return (row.key for row in self._file.unwritten())

    def _written_keys(self) -> Iterator[bytes]:
        return (row.key for row in self._file.rows("done"))

    @property
    def _has_written_leased_keys(self) -> bool:
        return bool(self._file.count("done AND lease AND NOT lease_ended"))

    def _leased_writes(self) -> LeasedWrites:
        leased = f"{UNWRITTEN} AND lease AND NOT lease_ended"
        locks = [row.key for row in self._file.rows(leased) if leases.is_named_after(row.key, row.lease)]
        return LeasedWrites(self._file.count(leased), locks)

    @property
    def _is_reversible(self) -> bool:
        """Whether a default undo, which skips the keys of live leases and locks, could take back any write so far."""
        return any(
            not row.attached and not (row.lease and leases.is_named_after(row.key, row.lease))
            for row in self._file.rows("done")
        )

    def _unaccounted_key(self) -> bytes | None:
        """A key that the plan may have written at an unknown revision, or None.

        That is a key of the transaction whose outcome is unknown, or a deleted key whose revision was not recorded.
        Reverting `written_revisions` would not take that write back.
        """
        first, last, _ = self._head.pending or (0, 0, 0)
        # Of the rows that are done at an unknown revision, only deletions count: a put's row keeps the revision as its
        # mod revision, which `written_revisions` uses.
        deleted = f"done = {UNKNOWN_REVISION} AND action = 'delete'"
        pending = f"id BETWEEN {first} AND {last} AND {UNWRITTEN}"
        return next((row.key for row in self._file.rows(f"({deleted} OR {pending})")), None)

    @property
    def _head(self) -> Head:
        assert self._file.head is not None
        return self._file.head

    @property
    def revision(self) -> int:
        """The revision whose state the plan restores. If chosen revisions are taken back, the one before the first."""
        return self._head.revision

    @property
    def base_revision(self) -> int:
        """The revision at which the plan was made."""
        return self._head.base_revision

    @property
    def last_revision(self) -> int:
        """The revision of the undo's newest write, or 0."""
        return self._head.last_revision

    @property
    def written_revisions(self) -> list[int]:
        """The revisions that are known to be the plan's writes. Pass them as `revision` to revert it."""
        return self._file.written_revisions()

    @property
    def source(self) -> str:
        """The archive or snapshot that the target was read from. Empty if the cluster had it."""
        return self._head.source

    @property
    def verified(self) -> bool:
        """Whether the target is known to be a past state of this cluster.

        False if nothing shows whether `source` is a backup of this cluster.
        """
        return self._head.verified

    @property
    def counts(self) -> dict[str, int]:
        """The number of keys for each action that occurs."""
        return self._file.counts()

    @property
    def remaining(self) -> int:
        """The number of keys that are not known to be written yet."""
        return self._file.count(UNWRITTEN)

    @property
    def in_doubt(self) -> bool:
        """Whether a transaction has an unknown outcome. Its keys count as remaining until apply() finds out."""
        return self._head.pending is not None

    @guarded
    def changes(self) -> Iterator[Change]:
        """Every key that differs from the target, in key order."""
        yield from self._changes(f"action != '{UNCHANGED}'")

    def _first_changes(self, count: int) -> list[Change]:
        """The first `count` changes of each action, in key order."""
        return sorted(
            change for action in self.counts for change in islice(self._changes(f"action = '{action}'"), count)
        )

    def _changes(self, condition: str) -> Iterator[Change]:
        for row in self._file.rows_by_key(condition):
            value = self._file.value(row)
            yield Change(row.key, row.action, value, row.lease, bool(row.lease_ended), bool(row.done))  # type: ignore[arg-type]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the plan. Its state file is removed, unless apply() has begun and not finished."""
        if not self._closed:
            self._closed = True
            head = self._file.head
            self._file.close(remove=self._finished or head is None or not head.started)
