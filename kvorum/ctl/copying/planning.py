"""The plan of a copy or a move.

Each source key has a *pair* of rows, instead of rows in key order:

    ID 2n - 1   the destination: create or update
    ID 2n       the source: delete for a move. A copy leaves it unchanged, and only checks it for conflicts

A move deletes a source only in the transaction that writes its destination, and that transaction compares both. Two
rules ensure this: no batch splits a pair (Limits.together), and a skipped row takes its partner with it (_PairFile). So
after a crash at any point, each value is at its source or at its destination.

The plan is temporary. The next run finds the keys that are still to be moved, or that are not copied yet.

A function that returns `Steps` is a generator that yields requests and receives their responses (kvorum._client.steps).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.interfaces import SyncClient
from kvorum._client.steps import Steps, run
from kvorum.core import api
from kvorum.ctl.base.temporary_plan import TemporaryPlan
from kvorum.ctl.copying.transfer import MissingSource, Transfer
from kvorum.undo import batches, leases, planning, readable
from kvorum.undo.applying import Guarded, Progress
from kvorum.undo.effects import content
from kvorum.undo.plan_file import UNCHANGED, UNWRITTEN, WRITES, Head, PlanFile, Row
from kvorum.undo.reading import Stream, look_up, newest
from kvorum.undo.results import UndoError, name
from kvorum.undo.selection import Selection

_IS_DESTINATION = "id % 2"


class _PairFile(PlanFile):
    """A plan file in which a row's partner is left unchanged once the row is skipped."""

    def update(self, rows: Iterable[Row] = (), **fields: Any) -> None:
        changed = {row.id: row for row in rows}
        for row in list(changed.values()):
            if row.action not in WRITES:
                partner_id = row.id + 1 if row.id % 2 else row.id - 1
                for partner in self.rows(f"id = {partner_id} AND {UNWRITTEN}"):
                    changed.setdefault(partner_id, partner._replace(action=UNCHANGED))
        super().update(changed.values(), **fields)


