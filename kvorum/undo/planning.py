"""Makes the plan of an undo: compares the range at the target revision with the range now.

The *plan* is a file with one row for each key, which says what to do with it, and a *head* that describes the undo and
is saved last. A function that returns `Steps` is a generator that yields requests and is sent their responses, so that
either client can run it (kvorum._client.steps).
"""

from __future__ import annotations

import logging
from contextlib import ExitStack
from dataclasses import dataclass

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps
from kvorum.core import api
from kvorum.undo import backups, batches, leases, moments
from kvorum.undo.backups import Backup, State
from kvorum.undo.plan_file import UNCHANGED, WRITES, Head, PlanFile, Row
from kvorum.undo.reading import Merge, Stream, differs, newest
from kvorum.undo.results import Difference, UndoError, name
from kvorum.undo.revisions import Revisions
from kvorum.undo.selection import Selection

ATTEMPTS = 5
"""How many times planning is tried if a compaction removes a revision that it is reading."""
_LEASES_MAX = 100_000  # the most leases in Planner's cache

warn = logging.getLogger("kvorum").warning


@dataclass(frozen=True)
class Target:
    """What to undo. Exactly one of `revision` and `time` is set."""

    keys: Selection
    revision: int | None
    time: float | None
    detach: bool
    backup: Backup | None
    overwrite_live: bool = False
    only_backup: bool = False
    """Whether the target must be read from the backup, because the user has chosen one of its histories (--history).

    Each restore begins a new history, in which the cluster's revisions and times may mean something else.
    """
    reverted: Revisions | None = None
    """The revisions to take back, if only chosen ones are. `revision` then is the one before the first of them."""
    only_deletions: bool = False
    """Whether the puts of `reverted` stay. It is for temporary plans without a backup, so encode() omits it."""

    def encode(self) -> str:
        """The selected keys and the reverted revisions as a text, which the plan file stores as Head.prefix.

        Releases up to 0.6.0 cannot revert chosen revisions. The suffix makes them refuse to resume such a plan.
        """
        return self.keys.encode() + (f"@{self.reverted}" if self.reverted else "")


def revision_of(target: Target) -> Steps[tuple[int, bool]]:
    """The target's revision, and whether its keys must be read from the backup even if the cluster has that revision.

    They must if the user has chosen a history of the backup, or if only the backup knows the target's time.
    """
    if target.time is None:
        assert target.revision is not None
        return target.revision, target.only_backup
    try:
        if not target.only_backup:
            return (yield from moments.revision_at(target.time, "--to-revision", warn)), False
    except moments.UnknownTime:
        if target.backup is None:
            # Unlike a diff, an undo does not assume the empty cluster: a mistaken time would delete all its keys.
            if (yield from moments.is_before_first_write(target.time, target.keys.range[0])):
                raise moments.UnknownTime(
                    "that time is before the cluster's first write, so the undo would delete every selected key. If "
                    f"you want that, give --to-revision {moments.EMPTY_REVISION}. To get the keys of an earlier "
                    "cluster, give its archive (--archive)"
                ) from None
            raise
    # Let the backup find the time's revision. Only that number is needed, so the range is a single key.
    with ExitStack() as stack:
        return (yield from open_backup(stack, target, b"\0", b"\0\0", None)).revision, True


def open_backup(stack: ExitStack, target: Target, start: bytes, end: bytes, revision: int | None) -> Steps[State]:
    """Open a range of the target's backup at `revision`, or at the target's time if that is None. `stack` closes it."""
    assert target.backup is not None
    time = target.time if revision is None else None
    live = yield from backups.live_history()
    return (yield from backups.load(stack, target.backup, start, end, revision, time, live))


