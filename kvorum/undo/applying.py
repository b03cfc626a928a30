"""Applies a plan, in transactions that compare the mod revision of every key that they write.

    check the whole range ──▶ [ record "pending" ──▶ transaction ──▶ record "done" ] ... ──▶ check ──▶ last transaction

A plan has one row for each key (plan_file.py), and a batch is the rows that one transaction writes. A function that
returns `Steps` is a generator: it yields requests, and a client sends it their responses (kvorum._client.steps).

The comparisons alone guarantee that nobody's write is overwritten. The checks find changes to the other keys of the
range, and find conflicts before anything is written. A run counts the writes of earlier runs only if they are still
there.

A crash is harmless at any point. A transaction is recorded as pending before it is sent, and only one is pending. The
next run finds out from the cluster whether it took effect (settle). If it is still on its way, it and its repetition
have the same comparisons, so only one of them takes effect. The exception is a transaction that only creates keys:
once somebody has deleted them all, its comparisons hold again, and only the history shows that it took effect.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice, takewhile
from time import monotonic
from typing import NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps, WatchOnce
from kvorum.core import api
from kvorum.undo import batches, leases
from kvorum.undo.plan_file import UNWRITTEN, WRITTEN, Head, PlanFile, Row
from kvorum.undo.planning import warn
from kvorum.undo.reading import LOOKUP_KEYS, Merge, Stream, look_up, newest
from kvorum.undo.results import Conflict, Difference, UndoError, name
from kvorum.undo.selection import Selection

HISTORY_SECONDS = 2.0
"""How long to wait for a watch to deliver a past event. A watch does not report that there is none."""

Progress = Callable[[int, int], object]


class Guarded(NamedTuple):
    """The keys whose change by somebody else is a conflict: all of [start, end).

    With `only_planned`, only the keys that have a row in the plan are guarded. `start` is then just a key that the user
    may read, for requests that ask for the newest revision.
    """

    start: bytes
    end: bytes
    only_planned: bool = False


def count_changed_writes(file: PlanFile) -> Steps[int]:
    """The number of the plan's written keys that have been changed or deleted since."""
    count = 0
    written = file.rows(WRITTEN)
    while rows := list(islice(written, LOOKUP_KEYS)):
        count += len((yield from _changed(rows)))
    return count


def _changed(rows: list[Row]) -> Steps[list[tuple[Row, pb.KeyValue | None]]]:
    """The rows whose key no longer has the row's mod revision, each with the present key, or None if it is deleted."""
    found = yield from look_up([row.key for row in rows], 0, keys_only=True)
    pairs = zip(rows, found, strict=True)
    return [(row, kv) for row, kv in pairs if row.mod_revision != (kv.mod_revision if kv else 0)]