class TransferPlan(TemporaryPlan):
    """The plan of a copy or a move. A destination that exists and is not to be overwritten is listed as a conflict."""

    _file_type = _PairFile

    def __init__(self, client: SyncClient, transfer: Transfer) -> None:
        super().__init__(client)
        self.transfer = transfer
        self._guarded = Guarded(transfer.source.key, b"", only_planned=True)
        self._limits = self._limits._replace(together=2 if transfer.is_move else 1)
        self._needs_two_undos = False
        self.selected = 0
        """The number of source keys."""
        self.occupied = 0
        """The number of keys that the destination had when the plan was made."""
        self.unrelated = 0
        """The number of those that have no counterpart in the source."""
        self.newcomer: bytes | None = None
        """After apply(): a key that was created in the source after the plan was made, and so is not included."""

    def prepare(self, *, check_writes: bool = True) -> None:
        """Make the plan. With `check_writes`, also check that the user may make every write.

        After an error, the plan is closed. Raises Mistake if the source or the destination cannot be used.
        """
        try:
            run(self._client, self._prepare_transfer(check_writes))
        except BaseException:
            self.close()
            raise

    @property
    def existing_key(self) -> bytes | None:
        """Before apply(): the first destination key that is skipped because it has another value, or None."""
        return next((row.key for row in self._file.rows("action = 'conflict'")), None)

    @property
    def withheld(self) -> int:
        """The number of keys that are skipped for their size or a lease, and that the user would miss.

        Like an export, a copy of a prefix is complete without the source's locks and registrations, unless it has no
        other keys.
        """
        counts = self.counts
        leased = counts.get("lease-live", 0) + counts.get("lease-ended", 0)
        if not self.transfer.is_move and leased < self.selected:
            leased = self._file.count(f"action = 'lease-live' AND {_IS_DESTINATION}")
        return leased + counts.get("too-large", 0)

    @property
    def _reverted_parts(self) -> list[Selection]:
        """One selection, unless the user may not read all of it on etcd, where an undo cannot find the readable parts.

        The source is then put back before the destination is removed.
        """
        return [self.transfer.source, self.transfer.target] if self._needs_two_undos else [self._keys]

    def _prepare_transfer(self, check_writes: bool = True) -> Steps[None]:
        self.transfer.check_names()
        yield from self._make()
        is_etcd = not (yield from self._find_request_limits(self.transfer.source.key))
        self._needs_two_undos = is_etcd and not (yield from readable.is_readable(self.transfer.written))
        oversized = self._file.rows(f"{UNWRITTEN} AND request_bytes > {self._limits.request_bytes}")
        self._file.update(row._replace(action="too-large") for row in oversized)
        yield from self._check_transactions(check_writes=check_writes)

    def _make(self) -> Steps[None]:
        """Fill the plan file from the newest revision. Starts again if that gets compacted."""
        transfer = self.transfer
        for role, side in ("source", transfer.source), ("destination", transfer.target):
            if not (yield from readable.is_readable(side)):
                denied = errors.PermissionDenied
                raise denied(f"{denied.text}: the user may not read the {role} {name(side.key)}")
        for _ in range(planning.ATTEMPTS):
            header = yield from newest(transfer.source.key)
            self._file.clear()
            try:
                yield from self._add_rows(header.revision)
            except errors.Compacted:
                continue
            if not self.selected:
                raise (yield from self._missing_source())
            # A conflict's record also applies to a repetition with other options.
            names = replace(transfer, overwrite=False, overwrite_live=False, force=False)
            checksum = hashlib.sha256(repr(names).encode()).hexdigest()
            keys = transfer.written.encode()
            self._file.save(Head(header.cluster_id, keys, 0, header.revision, False, checksum, verified=True))
            return
        raise UndoError("the cluster compacts its history faster than the range can be read: try a longer prefix")

    def _add_rows(self, revision: int) -> Steps[None]:
        """Add the rows of each source key of `revision`, and count the keys on both sides."""
        transfer = self.transfer
        self.selected = 0
        self.occupied = yield from _count(transfer.target, revision)
        self.unrelated = self.occupied
        stream = Stream(*transfer.source.range, revision)
        while (page := (yield from stream.page())) is not None:
            sources = list(page)
            transfer.check_neighbours(kv.key for kv in sources)
            found: list[pb.KeyValue | None] = [None] * len(sources)
            if self.occupied:
                found = yield from look_up([transfer.renamed(kv.key) for kv in sources], revision)
            rows = []
            values = []
            for source, present in zip(sources, found, strict=True):
                self.selected += 1
                self.unrelated -= present is not None
                id = 2 * self.selected - 1
                pair = _rows(id, source, present, transfer)
                rows += pair
                if pair[0].action in WRITES:
                    values.append((id, source.value))
            self._file.add(rows, values)

    def _missing_source(self) -> Steps[MissingSource]:
        """The error for a source without keys."""
        source = self.transfer.source
        text = f"there is no key {name(source.key)}" if source.exact else f"no key starts with {name(source.key)}"
        try:
            is_prefix = source.exact and bool((yield from _count(Selection(source.key))))
        except errors.PermissionDenied:  # the user may read only the one key
            is_prefix = False
        if self.transfer.is_move and self.occupied and not is_prefix:
            text += ". The destination exists, so an earlier move may have finished"
        elif not is_prefix:
            text += ". Check the source's name"
        return MissingSource(text, is_prefix=is_prefix)

    def _apply(self, skip_conflicts: bool, progress: Progress | None) -> Steps[None]:
        """Make the writes, and then look for a key that has appeared in the source."""
        yield from super()._apply(skip_conflicts, progress)
        if not self.transfer.source.exact:
            start, end = self.transfer.source.range
            after_plan = self.base_revision + 1
            created = yield api.get_range_response(start, end, min_create_revision=after_plan, limit=1, keys_only=True)
            self.newcomer = created.kvs[0].key if created.kvs else None


def _count(keys: Selection, revision: int = 0) -> Steps[int]:
    if keys.exact:
        response: pb.RangeResponse = yield api.get_response(keys.key, revision=revision, count_only=True)
    else:
        response = yield api.get_range_response(*keys.range, revision=revision, count_only=True)
    return response.count


def _rows(id: int, source: pb.KeyValue, present: pb.KeyValue | None, transfer: Transfer) -> list[Row]:
    """The pair of rows for one source key, or only the row of the key for which it is skipped.

    `present` is the key at the destination. The destination gets the source's lease, so no write makes a leased value
    permanent, or lets a permanent one expire. The first row's `request_bytes` are those of the whole pair.
    """
    key = transfer.renamed(source.key)
    origin = Row(id + 1, source.key, UNCHANGED, source.mod_revision, source.lease, False, 0, source.ByteSize())
    # The rank in the queue of a lock or an election is the create revision, which no write can carry over.
    if source.lease and (not transfer.overwrite_live or leases.is_named_after(source.key, source.lease)):
        return [origin._replace(action="lease-live")]
    target = Row(id, key, "create", 0, source.lease, False, 0, 0)
    if present is not None:
        target = target._replace(action="update", mod_revision=present.mod_revision, stored_bytes=present.ByteSize())
        if content(present) == content(source):
            if not transfer.is_move:
                return [target._replace(action=UNCHANGED), origin]
        elif present.lease and (not transfer.overwrite_live or leases.is_named_after(key, present.lease)):
            return [target._replace(action="lease-live", lease=present.lease)]
        elif not transfer.overwrite:
            return [target._replace(action="conflict", lease=0)]
    size = batches.request_bytes(key, source.value, target.mod_revision, source.lease)
    if transfer.is_move:
        size += batches.request_bytes(source.key, None, source.mod_revision, 0)
        origin = origin._replace(action="delete")
    return [target._replace(request_bytes=size), origin]
