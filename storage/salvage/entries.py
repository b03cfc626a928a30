"""Applies the log's later entries to a salvaged store, and tracks how its losses spread.

    entry ──▶ each request that depends on lost data makes the keys that it can write unknown
          ──▶ the state machine applies the entry
          ──▶ every other put makes its key known again

So the outcome of an *undecided* request, whichever branch the state machine takes for it, never reaches the result.
Whether it has advanced the revision is unknown too, so later comparisons with later revisions are also undecided.

If users, leases, sessions or the record of applied proposals are incomplete, any request may have been rejected or
skipped. From then on the replay is *blind*: nothing is applied, and all requests are undecided.

A key is *unknown* if not even its existence is known (storage/salvage/losses.py). A request is *undecided* if its
outcome depends on lost data. A *valueless* key exists, but its value is unreadable. An *inexact* key has an unknown
version and create revision. Revisions after `losses.exact_until` may have had other numbers in the original store.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from storage import protobuf, row_keys
from storage.engine.base import Batch
from storage.keyspace import Keyspace
from storage.log.entry import Entry, EntryKind
from storage.proposal_format import PROPOSAL_HEAD
from storage.requests.ops import Compare, Delete, Get, Op, Put, Txn
from storage.salvage.latest import AUTH_ENABLED
from storage.salvage.losses import AUTH, LEASES, Losses, Range, only
from storage.state import methods

_EDITS_USERS = {
    row.parsed
    for method, row in methods.STORE_METHODS.items()
    if row.write is not None and wire.Method(method).name.startswith(("USER_", "ROLE_"))
}


class EntryReplay:
    def __init__(self, keyspace: Keyspace, losses: Losses) -> None:
        self._keyspace = keyspace
        self._losses = losses
        self.revisions_in_doubt = 0
        """The most by which the original store's revision can exceed the salvaged keyspace's."""

    def apply(self, entry: Entry) -> None:
        """Apply one log entry, and update the losses. Call this for each entry in order.

        Keys that an undecided request can write become unknown, and other puts make their keys known again. If the
        replay is blind, the entry is not applied, and all that it can change is recorded as lost.
        """
        keyspace = self._keyspace
        losses = self._losses
        requests = [] if entry.kind == EntryKind.CONFIG else list(_requests(entry.data))
        if entry.index in losses.uncommitted:  # the cluster may have discarded this entry
            for request in requests:
                for keys in _written(request):
                    losses.unconfirmed.add(keys)
        undecided: list[Range] = []
        for request in requests:
            self._spread_losses(entry.index, request, undecided)
        # If any state other than keys is incomplete, the replay is blind.
        if losses.tables:
            for request in requests:
                self._skip(entry.index, request)
            return
        txn = keyspace.begin(prev=False)
        if entry.kind == EntryKind.CONFIG:
            txn.configure(entry.index, entry.term, entry.data)
        else:
            txn.apply(entry.index, entry.term, entry.data, needs_results=False)
        for change in keyspace.commit(txn).changes:
            if (losses.unknown or losses.inexact) and not protobuf.is_deletion(change.event):
                self._was_put(protobuf.parse_event(change.event).kv)
        # Mark these keys again, because a put that was just applied may have made them known.
        for keys in undecided:
            losses.unknown.add(keys)

    def _spread_losses(self, index: int, request: object, undecided: list[Range]) -> None:
        """Record what becomes uncertain because `request`, of entry `index`, depends on lost data.

        That can be the keys that it writes, the revision, or the leases. The ranges of those keys are also appended to
        `undecided`.
        """
        losses = self._losses
        if isinstance(request, Op):
            if any(map(self._depends_on_loss, _operations(request))):
                undecided += self._lose_writes(index, request)
            elif any(isinstance(op, Delete) and losses.unknown.overlaps(_range(op)) for op in _operations(request)):
                self._doubt_revisions(1)  # it may have deleted nothing
        elif losses.unknown and (ended := _ended_leases(request)):
            self._doubt_revisions(len(ended))
            if self._keyspace.auth.on and isinstance(request, pb.LeaseRevokeRequest):
                losses.tables.add(LEASES)  # the permission depends on all keys of the lease

    def _depends_on_loss(self, op: Op | Compare) -> bool:
        """Whether lost data can affect `op`: a comparison's outcome, the value that a put writes, or a rejection."""
        losses = self._losses
        if isinstance(op, Compare):
            return self._is_undecided(op)
        if isinstance(op, Put):
            if (op.ignore_value or op.ignore_lease) and op.key in losses.unknown:
                return True
            # With auth, a put with a lease needs the permission for all keys of that lease, some of which may be lost.
            checks_lease_keys = op.lease != 0 and self._keyspace.auth.on
            return (op.ignore_value and op.key in losses.valueless) or (checks_lease_keys and bool(losses.unknown))
        # A request that reads too much is rejected (storage.mvcc.limits), and the history was not copied.
        if isinstance(op, Get) and op.revision > 0:
            return bool(op.range_end) or losses.exact_until is not None
        if isinstance(op, Get) or (isinstance(op, Delete) and op.prev_kv):
            return bool(op.range_end) and losses.unknown.overlaps(_range(op))
        return False

    def _is_undecided(self, compare: Compare) -> bool:
        """Whether a comparison's outcome depends on a lost key, value or version, or on an inexact revision."""
        losses = self._losses
        keys = _range(compare)
        target = compare.target
        if losses.unknown.overlaps(keys):
            return True
        if target == pb.Compare.VALUE:
            # Every valueless key is also in `inexact`, which can be searched by range.
            return losses.inexact.overlaps(keys) if compare.range_end else compare.key in losses.valueless
        # A comparison with 0 only asks whether the key exists, which is known for an inexact key.
        if target in (pb.Compare.VERSION, pb.Compare.CREATE) and compare.number > 0 and losses.inexact.overlaps(keys):
            return True
        is_revision = target in (pb.Compare.MOD, pb.Compare.CREATE)
        return is_revision and losses.exact_until is not None and compare.number > losses.exact_until

    def _was_put(self, kv: pb.KeyValue) -> None:
        """Update the losses after a put was applied: the key and its value are known again.

        Its version and create revision become exact only if the key is known not to have existed before.
        """
        losses = self._losses
        losses.valueless.discard(kv.key)
        if kv.key in losses.unknown:
            losses.unknown.discard(only(kv.key))
            losses.inexact.add(only(kv.key))
        elif kv.version == 1:
            losses.inexact.discard(only(kv.key))

    def _lose_writes(self, index: int, request: object) -> list[Range]:
        """Mark the keys that `request` can write as unknown, and return their ranges.

        If there are any, entry `index` is listed as undecided, and the later revisions become inexact.
        """
        written = _written(request)
        for keys in written:
            self._losses.unknown.add(keys)
        if written:
            self._doubt_revisions(1)
            self._list(index)
        return written

    def _list(self, index: int) -> None:
        if self._losses.undecided[-1:] != [index]:
            self._losses.undecided.append(index)

    def _doubt_revisions(self, count: int) -> None:
        """Record that the original store may have made up to `count` revisions that the salvaged one lacks."""
        self.revisions_in_doubt += count
        if self._losses.exact_until is None:
            self._losses.exact_until = self._keyspace.revision

    def _skip(self, index: int, request: object) -> None:
        """Record as lost everything that a request can have changed, instead of applying it.

        To be safe, a change of a user or a role deletes all users and roles, and a request to enable authentication
        takes effect.
        """
        losses = self._losses
        batch = Batch()
        self._lose_writes(index, request)
        ended = _ended_leases(request)
        for lease in ended:
            self._doubt_revisions(1)
            for key in self._keyspace.attached(lease):
                losses.unknown.add(only(key))
        if ended or isinstance(request, pb.LeaseGrantRequest):
            losses.tables.add(LEASES)
            self._list(index)
        if type(request) in _EDITS_USERS:  # it can have taken a right away
            for bucket in (b"authUsers", b"authRoles"):
                batch.delete_range(*row_keys.AUTH[bucket])
        elif isinstance(request, pb.AuthEnableRequest):
            batch.put(AUTH_ENABLED, b"\1")
        elif not isinstance(request, pb.AuthDisableRequest):
            return
        self._keyspace.engine.write(batch)
        losses.tables.add(AUTH)
        self._list(index)