class Applier:
    """Writes the rows of a plan to the cluster. An instance is one run, which continues where the last one stopped."""

    def __init__(self, file: PlanFile, limits: batches.Limits, skip_conflicts: bool, guarded: Guarded) -> None:
        self._file = file
        self._limits = limits
        self._skip_conflicts = skip_conflicts
        self._start, self._end, self._only_planned = guarded
        self._checked = self._head.base_revision  # up to this revision, nobody else has changed the range
        self._ends = leases.Ends(file.leases(), self._head.revision, self._head.base_revision - 1)
        self._seen = 0  # the newest revision that is known to exist

    @property
    def _head(self) -> Head:
        assert self._file.head is not None
        return self._file.head

    def run(self, progress: Progress | None) -> Steps[None]:
        """Write the plan's remaining rows. The range is checked before the first transaction and before the last."""
        file = self._file
        self._seen = (yield from newest(self._start)).revision
        yield from self.settle()
        yield from self.check()
        yield from self._discount_lost_writes()
        after = 0  # the ID of the last row that this run has written
        done = file.count(WRITTEN)
        last = file.last_unwritten()
        check_due = False  # whether a transaction has been written since the last check
        total = done + file.count(UNWRITTEN)
        while batch := self._next_batch(after):
            if progress is not None:
                progress(done, total)
            if check_due and batch[-1].id == last:
                check_due = False
                yield from self.check()  # this can find the batch already written, so the loop reads it again
            elif (yield from self._write(batch)):
                after = batch[-1].id
                done += len(batch)
                check_due = True
        if progress is not None:
            progress(total, total)

    def _next_batch(self, after: int) -> list[Row]:
        """The rows of the next transaction: the pending ones if there are any, otherwise unwritten ones after row
        `after`."""
        if pending := self._pending():
            return pending
        if self._head.pending is not None:  # all its keys are skipped now
            self._file.update(pending=None)
        return next(batches.pack(self._file.unwritten(after), self._limits), [])

    def _pending(self) -> list[Row]:
        """The unwritten rows of the transaction whose outcome is unknown. Empty if there is no such transaction."""
        if self._head.pending is None:
            return []
        first, last, _ = self._head.pending
        return list(takewhile(lambda row: row.id <= last, self._file.unwritten(first - 1)))

    def _write(self, batch: list[Row]) -> Steps[bool]:
        """Write a batch of rows in one transaction, and record the outcome in the plan file.

        Returns True if the batch is now written, also by an earlier attempt whose outcome was unknown. Returns False if
        the caller must build the batch again, because a lease has ended, the member has refused its size, or keys that
        somebody else has changed are now skipped. Unless conflicts are skipped, such a key raises Conflict.
        """
        file = self._file
        # If an earlier attempt is pending, it may have taken effect. So settle() is asked before the rows are changed.
        repeated = self._head.pending is not None
        if any(row.attached for row in batch):
            yield from self._ends.update()
            if repeated and self._ends.found and (yield from self.settle()):
                return True
            if self._drop_leases(batch, self._ends.found):
                return False
        if not repeated:
            file.update(pending=(batch[0].id, batch[-1].id, self._seen))
        try:
            response: pb.TxnResponse = yield batches.transaction(batch, file.values(batch))
        except errors.Ambiguous:  # also etcd's NoSpace: the batch stays pending
            raise
        except errors.LeaseNotFound:
            if repeated and (yield from self.settle()):
                return True
            file.update(pending=None)
            # The error does not say which lease has ended. The next attempt detaches or skips the rows of those found.
            for lease in {row.attached for row in batch} - {0}:
                if (yield from leases.granted_ttl(lease)) is None:
                    self._ends.found.add(lease)
            return False
        except (errors.TooManyOps, errors.RequestTooLarge, errors.ExaminesTooMuch) as error:
            file.update(pending=None)
            if len(batch) == self._limits.together:
                raise UndoError(f"cannot write {name(batch[0].key)}: {error.text}") from error
            self._limits = self._limits._replace(operations=len(batch) // 2)  # this member has lower limits
            return False
        except errors.Refused, errors.Unavailable:  # this attempt had no effect, but an earlier one may have had
            if not repeated:
                file.update(pending=None)
            raise
        self._seen = response.header.revision
        if response.succeeded:
            self._record(batch, self._seen)
            return True
        if repeated and (yield from self.settle()):
            return True
        # A comparison has failed: find the keys that somebody else has changed.
        file.update(pending=None)
        found = yield from batches.read(batch, 0)
        changed = [(row, kv) for row, kv in zip(batch, found, strict=True) if kv.mod_revision != row.mod_revision]
        if changed and not self._skip_conflicts:
            row, kv = changed[0]
            raise Conflict(row.key, row.mod_revision, kv.mod_revision)
        file.update(row._replace(action="conflict") for row, _ in changed)
        return False

    def _record(self, batch: list[Row], revision: int, *, is_own: bool = True) -> None:
        """Mark the batch as written at `revision`. Without `is_own`, another client may have made that revision.

        If the plan's own write directly follows the last checked revision, the range needs no new check for it.
        """
        self._file.record(batch[0].id, batch[-1].id, revision, is_own=is_own)
        if is_own and revision == self._checked + 1:
            self._checked = revision

    # ---- leases

    def _drop_leases(self, batch: list[Row], ended: set[int]) -> bool:
        """Update the rows whose lease is in `ended`: if the plan has `detach`, they will be written without a lease,
        and otherwise skipped. Returns whether there were any."""
        rows = [leases.without_lease(row, self._head.detach) for row in batch if row.attached in ended]
        if rows:
            self._file.update(rows)
        return bool(rows)

    # ---- changes by others

    def check(self) -> Steps[None]:
        """Raise Conflict if somebody else has changed a guarded key. Does nothing if conflicts are skipped.

        A pending transaction that turns out to have taken effect is recorded as done, and is no conflict.
        """
        while not self._skip_conflicts:
            self._seen = (yield from newest(self._start)).revision
            if self._seen == self._checked:
                return
            try:
                conflict = yield from self._first_conflict(self._seen)
            except errors.Compacted:  # check again at a newer revision
                continue
            if conflict is None:
                self._checked = self._seen
                return
            if not (yield from self.settle()):  # the pending transaction can have arrived late
                raise conflict

    def _discount_lost_writes(self) -> Steps[None]:
        """Mark a written row as skipped if somebody has changed its key since, or its lease has ended.

        Unless conflicts are skipped, a changed key raises Conflict instead. If they are, a key that was only written
        again with the planned value and lease still counts as written.
        """
        written = self._file.rows(WRITTEN)
        ttls: dict[int, int | None] = {}  # by lease, which saves a request for each of its further keys
        while rows := list(islice(written, LOOKUP_KEYS)):
            lost = []
            rewritten = []
            for row, kv in (yield from _changed(rows)):
                if kv is None and row.attached and row.attached not in ttls:
                    ttls[row.attached] = yield from leases.granted_ttl(row.attached)
                if kv is None and row.attached and not ttls[row.attached]:
                    lost.append(leases.without_lease(row, detach=False))
                elif not self._skip_conflicts:
                    raise Conflict(row.key, row.mod_revision, kv.mod_revision if kv else 0)
                elif kv and row.action != "delete":
                    rewritten.append(row)
                else:
                    lost.append(row._replace(action="conflict"))
            found = yield from look_up([row.key for row in rewritten], 0)
            for row, kv in zip(rewritten, found, strict=True):
                if kv is None or (kv.value, kv.lease) != (self._file.value(row), row.attached):
                    lost.append(row._replace(action="conflict"))
            if lost:
                self._file.update(lost)

    def _first_conflict(self, revision: int) -> Steps[Conflict | None]:
        """The conflict of the first guarded key that is not as the plan expects at `revision`, or None."""
        rows = self._file.rows()

        def expected() -> Steps[list[pb.KeyValue] | None]:
            """The next page of the plan's rows, as the KeyValues that the cluster should have.

            Two fields are reused as flags. `version` is 1 if the plan skips the key, so that a change is no conflict.
            `lease` is set if the plan has written the key with that lease, so that its expiry is no conflict.
            """
            yield None  # sends no request; it makes this function a generator, and is a cancellation point
            return [
                pb.KeyValue(
                    key=row.key,
                    mod_revision=row.mod_revision,
                    version=int(row.action in ("lease-live", "lease-ended", "too-large", "conflict")),
                    lease=row.attached if row.done else 0,
                )
                for row in islice(rows, 1000)
            ] or None

        def only_planned() -> Steps[list[Difference]]:
            """The next page of the plan's rows, each with its present key. The rows may be in any order."""
            page = (yield from expected()) or []
            present = yield from look_up([kv.key for kv in page], revision, keys_only=True)
            return [Difference(old.key, old, new) for old, new in zip(page, present, strict=True)]

        whole_range = Merge(expected, Stream(self._start, self._end, revision, keys_only=True).page).page
        next_pairs = only_planned if self._only_planned else whole_range
        absent = pb.KeyValue()
        expired = 0  # the lease that was last found ended, which saves a request for each of its further keys
        while pairs := (yield from next_pairs()):
            for key, planned, found in pairs:
                old, new = planned or absent, found or absent
                if old.mod_revision == new.mod_revision or old.version:
                    continue
                if old.lease and not found and (old.lease == expired or not (yield from leases.granted_ttl(old.lease))):
                    expired = old.lease
                    continue
                return Conflict(key, old.mod_revision, new.mod_revision)
        return None

    # ---- a transaction whose outcome is unknown

    def settle(self) -> Steps[bool]:
        """Record the pending transaction as done if it has taken effect, and return whether it has.

        Otherwise it stays pending.
        """
        batch = self._pending()
        if not batch:
            return False
        revision = yield from self._revision_of(batch)
        if revision:
            self._record(batch, revision, is_own=(yield from self._is_own(batch, revision)))
        return bool(revision)

    def _is_own(self, batch: list[Row], revision: int) -> Steps[bool]:
        """Whether `revision`, at which the batch's writes were found, is the plan's own transaction and nothing more.

        A batch with a put is recognized by its values. With only deletions, somebody else can have deleted the same
        keys, one by one or together with others. So the range must have lost exactly these keys at `revision`.
        """
        if any(row.action != "delete" for row in batch):
            return True
        start, end = Selection.decode(self._head.prefix).range
        try:
            before = yield api.get_range_response(start, end, revision=revision - 1, count_only=True)
            after = yield api.get_range_response(start, end, revision=revision, count_only=True)
            return before.count - after.count == len(batch) and (yield from self._written_at(batch, revision))
        except errors.Compacted, errors.PermissionDenied:
            return False

    def _revision_of(self, batch: list[Row]) -> Steps[int]:
        """The revision at which the pending batch took effect, or 0 if nothing shows that it did.

        Two candidates are verified against the history: the oldest mod revision of the keys that the batch puts, and
        the first change of its first key since it was sent. If the history is compacted, the present values decide. If
        the batch only deletes and all its keys are gone, the newest revision stands in for one that cannot be found.
        """
        assert self._head.pending is not None
        before = self._head.pending[2]  # a revision from before the transaction was sent
        found = yield from batches.read(batch, 0)
        now = (yield from newest(self._start)).revision
        pairs = list(zip(batch, found, strict=True))
        # It has not taken effect if nothing was written since, or if one of its existing keys is still unchanged.
        if now == before or any(row.mod_revision and row.mod_revision == kv.mod_revision for row, kv in pairs):
            return 0
        puts = [(row, kv) for row, kv in pairs if row.action != "delete"]
        # Later writes only raise a mod revision, so if any key still has the transaction's, it is the lowest.
        oldest = min((kv.mod_revision for _, kv in puts if kv.mod_revision), default=0)
        try:
            if oldest and (yield from self._written_at(batch, oldest)):
                return oldest
            response = yield WatchOnce(batch[0].key, monotonic() + HISTORY_SECONDS, {"start_revision": before + 1})
            if response is not None and response.events:
                revision: int = response.events[0].mod_revision
                return revision if (yield from self._written_at(batch, revision)) else 0
        except errors.Compacted:
            # Without history, two planned values in one revision are taken as proof.
            witnesses = [row for row, kv in puts if oldest and kv.mod_revision == oldest]
            if len(witnesses) >= min(2, len(puts)) > 0 and (yield from self._have_values(witnesses, oldest, 0)):
                return oldest
            if not any(row.mod_revision or kv.mod_revision for row, kv in pairs):
                warn(
                    f"the history is compacted, so nothing shows whether the interrupted transaction created "
                    f"{name(batch[0].key)} and somebody has deleted it since: it counts as not written"
                )
        return now if not puts and not any(kv.mod_revision for kv in found) else 0

    def _written_at(self, batch: list[Row], revision: int) -> Steps[bool]:
        """Whether `revision` has changed each of the batch's keys from its planned state to its planned result."""
        before = yield from batches.read(batch, revision - 1)
        after = yield from batches.read(batch, revision)
        for row, old, new in zip(batch, before, after, strict=True):
            if (old.mod_revision, new.mod_revision) != (row.mod_revision, 0 if row.action == "delete" else revision):
                return False
        return (yield from self._have_values([row for row in batch if row.action != "delete"], revision, revision))

    def _have_values(self, rows: list[Row], mod_revision: int, revision: int) -> Steps[bool]:
        """Whether each row's key has the planned value and lease, and was last written at `mod_revision`.

        The keys are read at `revision`, or at the newest for 0.
        """
        for row in rows:
            value, meta = yield api.get(row.key, revision=revision)
            if value != self._file.value(row) or (meta.mod_revision, meta.lease_id) != (mod_revision, row.attached):
                return False
        return True