def make(file: PlanFile, target: Target, revision: int, request_bytes_max: int, *, use_backup: bool) -> Steps[None]:
    """Replace the content of `file` with a plan that puts the target's keys back to `revision`.

    The old keys come from the cluster, or from the backup if the revision is compacted. With `use_backup` they always
    come from the backup. A target time is then looked up in it again, because several of its histories can have the
    same revision number.
    """
    start, end = target.keys.range
    state: State | None = None
    at = target.revision if use_backup else revision  # None opens the backup at the target's time
    with ExitStack() as stack:
        for _ in range(ATTEMPTS):
            header = yield from newest(start, revision)
            if state is None and (use_backup or (yield from is_compacted(start, revision))):
                if target.backup is None:
                    raise needs_backup(revision)
                state = yield from open_backup(stack, target, start, end, at)
                if state.revision != revision:
                    raise UndoError(f"{target.backup.location} has changed while it was read: try again")
            file.clear()
            try:
                yield from Planner(file, target, revision, header, state, request_bytes_max).run(at)
            except errors.Compacted:
                continue
            return
    raise UndoError("the cluster compacts its history faster than the range can be read: try a longer prefix")


def needs_backup(revision: int) -> errors.Compacted:
    return errors.Compacted(
        f"{errors.Compacted.text}: read revision {revision} from a backup, with --archive or --snapshot"
    )


def spare_owners(file: PlanFile, limits: batches.Limits) -> Steps[None]:
    """Make an unfinished plan of release 0.2.0 skip the keys of live leases, as later releases do by default.

    After a crash this starts again, because the head is updated last. A key that has changed since the plan was made is
    not marked: its transaction finds the conflict.
    """
    for batch in batches.pack(file.unwritten(), limits):
        found = yield from batches.read(batch, 0)
        pairs = zip(batch, found, strict=True)
        file.update([leases.sparing_owner(row, kv) for row, kv in pairs if kv.mod_revision == row.mod_revision])
    file.update(overwrite_live=False)


def is_compacted(key: bytes, revision: int) -> Steps[bool]:
    try:
        yield api.get_response(key, revision=revision, count_only=True)
    except errors.Compacted:
        return True
    return False