def _requests(data: bytes) -> Iterator[object]:
    """The valid requests of an entry. The state machine ignores the others."""
    try:
        records = wire.decode(data[PROPOSAL_HEAD:], bytes_max=len(data))
    except wire.MalformedBatch:
        return
    for record in records:
        with suppress(errors.KvorumError):
            yield methods.parse(record.method, record.payload)


def _operations(request: object) -> Iterator[Op | Compare]:
    """Yield the comparisons and operations of a request, including both branches of a transaction and nested ones."""
    if isinstance(request, Txn):
        yield from request.compare
        for op in (*request.success, *request.failure):
            yield from _operations(op)
    elif isinstance(request, Op):
        yield request


def _written(request: object) -> list[Range]:
    """The keys that a request names for a put or a deletion."""
    writes = [op for op in _operations(request) if isinstance(op, Put | Delete)]
    return [only(op.key) if isinstance(op, Put) else _range(op) for op in writes]


def _range(op: Compare | Delete | Get) -> Range:
    return op.key, row_keys.exclusive_end(op.key, op.range_end)


def _ended_leases(request: object) -> list[int]:
    if isinstance(request, pb.LeaseExpire):
        return list(request.IDs)
    return [request.ID] if isinstance(request, pb.LeaseRevokeRequest) else []
