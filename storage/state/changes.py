"""The uncommitted state of a WriteTxn, and the operations that change keys: put, delete and end_lease.

    engine, as the last commit left it ─▶ overlay (what later records see)
    put, delete, end_lease ─▶ overlay, batch (what commit writes), changes (what commit returns)

All changes of one record share the next revision; `revision` advances when the record ends. A deletion of very many
keys or bytes is stored as a single change, a *range tombstone* (storage/mvcc/range_tombstones.py). This is the general
path. The fast path (storage.state.fast_writes) writes the same bytes.

A *record* is one request in a log entry. A *brief* is a large KeyValue without its value (storage.key_values). The
*lease index* lists the keys of each lease. After a range tombstone it has stale entries, until storage.state.cleaning
deletes them in the background. A request's *cost* measures the stored data that it touches, and is limited
(storage.mvcc.limits). *Steps* are a generator that builds a large response in slices, after the commit.

Most operations on a single key need only its metadata, which the key cache holds. Stored values are processed one at a
time. They are retained only for a response (bounded by storage.mvcc.limits) and for watchers
(up to SIZES.previous_values). Pure.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final

from kvorum import errors
from kvorum import etcd_pb2 as pb
from native._fast_path import put_rows
from native.key_cache import KeyCache, KeyMeta
from storage import key_values, protobuf, row_keys, tags
from storage.engine.base import Batch, Engine, step_keys
from storage.engine.rocks_errors import StoreDamaged
from storage.mvcc import limits, range_tombstones
from storage.mvcc.history import Change, HistoricalState
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.limits import Cost
from storage.mvcc.overlay import Overlay
from storage.mvcc.range_tombstones import RangeTombstone, RangeTombstones
from storage.mvcc.reads import KEY_COST, Meter, Pieces, ResponseBody, Steps, completed, deferred
from storage.mvcc.states import Entries, State
from storage.requests.ops import Delete, Put
from storage.sizes.memory import SIZES
from storage.state.alarms import Alarms
from storage.state.alarms import Changes as AlarmChanges
from storage.state.auth import NODE, Auth
from storage.state.client_sessions import ClientSession, ClientSessions
from storage.state.journal import Journal, JournalState
from storage.state.leases import Changes as LeaseChanges
from storage.state.leases import Leases
from storage.state.operations import Operations, RequestCounts
from storage.state.results import Check, Token
from storage.store_state import State as Applied

_ABSENT: Final = KeyMeta(0, 0, 0, 0, 0)
ONE_DELETED: Final = tags.DELETE_RANGE_RESPONSE_DELETED + protobuf.varint(1)
"""The DeleteRangeResponse for one key, without its header."""


def meta_of(kv: bytes | None) -> KeyMeta:
    """The metadata of an encoded KeyValue or brief, or of a missing key."""
    if kv is None:
        return _ABSENT
    create, mod, version = key_values.numbers_of(kv)
    return KeyMeta(version, create, mod, protobuf.lease_of(kv), key_values.size_of(kv))


class _Deleted:
    """The data that a deletion collects about the keys it finds."""

    __slots__ = ("keys", "leased", "listed", "mods", "prevs")

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.mods: list[int] = []
        self.leased: list[tuple[int, bytes]] = []
        self.prevs: list[bytes] = []
        self.listed: list[bytes] = []


class Changes:
    """The state that the handlers in storage.state.writes modify. Implements storage.mvcc.states.View.

    Args:
      with_prev: each Change includes the key's previous KeyValue.
    """

    def __init__(
        self,
        engine: Engine,
        applied: Applied,
        cache: KeyCache,
        leases: Leases,
        alarms: Alarms,
        stored: RangeTombstones,
        key_counts: KeyCounts,
        auth: Auth,
        sessions: ClientSessions,
        journal: JournalState,
        with_prev: bool,
    ) -> None:
        self._engine = engine
        self._stored = stored
        self.cache = cache
        self.with_prev = with_prev
        self.prev_dropped = False
        """Whether the previous values grew too large to keep. `with_prev` is then false,
        and later changes lack them."""
        self.damage: StoreDamaged | None = None
        """The error for a damaged value that the transaction turned out not to need, or None.
        The caller must report it."""
        self._prev_bytes = 0
        self._base = applied.revision
        self.index = applied.applied
        self.term = applied.term
        self.revision = applied.revision
        self.compacted = applied.compacted
        self.size = applied.size
        self.batch = Batch()
        self.leases = LeaseChanges(leases, self.batch)
        self.alarms = AlarmChanges(alarms, self.batch)
        self.journal = Journal(journal, self.batch)
        self.changes: list[Change] = []
        self.visits: list[row_keys.Visit] = []
        """The current entry's changes that delete a key or replace its value. They are stored, so that a compaction can
        find what they made obsolete."""
        self.tombstones: list[RangeTombstone] = []
        self.auth = auth
        self.sessions = sessions
        self.principal: pb.ActFor | None = None
        """The user on whose behalf the entry's next records are applied, or None if the entry has named none."""
        self.tokens: list[Token] = []
        self.checks: list[Check] = []
        self.members: dict[int, pb.MemberPublish] = {}
        self.operations = Operations()
        self.counts = RequestCounts()
        self.spent = 0
        """The cost (storage.mvcc.limits) of all records so far."""
        self.returned = 0
        """The bytes of stored data in the responses to the current entry."""
        self.proposer = (0, 0)
        """The ID of the member that proposed the current entry, and its epoch, which identifies one start of the
        proposing process."""
        self.needs_results = True  # callers on this member wait for the current entry's results
        self._limited = False  # storage.mvcc.limits apply to the current entry
        self._one_by_one = False  # the current entry must not create range tombstones
        self.cost = Cost(False)
        self.level = 0
        """The feature level of the current entry (storage.proposal_format)."""
        self.overlay = Overlay(engine, stored.ending, key_counts)
        self._recent_key = b""  # the key that `meta` looked up last; any change resets it
        self._recent_meta = _ABSENT
        self._sub = 0  # changes that the current record has made
        self._deleted_bytes = 0  # bytes that the current record's range deletions have read
        self._first: dict[bytes, bytes] = {}  # each changed key's KeyValue before the record, b"" if it was absent
        self._before: State | None = None  # the keys before this record, once a put after a range tombstone needs them
        self._meter: Meter | None = None

    # ---- users

    def user(self) -> str:
        """The name of the current user, or "" while auth is disabled. Raises UserEmpty if the entry has named no user,
        and AuthOldRevision if users or roles have changed since the user was authenticated."""
        if not self.auth.on:
            return ""
        principal = self.principal
        if principal is None:
            raise errors.UserEmpty
        if principal.node:  # a request of the node itself, not of a client
            return NODE
        if principal.auth_revision < self.auth.revision:
            raise errors.AuthOldRevision
        return principal.user

    def own_session(self, name: bytes) -> ClientSession:
        """The client session `name`, which the current user must own. Raises SessionNotFound otherwise, or the errors
        of `user`."""
        user = self.user()
        session = self.sessions.by_name.get(name)
        if session is None or session.owner != user:
            raise errors.SessionNotFound
        return session

    # ---- members

    def published(self, member: int) -> pb.MemberPublish | None:
        """What a member has last published about itself."""
        if member in self.members:
            return self.members[member]
        row = self._engine.get(row_keys.member_key(member))
        return None if row is None else pb.MemberPublish.FromString(row)

    # ---- reading

    @property
    def head(self) -> int:
        return self.revision + 1 if self._sub else self.revision

    @property
    def latest(self) -> State:
        return self.overlay

    @property
    def responds(self) -> bool:
        """Whether this member builds the response to the current request."""
        return self.needs_results and not self.cost.response_lost

    @property
    def meter(self) -> Meter:
        """The Meter that counts the work and memory of the current request's response, if that is built in slices after
        the commit."""
        if self._meter is None:
            self._meter = Meter()
        return self._meter

    def response(self, body: Pieces | Steps[Pieces]) -> ResponseBody:
        """Convert a response to the form that a handler returns: pieces are joined, and steps are deferred until after
        the commit."""
        if isinstance(body, list):
            return b"".join(body)
        meter = self.meter
        self._meter = None
        return deferred(body, meter)

    def meta(self, key: bytes) -> KeyMeta:
        """The metadata of a key in the latest state. The last result is remembered, because a request usually asks for
        the same key several times in a row."""
        if key != self._recent_key:
            self._recent_meta = self.cache.get(key) or self.load_meta(key)
            self._recent_key = key  # last, because load_meta can raise
        return self._recent_meta

    def load_meta(self, key: bytes) -> KeyMeta:
        """Read a key's metadata from its KeyValue, and cache it.

        If the KeyValue is damaged, the metadata is rebuilt from the history. That fails with StoreDamaged if the key's
        previous change is compacted, because only a KeyValue has the version and the create revision.
        """
        try:
            meta = meta_of(self.overlay.find(key))
        except StoreDamaged as damage:
            meta, sub = self._indexed_meta(key)
            if meta.size:
                if meta.mod <= self.compacted:
                    raise
                # The version and the create revision follow from the key's KeyValue just before its newest change.
                before = (meta.mod, sub - 1) if sub else (meta.mod - 1, row_keys.SUB_MAX)
                previous = meta_of(HistoricalState(self._engine, self._stored, *before).get(key))
                meta = KeyMeta(previous.version + 1, previous.create or meta.mod, meta.mod, meta.lease, meta.size)
            self.damage = damage
        self.cache.set(key, meta.version, meta.create, meta.mod, meta.lease, meta.size)
        return meta

    def meta_to_delete(self, key: bytes) -> KeyMeta:
        """The metadata of a key that is to be deleted. If its value is damaged, `version` and `create` can be 0, so
        that the key can still be deleted."""
        try:
            return self.meta(key)
        except StoreDamaged as damage:
            self.damage = damage
            return self._indexed_meta(key)[0]

    def _indexed_meta(self, key: bytes) -> tuple[KeyMeta, int]:
        """A stored key's metadata from the history index (its newest `h` row), without reading its value, and the
        sub-revision of that change. `version` and `create` are 0, because the index lacks them."""
        revision_key = HistoricalState(self._engine, self._stored, self._base).find(key)
        if revision_key is None:
            return _ABSENT, 0
        main, sub = row_keys.revision_position(revision_key)
        change = row_keys.history_key(key, main, sub)
        head = self._engine.get(change) or b""
        if any(tombstone.ended(change, head) for tombstone in self.tombstones):
            return _ABSENT, 0
        size = row_keys.size_in_history(head) - row_keys.CHANGE_BYTES
        return KeyMeta(0, 0, main, row_keys.lease_in_history(head), size), sub

    def versions(self, start: bytes, end: bytes | None) -> Iterator[int]:
        """Yield the length of the key for each change in [start, end) after the compaction revision, from which the
        cost of a historical scan is computed. Compacted changes are excluded, because members free them at different
        times."""
        upper = row_keys.HISTORY_END if end is None else row_keys.history_start(end)
        for row in self._engine.scan_keys(row_keys.history_start(start), upper):
            if row_keys.history_position(row)[0] > self.compacted:
                yield len(row_keys.history_user_key(row))
        for change in self.changes:
            if change.revision > self.compacted and not protobuf.is_range_tombstone(change.event):
                key = protobuf.event_key(change.event)
                if start <= key and (end is None or key < end):
                    yield len(key)

    def changed_keys(self, start: bytes, end: bytes | None) -> Iterator[int]:
        """Yield the length of each key in [start, end) that has changed after the compaction revision, from which the
        cost of a historical scan is computed. Unlike `versions`, it counts each key once."""
        uncommitted = {
            protobuf.event_key(change.event)
            for change in self.changes
            if change.revision > self.compacted and not protobuf.is_range_tombstone(change.event)
        }
        upper = row_keys.HISTORY_END if end is None else row_keys.history_start(end)
        rows = self._engine.rows(row_keys.history_start(start), upper)
        for row, _ in rows:
            key = row_keys.history_user_key(row)
            if row_keys.history_position(row)[0] > self.compacted and key not in uncommitted:
                yield len(key)
            rows.seek(row_keys.older_end(row))
        for key in uncommitted:
            if start <= key and (end is None or key < end):
                yield len(key)

    def past(self, revision: int) -> State:
        if revision <= self._base:
            return HistoricalState(self._engine, self._stored, revision)  # unaffected by this transaction
        return self._replayed(revision)

    def _replayed(self, revision: int) -> Overlay:
        """The keys at `revision`, built by replaying this transaction's changes up to it. `revision` must not be older
        than the last commit."""
        overlay = Overlay(self._engine, self._stored.ending)
        for change in self.changes:
            if change.revision > revision:
                continue
            if protobuf.is_range_tombstone(change.event):
                tombstone = range_tombstones.tombstone_of(change.event, 0)
                if tombstone.lease:
                    overlay.end_lease(tombstone.lease, tombstone.main)
                else:
                    overlay.clear(tombstone.start, tombstone.end)
            else:
                event = change.event
                key = protobuf.event_key(event)
                kv = None if protobuf.is_deletion(event) else protobuf.event_kv(event)
                overlay.set(key, kv)
        return overlay

    def recount(self, request: pb.DeleteRangeRequest, revision: int) -> Steps[bytes]:
        """Rebuild the response to a deletion without prev_kv that was applied at `revision`, by counting the keys in
        the history. `revision` must be above the compaction revision."""
        end = row_keys.exclusive_end(request.key, request.range_end)
        items: Iterator[object]
        if revision - 1 <= self._base:
            items = self.past(revision - 1).entries(request.key, end)
        else:
            items = self._replayed(revision - 1).items(request.key, end)  # the steps run after the commit
        meter = Meter()
        return deferred(_counted(items, meter), meter)

    # ---- writing

    def put(self, request: Put) -> bytes:
        """Apply a put, and return the PutResponse without its header. storage.state.txn.check_put must have passed."""
        key = request.key
        previous = self.meta(key)
        returns_previous = request.prev_kv and self.responds
        needs_previous = returns_previous or self.with_prev or request.ignore_value
        previous_kv = self.overlay.get(key) if previous.size and needs_previous else None
        value = request.value
        if request.ignore_value and previous_kv is not None:
            value = protobuf.value_of(previous_kv)
        lease = previous.lease if request.ignore_lease else request.lease
        self.operations.put(len(key) + len(value))
        # etcd's metrics count reading the previous value as a range.
        if request.prev_kv or request.ignore_value or request.ignore_lease:
            self.operations.range()
        # Watchers get the key's value from before the whole record, even if the record has changed the key already.
        before_record = self._first.get(key)
        if before_record is None and self.with_prev:
            before_record = self._first[key] = self.keep_prev(previous_kv or self._before_deletion(key))
        if lease != previous.lease:
            if previous.lease:
                self.leases.detach(previous.lease, key)
            if lease:
                self.leases.attach(lease, key)
        self._store(key, value, lease, previous, before_record or b"")
        if returns_previous and previous_kv is not None:
            return protobuf.field(tags.PUT_RESPONSE_PREV_KV, previous_kv)
        return b""

    def keep_prev(self, kv: bytes) -> bytes:
        """Count a previous value that is kept for watchers, and return it. Once the total exceeds
        SIZES.previous_values, `with_prev` is turned off for the rest of the transaction, and `prev_dropped` is set."""
        self._prev_bytes += len(kv)
        if self._prev_bytes > SIZES.previous_values:
            self.with_prev = False
            self.prev_dropped = True
        return kv

    def _store(self, key: bytes, value: bytes, lease: int, previous: KeyMeta, before_record: bytes) -> None:
        """Add a put to the batch, the key cache, the overlay and the list of changes. `previous` describes the key now;
        `before_record` is its KeyValue before this record."""
        main = self.revision + 1
        create = previous.create if previous.size else main
        version = previous.version + 1
        latest, history, head, kv, event = put_rows(key, value, lease, version, create, main, self._sub)
        self.cache.set(key, version, create, main, lease, len(kv))
        self._recent_key = b""
        self.batch.put(latest, kv)
        self.batch.put(history, row_keys.history_head(head, lease))
        self.size += len(kv)
        if version > 1:
            self.visits.append((history, min(main - previous.mod, row_keys.AGE_MAX)))
        else:
            self.overlay.recent.created.add(key, main)
        self.overlay.set(key, kv)
        self._sub += 1
        self.changes.append(Change(main, event, before_record))

    def delete(self, request: Delete) -> Pieces | Steps[Pieces]:
        """Delete a key or a range. Returns the DeleteRangeResponse without its header, or the steps that build it."""
        returns_previous = request.prev_kv and self.responds
        self.operations.delete()
        if request.prev_kv:
            self.operations.range()
        if not request.range_end:
            return [self._delete_key(request.key, returns_previous)]
        key = request.key
        end = row_keys.exclusive_end(request.key, request.range_end)
        deleted = _Deleted()
        # Collect the keys without changing anything, so that the deletion can still become a range tombstone. The
        # limits on keys and bytes apply to the whole record.
        keys_left = max(range_tombstones.KEYS_MAX - self._sub, 0)
        for row, kv in _existing(self.overlay.entries(key, end, brief=True)):
            size = key_values.size_of(kv)
            self.cost.total += _removal_cost(row) + size
            self._deleted_bytes += size
            if self._needs_tombstone(len(deleted.keys) == keys_left, self._deleted_bytes):
                return self._delete_range(key, end, returns_previous)
            self._collect(deleted, row[1:], kv, returns_previous)
        if not deleted.keys:
            return []
        for lease, deleted_key in deleted.leased:
            self.leases.detach(lease, deleted_key)
        prevs = None
        if self.with_prev:
            prevs = [
                self._first.setdefault(deleted_key, kv)
                for deleted_key, kv in zip(deleted.keys, deleted.prevs, strict=True)
            ]
        self._remove_all(deleted.keys, prevs, deleted.mods)
        return [_deleted(len(deleted.keys)), *deleted.listed]

    def _delete_key(self, key: bytes, returns_previous: bool) -> bytes:
        previous = self.meta_to_delete(key)
        if not previous.size:
            return b""
        if previous.lease:
            self.leases.detach(previous.lease, key)
        kv = b""
        if returns_previous or self.with_prev:
            kv = self.overlay.get(key) or b""
        prevs = [self._first.setdefault(key, self.keep_prev(kv))] if self.with_prev else None
        self._remove_all([key], prevs, [previous.mod])
        if returns_previous:
            return ONE_DELETED + protobuf.field(tags.DELETE_RANGE_RESPONSE_PREV_KVS, kv)
        return ONE_DELETED

    def _needs_tombstone(self, too_many: bool, size: int) -> bool:
        """Whether a deletion must become a range tombstone, because it has found `too_many` keys or because the `size`
        bytes that it has found exceed the entry's limit."""
        if self._one_by_one:
            return False
        return too_many or (self._limited and size > limits.DELETION_BYTES)

    def _collect(self, deleted: _Deleted, key: bytes, kv: bytes, returns_previous: bool) -> None:
        """Add a key that is to be deleted to `deleted`, with its mod revision and lease. Its value is loaded only if
        watchers need it, or the response does (`returns_previous`)."""
        deleted.keys.append(key)
        deleted.mods.append(key_values.numbers_of(kv)[1])
        lease = protobuf.lease_of(kv)
        if lease:
            deleted.leased.append((lease, key))
        if self.with_prev or returns_previous:
            kv = self.overlay.load_one(kv, False)
        if self.with_prev:
            deleted.prevs.append(self.keep_prev(kv))
        if returns_previous:
            deleted.listed.append(protobuf.field(tags.DELETE_RANGE_RESPONSE_PREV_KVS, kv))

    def _remove_all(self, keys: list[bytes], prevs: list[bytes] | None, mods: list[int] | None) -> None:
        """Delete distinct, existing keys that are already detached from their leases. `prevs` are their KeyValues
        before this record, or None if they are not needed. `mods` are their mod revisions, which are stored so that a
        compaction finds the deleted values faster. It must be None unless every member knows them."""
        main = self.revision + 1
        batch = self.batch
        changes = self.changes
        count = 0
        for history, event in row_keys.deletions(keys, main, self._sub):
            batch.delete(b"k" + keys[count])
            batch.put(history, b"")
            self.overlay.recent.deleted.add(keys[count], main)
            negated_age = 0 if mods is None else max(mods[count] - main, -row_keys.AGE_MAX)
            self.visits.append((history, negated_age))
            prev = b"" if prevs is None else prevs[count]
            changes.append(Change(main, event, prev))
            count += 1
        if count == 1:  # cache the key as absent: locks and leader keys are soon created again
            self.cache.set(keys[0], 0, 0, 0)
            self.overlay.set(keys[0], None)
        else:
            self.cache.drop(keys)
            self.overlay.delete(keys)
        self._recent_key = b""
        self._sub += count

    def _delete_range(self, key: bytes, end: bytes | None, prev_kv: bool) -> Pieces | Steps[Pieces]:
        """Delete a range with one range tombstone. Returns the steps that build the response from the keys as they were
        before, or an empty response if this member builds none."""
        response: Pieces | Steps[Pieces] = []
        if self.responds:
            overlay = self.overlay
            meter = self.meter
            if prev_kv:
                steps = _listed(overlay.lasting_entries(key, end, False), meter)
            else:
                steps = _counted(overlay.items(key, end), meter)
            # From the record's second range tombstone on, begin the response now, so that few cursors stay open.
            response = _started(steps, meter) if self._has_tombstone else steps
        self.overlay.clear(key, end)
        self.batch.delete_range(b"k" + key, row_keys.LATEST_END if end is None else b"k" + end)
        self._add(RangeTombstone(self.revision + 1, self._sub, key, end))
        return response

    @property
    def _has_tombstone(self) -> bool:
        """Whether the current record has created a range tombstone."""
        return bool(self.tombstones) and self.tombstones[-1].main > self.revision

    def _before_deletion(self, key: bytes) -> bytes:
        """The KeyValue that a missing key had before this record, which may have deleted it by a range tombstone."""
        if not self._has_tombstone:
            return b""
        if self._before is None:
            self._before = self._replayed(self.revision)
        return self._before.get(key) or b""

    def _add(self, tombstone: RangeTombstone) -> None:
        self.cache.clear()
        self._recent_key = b""
        self.batch.put(*tombstone.row())
        self.tombstones.append(tombstone)
        self.changes.append(Change(tombstone.main, tombstone.event(), b""))
        self._sub += 1

    def end_lease(self, id: int) -> None:
        """Delete a lease and its keys, in key order at one revision."""
        existing = self._lease_keys(id)
        size = 0
        keys: list[bytes] = []
        for key in existing:
            keys.append(key)
            self.operations.delete()
            size += len(key)
            if self._needs_tombstone(len(keys) > range_tombstones.KEYS_MAX, size):
                # One range tombstone deletes the lease's keys from the first to the last. If the index can have stale
                # entries, the last key is found by reading all the others.
                last = max(existing, default=key) if self._unclean else self.leases.last_key(id)
                self.cost.total += limits.KEY_BYTES * range_tombstones.KEYS_MAX
                self.overlay.end_lease(id, self.revision + 1)
                self._add(RangeTombstone(self.revision + 1, self._sub, keys[0], last + b"\0", id))
                self.leases.end(id)
                return
        if keys:
            self.cost.total += sum([_removal_cost(leased_key) for leased_key in keys])
            self.leases.detach_all(id, keys)  # only these: storage.state.cleaning needs the other entries of the index
            self._remove_all(keys, self._previous_values(keys), None)
        self.leases.end(id)

    @property
    def _unclean(self) -> bool:
        """Whether the lease index can contain keys that no longer exist (storage.state.cleaning)."""
        return bool(self.tombstones or self._stored.unclean)

    def _lease_keys(self, id: int) -> Iterator[bytes]:
        """The keys of a lease in order, without stale index entries. Members delete those at different times, so they
        must not affect what is written."""
        listed = self.leases.keys(id)
        return self._existing_keys(id, listed) if self._unclean else listed

    def _existing_keys(self, id: int, listed: Iterator[bytes]) -> Iterator[bytes]:
        while keys := step_keys(listed, range_tombstones.KEYS_MAX + 1):
            yield from self._not_deleted(id, keys)

    def _not_deleted(self, id: int, keys: list[bytes]) -> list[bytes]:
        """Filter `keys`, which are consecutive entries of the index of lease `id`, down to those that no range
        tombstone has deleted."""
        for tombstone in (*self._stored.unclean, *self.tombstones):
            if tombstone.lease == id:
                keys = self._held(id, keys)
            elif not tombstone.lease:
                low = bisect_left(keys, tombstone.start)
                high = len(keys) if tombstone.end is None else bisect_left(keys, tombstone.end)
                if high - low > range_tombstones.KEYS_MAX:  # nearly all are deleted, so a scan is shorter
                    remaining = _existing(self.overlay.entries(keys[low], keys[high - 1] + b"\0", brief=True))
                    keys[low:high] = [row[1:] for row, kv in remaining if protobuf.lease_of(kv) == id]
                else:
                    keys[low:high] = self._held(id, keys[low:high])
        return keys

    def _held(self, id: int, keys: list[bytes]) -> list[bytes]:
        """Filter `keys` down to those that exist and belong to the lease."""
        self.overlay.fetch(keys, brief=True)
        return [key for key in keys if protobuf.lease_of(self.overlay.find(key) or b"") == id]

    def _previous_values(self, keys: list[bytes]) -> list[bytes] | None:
        """The KeyValues of a lease's keys, or None if previous values are not kept."""
        if not self.with_prev:
            return None
        self.overlay.fetch(keys, brief=False)
        values = []
        for key in keys:
            kv = self.overlay.get(key)
            assert kv is not None, "a lease holds a key that does not exist"
            values.append(self.keep_prev(kv))
            if self.prev_dropped:
                return None
        return values

    def end_revision(self) -> None:
        """End the current revision, if anything was changed at it."""
        if self._sub:
            self.revision += 1
            self._sub = 0
            self._deleted_bytes = 0
            self._first.clear()
            self._before = None


