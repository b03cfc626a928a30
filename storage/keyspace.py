"""The replicated state machine: etcd's keyspace over an ordered map.

    log entries ──▶ WriteTxn ──commit──▶ engine ──▶ read, history, members
                                           ▲
                           sweep ──────────┘  cleans up after range tombstones, frees compacted revisions

The keyspace is the only owner of the engine. It keeps no keys in memory, only a cache of their metadata, the leases,
the client sessions, the alarms and a few counters, which are loaded at startup and updated by each commit. A read sees
exactly the state of the last commit, and reports its revision.

An acknowledged write survives a crash: a transaction writes its data and the applied index in one atomic batch, the
engine loses only its newest batches, and the Raft log keeps every entry after the durable applied index. After a crash
the store is therefore at some earlier entry, and replaying the log from there rebuilds the same store, because nothing
here depends on a clock, a random number or local configuration.

A *range tombstone* is a deletion of very many keys that is stored as one change. The *sweep* is the background work
that deletes the rows of compacted revisions. A long read runs in *slices* of a few milliseconds, between which other
requests are served.

storage.state executes requests (start with `methods` and `write_txn`), storage.mvcc implements revisions, and
storage.row_keys defines the rows. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from native.fast_path import FastPath
from native.key_cache import KeyCache
from storage import protobuf, row_keys, store_state
from storage.engine.base import Batch, Engine
from storage.mvcc import compaction, deleted_keys, dense_sweep
from storage.mvcc.history import Change, HistoricalState, deleted_by, events, revision_changes
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.range_tombstones import RangeTombstone, RangeTombstones
from storage.mvcc.reads import Meter, Page, PageCounts, Pieces, Steps, joined, page_steps
from storage.mvcc.recent import RecentKeys
from storage.mvcc.states import LatestState
from storage.sizes.memory import SIZES
from storage.state import auth, cleaning, hashes, journal, membership, methods, requests
from storage.state.alarms import Alarms
from storage.state.change_feed import ChangeFeed
from storage.state.client_sessions import ClientSessions
from storage.state.commit import Commit
from storage.state.leases import LEASE_BYTES, Leases
from storage.state.membership import NOBODY, Membership
from storage.state.operations import Operations
from storage.state.permissions import Permissions
from storage.state.queries import ReadView
from storage.state.results import Outcome, Result, error_result
from storage.state.times import Times
from storage.state.write_txn import WriteTxn

__all__ = ["Change", "Commit", "Keyspace", "Outcome", "Result", "Scan", "WriteTxn"]


_RANGE: Final = int(Method.RANGE)


class Scan:
    """A read that takes more than one slice. It sees the state as of `Keyspace.read`; later commits don't change it.

    `reads` is true for a client's read, and false if the scan builds the response to a write.
    """

    def __init__(self, keyspace: Keyspace, view: ReadView, steps: Steps[bytes | Pieces], *, reads: bool = True) -> None:
        self.reads = reads
        self._keyspace = keyspace
        self._view = view
        self._steps = steps

    @property
    def kept_bytes(self) -> int:
        """The memory that the response has taken so far. It is counted only for ranges, transactions and deletions."""
        return self._view.meter.kept

    def step(self) -> Result | None:
        """Run one slice (about 2000 keys or 1 MiB). Returns the result, or None if there is more to do.

        If a revision that the scan reads is compacted between slices, the result is Compacted.
        """
        revision = self._view.revision
        if self._view.oldest < self._keyspace.compacted:
            return error_result(errors.Compacted(), revision)
        try:
            next(self._steps)
        except StopIteration as end:
            meter = self._view.meter
            body = end.value if isinstance(end.value, bytes) else joined(end.value, meter)
            return Result(0, revision, body, None, meter.parts or None)
        except errors.KvorumError as error:
            return error_result(error, revision)
        return None


class Keyspace:
    """The replicated state of one member: applies write transactions to the engine, and serves reads from it.

    Opening a keyspace loads its metadata, the leases and the key counts. An empty engine is a new store, at revision 1
    with nothing applied. Raises UnknownFormat if another version wrote the store.
    """

    def __init__(self, engine: Engine, first_members: Membership = NOBODY) -> None:
        self.engine = engine
        stored = engine.get(row_keys.STATE)
        self.state = store_state.State() if stored is None else store_state.unpack_state(stored)
        sweep = engine.get(row_keys.SWEEP)
        self._sweep = store_state.Sweep() if sweep is None else store_state.unpack_sweep(sweep)
        self.origins: dict[int, tuple[int, int]] = {
            row_keys.key_id(key): store_state.unpack_origin(value)
            for key, value in engine.scan(row_keys.ORIGIN, row_keys.ORIGIN_END)
        }
        """For each member that has made a proposal, the last one that was applied: the epoch, which identifies one
        start of the proposing process, and the proposal's number in that epoch. They serve to skip duplicate entries.
        """
        self.page_counts = PageCounts()
        self.journal = journal.stored(engine)
        self.sweep_limits: dict[str, int] = {}
        """For each reader of events, the oldest revision that it still needs. The sweep keeps every event from these
        revisions on, even after a compaction."""
        self.sweep_share = 1.0
        """The size of the sweep's next steps, as a fraction of the maximum step size."""
        self.read_operations = Operations()
        """Counts of the operations in read-only transactions, for the metrics. Each range stream is also counted here,
        as one range. The metrics code resets the counts when it reads them."""
        self.swept_changes = 0
        """How many changes the sweep has removed since the store was opened."""
        self.leases = Leases(engine)
        self.tombstones = RangeTombstones(engine)
        self.tombstones.uncovered = compaction.uncovered(engine, self._sweep)
        self._opened_at = self.state.revision
        self._unlisted = [
            tombstone for tombstone in self.tombstones.all if not deleted_keys.is_listed(engine, tombstone)
        ]
        self._listing: Iterator[tuple[Batch, bool]] | None = None  # the remaining steps for _unlisted[0]
        self.key_counts = KeyCounts(engine)
        self.key_counts.restore(self.state)
        self._recent = RecentKeys(self.state.revision)
        self._cleaning = b""  # the cursor of storage.state.cleaning
        self.alarms = Alarms(engine)
        self.auth = auth.stored(engine)
        self.sessions = ClientSessions(engine)
        self.permissions = Permissions()
        self._cache = KeyCache(SIZES.key_cache)
        self._fast = FastPath(self._cache)
        self._committed = True  # the last transaction was committed, so the key cache and the sessions are valid
        row = engine.get(membership.ROW)
        self.membership = first_members if row is None else membership.unpack(row)
        """The cluster's membership. It is `first_members` until a configuration entry is applied."""
        self._published: dict[int, pb.MemberPublish] = {
            row_keys.key_id(key): pb.MemberPublish.FromString(value)
            for key, value in engine.scan(row_keys.MEMBER, row_keys.MEMBER_END)
        }
        self.members = self._present_members()
        """What each current member last published about itself, ordered by id. The list is replaced, never modified."""

    @property
    def applied(self) -> tuple[int, int]:
        """Index and term of the last entry applied, (0, 0) in a new store."""
        return self.state.applied, self.state.term

    @property
    def revision(self) -> int:
        return self.state.revision

    @property
    def compacted(self) -> int:
        """The oldest revision that can be read, -1 before the first compaction."""
        return self.state.compacted

    @property
    def swept(self) -> int:
        """The newest compaction revision whose space has been freed; see `sweep`."""
        return self._sweep.done

    @property
    def sweeping(self) -> bool:
        """Whether there is compacted space to free; see `sweep`."""
        return self._sweep.done < self.state.compacted

    @property
    def sweep_held(self) -> bool:
        """Whether the sweep is paused: compacted revisions remain to be freed, but a reader of events still needs them
        (`sweep_limits`), and no range tombstone needs work."""
        sweep = self._sweep
        if self.tombstones.unclean or self._unlisted:
            return False
        is_between_sweeps = sweep.done == sweep.target
        return is_between_sweeps and self._sweep_goal <= sweep.done < self.state.compacted

    @property
    def _sweep_goal(self) -> int:
        return min([self.state.compacted, *self.sweep_limits.values()])

    @property
    def times(self) -> Times:
        """A reader for the wall-clock times of revisions. Do not keep it beyond the next commit."""
        return Times(self.engine, self.journal.rings)

    def change_feed(self) -> ChangeFeed:
        """A reader for one response of the change feed, the ordered list of all changes to keys, leases and users. Call
        it only while the store keeps a journal, its record of the changes other than those to keys (`journal.history`
        is then not empty)."""
        return ChangeFeed(self.engine, self.state, self.journal, self._sweep.target)

    @property
    def size_bytes(self) -> int:
        """The logical size of the data, as etcd counts it: each value once for every revision that is still readable,
        plus the leases. After a compaction it shrinks as the sweep proceeds."""
        return self.state.size + LEASE_BYTES * len(self.leases.granted)

    def _present_members(self) -> list[pb.MemberPublish]:
        removed = self.membership.removed
        return [self._published[member] for member in sorted(self._published) if member not in removed]

    def begin(self, *, prev: bool = True) -> WriteTxn:
        """Begin a write transaction. Commit or discard it before the next `begin` or `sweep`.

        With `prev=False`, Change.prev can be empty, which saves a lookup for most puts. The stored bytes are the same.
        """
        if not self._committed:
            self._cache.clear()  # it holds the effects of a discarded transaction
            self.sessions = ClientSessions(self.engine)
        self._committed = False
        return WriteTxn(
            self.engine,
            self.state,
            self.origins,
            self._cache,
            self._fast,
            self.leases,
            self.alarms,
            self.tombstones,
            self.key_counts,
            self.auth,
            self.sessions,
            self.journal,
            self.permissions,
            prev,
        )

    def commit(self, txn: WriteTxn) -> Commit:
        """Write the transaction as one atomic batch, make it visible to reads, and return its effects."""
        state_before = self.state
        auth_before = self.auth
        assert txn.index >= state_before.applied, (txn.index, state_before.applied)
        if txn.index > state_before.applied:
            state = txn.finish()
            members = self.membership
            for index, data in txn.memberships:
                members = membership.after(members, index, data)
                txn.batch.put(membership.ROW, membership.pack(members))
            self.engine.write(txn.batch)
            if state.format != state_before.format:
                self.engine.share_values(state.format)
            self.state = state
            self.membership = members
            self._update_memory(txn)
        self._committed = True
        return Commit(txn, self.state, state_before, auth_before)

    def _update_memory(self, txn: WriteTxn) -> None:
        """Bring the in-memory copies of stored state up to date with a transaction that was written."""
        self.origins.update(txn.origins)
        self.leases.update(txn.leases)
        self.alarms.update(txn.alarms)
        self.auth = txn.auth
        self.journal = txn.journal.state
        recent = txn.overlay.recent
        if txn.tombstones:
            self.tombstones.add(txn.tombstones)
            self._unlisted += txn.tombstones
            # A range tombstone does not list its keys, so the keys must be counted again.
            self.key_counts.reset()
        if recent.created.keys or recent.deleted.keys:
            self._recent.extend(recent)
            if not txn.tombstones:
                self.key_counts.update(recent.created.keys, recent.deleted.keys)
        if txn.members or txn.memberships:
            self._published.update(txn.members)
            self.members = self._present_members()

    def read(self, method: int, payload: bytes, *, in_parts: bool = False) -> Result | Scan:
        """Serve a method that has a `read` handler (storage.state.methods) from the last commit.

        A small read returns its result. A large one runs its first slice and returns a Scan for the rest. Client errors
        are returned as results; only engine errors are raised. With `in_parts`, the long response of a range or a
        transaction is in Result.parts.
        """
        if method == _RANGE:
            # A shortcut for the latest value of one key. It is off while the rows of an ended lease's keys remain,
            # which a plain lookup would return.
            key = requests.single_key(payload)
            if key is not None and not self.tombstones.ending:
                kv = self.engine.get(b"k" + key)
                return Result(0, self.state.revision, b"" if kv is None else protobuf.single_kv_response(kv))
        view = self._view()
        store_method = methods.STORE_METHODS.get(method)
        if store_method is None or store_method.read is None:
            return error_result(errors.Unimplemented(), view.revision)
        if in_parts:
            view.meter.parts = []
        try:
            body = store_method.read(self, view, methods.parse(method, payload))
        except errors.KvorumError as error:
            return error_result(error, view.revision)
        return Result(0, view.revision, body) if isinstance(body, bytes) else self._start_scan(view, body)

    def read_page(self, request: pb.RangeRequest, page: Page, keys_max: int, bytes_max: int) -> Result | Scan:
        """Read the first keys of a validated range, up to `keys_max` keys and about `bytes_max`. `page` receives their
        number, the last key, and whether more follow. Returns the result, or a Scan if one slice is not enough."""
        view = self._view()
        try:
            steps = page_steps(view, request, view.meter, page, keys_max, bytes_max)
        except errors.KvorumError as error:
            return error_result(error, view.revision)
        return self._start_scan(view, steps)

    def read_in_slices(self, steps: Steps[bytes]) -> Result | Scan:
        """Run the first slice of `steps`, which read the state of the last commit. Returns the result, or a Scan for
        the remaining slices."""
        return self._start_scan(self._view(), steps)

    def keys_of_lease(self, id: int, head: bytes) -> Result | Scan:
        """Build a LeaseTimeToLiveResponse from its encoded first fields `head` and the keys of lease `id`. Returns the
        result, or a Scan if one slice is not enough."""
        if not self.tombstones.unclean:  # otherwise the lease's index may list keys that a range tombstone has deleted
            return self.read_in_slices(self.leases.attached(id, head))
        revision = self.revision
        past = HistoricalState(self.engine, self.tombstones, revision)

        def holds(key: bytes) -> bool:
            """Whether the key had the lease when the read began, or has it now if that revision is compacted."""
            lease = past.lease(key) if revision >= self.compacted else self._lease_of(key)
            return lease == id

        return self.read_in_slices(self.leases.attached(id, head, holds))

    def attached(self, id: int) -> list[bytes]:
        """The keys of a lease, in order. Keys that a range tombstone has deleted are left out, even if the lease's
        index still lists them."""
        keys = self.leases.keys(id)
        return [key for key in keys if self._lease_of(key) == id] if self.tombstones.unclean else keys

    def _lease_of(self, key: bytes) -> int:
        kv = LatestState(self.engine, self.tombstones.ending).find(key)
        return 0 if kv is None else protobuf.lease_of(kv)

    def finish(self, result: Result) -> Scan:
        """Return a Scan that builds the response of a write whose result has `steps` instead of a body. A long
        response is in Result.parts."""
        assert result.steps is not None
        view = ReadView(self.engine, replace(self.state, revision=result.revision), self.tombstones)
        view.meter = next(result.steps)  # see storage.mvcc.reads.deferred
        view.meter.parts = []
        return Scan(self, view, result.steps, reads=False)

    def _view(self) -> ReadView:
        return ReadView(self.engine, self.state, self.tombstones, self.key_counts, self._recent)

    def _start_scan(self, view: ReadView, steps: Steps[bytes | Pieces]) -> Result | Scan:
        scan = Scan(self, view, steps)
        return scan.step() or scan

    def state_hashes(self) -> Steps[hashes.StateHashes]:
        """Compute, in slices, checksums of the state that reads see at the last commit."""
        return hashes.state_hashes(self.engine, self.tombstones, self.key_counts, self.revision, Meter())

    def history(
        self, first: int, last: int, cost_max: int, *, unswept: bool = False, prev: bool = True
    ) -> list[Change]:
        """The changes of revisions `first` to `last` inclusive: whole revisions, until their cost reaches `cost_max`
        (storage.mvcc.history.events). A range tombstone counts as one change; `revision_changes` expands it. Without
        `prev`, Change.prev is empty.

        Raises Compacted if `first` is below the compaction revision. With `unswept`, compacted revisions stay readable
        until the sweep begins to free them.
        """
        self._require_events(first, unswept)
        # The revision up to which no previous values are loaded.
        without_prev = self.compacted if prev else self.revision
        return events(self.engine, self.tombstones, first, min(last, self.revision), cost_max, without_prev)

    def revision_changes(self, revision: int, *, prev: bool = True, unswept: bool = False) -> Iterator[list[Change]]:
        """All changes of a revision, in slices. A range tombstone is expanded into a deletion for each key. Raises
        Compacted as `history` does."""
        self._require_events(revision, unswept)
        return revision_changes(self.engine, self.tombstones, revision, self.compacted, prev=prev)

    def _require_events(self, revision: int, unswept: bool) -> None:
        oldest = self._sweep.target if unswept else self.compacted
        if revision < oldest:
            raise errors.Compacted

    def save_counts(self) -> None:
        """Store the in-memory index that counts the keys in a range (storage.mvcc.key_counts), so that the next start
        need not rebuild it. No WriteTxn may be open."""
        row = self.key_counts.checkpoint(self.revision)
        if row is not None:
            batch = Batch()
            batch.put(row_keys.KEY_COUNTS, row)
            self._write_with_state(batch)

    def sweep(self) -> bool:
        """Run one bounded step of background work. Returns False if nothing is left to do.

        The step belongs to the first of these jobs that can proceed: delete the rows that a range tombstone has left
        behind, store the list of the keys that a range tombstone has deleted, free compacted revisions, rebuild the key
        counts, and convert large values to the store's current format.
        """
        if self.tombstones.unclean and self._clean(self.tombstones.unclean[0]):
            return True
        if self._unlisted:
            self._list_deleted_keys(self._unlisted[0])
            return True
        batch = Batch()
        step = self._sweep_step(batch)
        if step is None:
            # No revision can be freed now. A paused sweep still counts as work that is left.
            self.key_counts.extend()
            return self.sweep_held or not self.key_counts.complete or self.engine.convert_values()
        self.swept_changes += len([row for row in batch.rows if row.startswith(row_keys.REVISIONS)])
        compaction.save(batch, step.after, in_order=not self.tombstones.uncovered)
        if step.after.done == step.after.target:
            # The sweep is complete: drop the key lists of the range tombstones that it has deleted.
            oldest_tombstone = self.tombstones.all[0] if self.tombstones.all else None
            deleted_keys.drop_before(self.engine, batch, oldest_tombstone)
        state = replace(self.state, size=self.state.size - step.freed)
        batch.put(row_keys.STATE, store_state.pack_state(state))  # the applied index is in every batch
        self.engine.write(batch)
        self._sweep = step.after
        self.state = state
        self.tombstones.sweep_target = step.after.target
        if step.after.done == step.after.target:
            self.tombstones.uncovered = {}
        if step.tombstone is not None:
            self.tombstones.remove(step.tombstone)
        return True

    def _clean(self, tombstone: RangeTombstone) -> bool:
        """Run one step of deleting the stale rows that a range tombstone has left behind (storage.state.cleaning).
        Returns False, and does nothing, if the list of the tombstone's deleted keys must be stored first."""
        # The lease index names a lease's keys reliably only if the tombstone was written since the store was opened: an
        # earlier release may have deleted those entries.
        by_index = tombstone.lease != 0 and tombstone.main > self._opened_at
        if not by_index and tombstone in self._unlisted:
            return False
        batch = Batch()
        ending = self.tombstones.ending
        self._cleaning = cleaning.step(self.engine, batch, tombstone, ending, self._cleaning, by_index=by_index)
        self._write_with_state(batch)
        if not self._cleaning:
            self.tombstones.cleaned(tombstone)
        return True

    def _list_deleted_keys(self, tombstone: RangeTombstone) -> None:
        """Run one step of storing the list of the keys that `tombstone` deleted (storage.mvcc.deleted_keys)."""
        steps = self._listing
        self._listing = None  # after an error, the list resumes at its stored blocks
        if steps is None:
            low = deleted_keys.resume_at(self.engine, tombstone)
            steps = deleted_keys.steps(tombstone, deleted_by(self.engine, self.tombstones, tombstone, low))
        batch, is_last = next(steps)
        if batch.rows:
            self._write_with_state(batch)
        if is_last:
            del self._unlisted[0]
        else:
            self._listing = steps

    def _write_with_state(self, batch: Batch) -> None:
        batch.put(row_keys.STATE, store_state.pack_state(self.state))  # the applied index is in every batch
        self.engine.write(batch)

    def _sweep_step(self, batch: Batch) -> compaction.Step | None:
        """Add the deletions of the sweep's next step to `batch`. Returns the sweep's new position and the bytes freed,
        or None if there is nothing to sweep. If a large share of the history is obsolete, the sweep makes one pass over
        all of it (storage.mvcc.dense_sweep) instead of looking up each obsolete change."""
        sweep = compaction.resumed(self._sweep, self._sweep_goal, self.tombstones.all)
        if sweep is None:
            return None
        # A key cursor means that such a pass is in progress.
        if sweep.key_cursor:
            return dense_sweep.step(self.engine, batch, sweep, self.sweep_share)
        if dense_sweep.is_worthwhile(self.engine, sweep, self.tombstones, self.key_counts, self.revision):
            return dense_sweep.step(self.engine, batch, sweep._replace(key_cursor=row_keys.HISTORY), self.sweep_share)
        return compaction.step(self.engine, batch, sweep, self.tombstones.all, self.sweep_share)