class Planner:
    """One attempt to make a plan. `state` has the keys at the target revision if they come from a backup."""

    def __init__(
        self,
        file: PlanFile,
        target: Target,
        revision: int,
        header: pb.ResponseHeader,
        state: State | None,
        request_bytes_max: int,
    ) -> None:
        self._file = file
        self._target = target
        self._revision = revision
        self._header = header
        self._state = state
        self._request_bytes_max = request_bytes_max
        self._source = target.backup.location if target.backup and state else ""
        self._verified = state is None
        self._ended: dict[int, bool] = {}  # the cache of _has_ended()
        self._regranted: dict[int, bool] | None = None  # whether each existing lease has reused an ID; read when needed

    def run(self, at: int | None) -> Steps[None]:
        """Compare the range at the target revision with the range now, and write the plan to the file.

        `at` is the revision at which to open the backup, or None for the target's time.
        """
        target = self._target
        header = self._header
        state = self._state
        start, end = target.keys.range
        old = Stream(start, end, self._revision).page if state is None else backups.pages(state)
        merge = Merge(old, Stream(start, end, header.revision).page)
        count = 0
        while pairs := (yield from merge.page()):
            rows = []
            values = []
            for pair in pairs:
                count += 1
                if state is not None:
                    self._compare_with_backup(pair)
                row = yield from self.row(count, pair)
                rows.append(row)
                if pair.old is not None and row.action != UNCHANGED:
                    values.append((count, pair.old.value))
            self._file.add(rows, values)
        if state is not None and not self._verified:
            yield from self._verify_backup(state, at)
        self.save()

    def save(self) -> None:
        """Complete the plan by saving its head."""
        target = self._target
        header = self._header
        self._file.save(
            Head(
                header.cluster_id,
                target.encode(),
                self._revision,
                header.revision,
                target.detach,
                self._source,
                self._verified,
                overwrite_live=target.overwrite_live,
            )
        )

    def row(self, id: int, pair: Difference) -> Steps[Row]:
        """The plan's row for one key, from the pair of its state at the target revision and its present state."""
        key, old, new = pair
        row = Row(id, key, UNCHANGED, new.mod_revision if new else 0, 0, False, 0, new.ByteSize() if new else 0)
        if not differs(pair):
            return row
        if old is None:
            assert new is not None
            row = row._replace(action="delete", lease=new.lease)
        else:
            row = row._replace(action="update" if new else "create", lease=old.lease)
            if old.lease and (yield from self._has_ended(old.lease)):
                # With `detach`, the old value is written without a lease. The key may be in that state already.
                if self._target.detach and new and (new.value, new.lease) == (old.value, 0):
                    return row._replace(action=UNCHANGED)
                row = leases.without_lease(row, self._target.detach)
        if not self._target.overwrite_live:
            row = leases.sparing_owner(row, new)
        if row.action not in WRITES:
            return row
        size = batches.request_bytes(key, old.value if old else None, row.mod_revision, row.attached)
        return row._replace(request_bytes=size, action="too-large" if size > self._request_bytes_max else row.action)

    def _has_ended(self, lease: int) -> Steps[bool]:
        """Whether a lease of the target revision has ended, even if its ID has been granted again. Cached."""
        if lease not in self._ended:
            # A lease in `_regranted` exists, so its TTL is needed only for the comparison with a backup.
            if self._state is None and self._regranted and lease in self._regranted:
                return self._regranted[lease]
            if len(self._ended) >= _LEASES_MAX:
                self._ended.clear()
            ttl = yield from leases.granted_ttl(lease)
            if ttl is not None and self._regranted is None:
                self._regranted = yield from leases.ended_since(self._revision)
            # A granted TTL other than that in the backup also shows that the ID belongs to a new lease.
            former_ttl = self._state.lease_ttl(lease) if self._state else None
            is_regranted = (self._regranted or {}).get(lease, False)
            self._ended[lease] = ttl is None or is_regranted or former_ttl not in (None, ttl)
        return self._ended[lease]

    # ---- does the backup belong to this cluster?

    def check_backup(self) -> Steps[None]:
        """Raise UndoError if the backup is evidently of another cluster. Does nothing if no backup is read.

        run() checks this by itself. This method is for a caller that builds the plan with row() and save().
        """
        if self._state is None:
            return
        merge = Merge(backups.pages(self._state), Stream(*self._target.keys.range, self._header.revision).page)
        while pairs := (yield from merge.page()):
            for pair in pairs:
                self._compare_with_backup(pair)
        if not self._verified:
            yield from self._verify_backup(self._state, self._revision)

    def _compare_with_backup(self, pair: Difference) -> None:
        """Raise UndoError if a key of the backup (`pair.old`) contradicts the present key.

        A key that already existed at the target revision must be in the backup, and equal if it has not changed since.
        One such key marks the backup as verified, and newer keys show nothing. Unlike a comparison of cluster IDs, this
        accepts a restored cluster, which has another ID, and rejects a new cluster with the same ID.
        """
        key, old, new = pair
        if new is None or new.create_revision > self._revision:
            return
        if not old or old.create_revision != new.create_revision or (new.mod_revision <= self._revision and old != new):
            raise UndoError(
                f"{self._source} is a backup of another cluster: it contradicts what this cluster knows about the key "
                f"{name(key)} at revision {self._revision}"
            )
        self._verified = True

    def _verify_backup(self, state: State, at: int | None) -> Steps[None]:
        """Check that the backup belongs to this cluster, when no key of the range has shown that. Raises UndoError.

        An equal cluster ID suffices. Otherwise one of the store's first keys that already existed at the target
        revision is compared with the backup. Without such a key, a backup with another cluster ID is refused, and one
        without an ID stays unverified.
        """
        if state.cluster_id and state.cluster_id == self._header.cluster_id:
            self._verified = True
            return
        try:
            first = yield from Stream(b"\0", b"\0", self._header.revision).page()
        except errors.PermissionDenied:
            first = None
        if witness := next((kv for kv in first or () if kv.create_revision <= self._revision), None):
            with ExitStack() as stack:
                one = yield from open_backup(stack, self._target, witness.key, witness.key + b"\0", at)
                self._compare_with_backup(Difference(witness.key, next(one.kvs(), None), witness))
        elif state.cluster_id:
            raise UndoError(
                f"{self._source} is a backup of the cluster {state.cluster_id:x}, "
                f"but this is the cluster {self._header.cluster_id:x}"
            )