def _removal_cost(key: bytes) -> int:
    """The cost of deleting a key, excluding the cost of reading its value."""
    return limits.KEY_BYTES + limits.WRITE_FACTOR * len(key)


def _existing(entries: Entries) -> Iterator[tuple[bytes, bytes]]:
    for entry in entries:
        if entry is not None:
            yield entry


def _started(steps: Steps[Pieces], meter: Meter) -> Steps[Pieces]:
    """Run a short first slice of `steps` now, and return steps that do the rest. A short range is thus finished at once
    and closes its cursor, which would otherwise hold a value of any size in memory until after the commit."""
    meter.restart()
    try:
        next(steps)
    except StopIteration as end:
        return completed(end.value)
    return steps


def _deleted(count: int) -> bytes:
    return tags.DELETE_RANGE_RESPONSE_DELETED + protobuf.varint(count)


def _counted(items: Iterator[object], meter: Meter) -> Steps[Pieces]:
    """Build the DeleteRangeResponse, without its header, for the deletion of all these keys.
    Items that are None do not count."""
    count = 0
    for item in items:
        count += item is not None
        if meter.charge(KEY_COST // 4):
            yield
    return [meter.keep(_deleted(count))]


def _listed(entries: Entries, meter: Meter) -> Steps[Pieces]:
    """Build the DeleteRangeResponse with prev_kvs, without its header, for the deletion of all these keys."""
    count = 0
    pieces: Pieces = []
    fields: list[bytes] = []
    for entry in entries:
        if entry is not None:
            count += 1
            fields.append(meter.keep(protobuf.field(tags.DELETE_RANGE_RESPONSE_PREV_KVS, entry[1])))
        if meter.charge(KEY_COST if entry is None else KEY_COST + len(entry[1])):
            pieces.append(b"".join(fields))
            fields.clear()
            yield
    return [meter.keep(_deleted(count)), *pieces, b"".join(fields)]
