"""Applies log entries. A WriteTxn collects the effects of several entries in one engine batch.

    entry ─▶ records ─▶ plain puts: storage.state.fast_writes ┬▶ overlay (what later records see)
                   └──▶ general path: storage.state.writes ───┴▶ batch   (what Keyspace.commit writes)

A *record* is one request in a log entry. A *plain put* has only a key and a value, and runs of them are applied
in C (the *fast path*). The C scanner describes the records in a flat array of numbers, and a `cursor` is the index of
a record in that array. An entry's *origin* is the member that proposed it. A request's *cost* measures its work in
bytes, and `spent` is the transaction's total so far. The *journal* lists the changes that are not events of keys, for
the change feed (storage.state.journal).

Nothing is visible before Keyspace.commit, and the engine stores either the whole transaction or none of it: data,
revision, applied index and term, origins and compaction revision advance together. A crash therefore leaves the state
after some entry. (etcd 3.5 lost data because it wrote its applied index separately.) How entries are grouped into
transactions does not affect what is stored.

At most once: a member numbers the batches that it proposes, within an epoch that increases each time it starts. If it
cannot tell whether a batch reached the log, it can propose the batch again. The replicated state holds the last applied
(epoch, number) of each origin. An entry at or below that was either applied already or overtaken by a later entry of
the same origin, and every member skips all of it. So a batch is applied at most once, in whatever order its copies
arrive. An origin with several batches in flight must resend them in order: an overtaken batch is lost (and its callers
get an error), never repeated.

A client that resends a write creates another batch. storage.state.session_writes detects those duplicates.

An entry can end early if its records have cost too much (storage.mvcc.limits). Every member stops at the same record,
and the proposer sends the rest again as a new batch.

A record that fails gets an error as its result and changes nothing. The error is the same on every member, because it
depends only on the record and the replicated state. An exception that escapes `apply` means a bug or a failed disk: the
transaction is then invalid, and the process must exit.

Pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Access, Kind, Method
from native import fast_path, offsets, scanner
from native.fast_path import FastPath
from native.key_cache import KeyCache
from storage import formats, proposal_format, row_keys, store_state
from storage.engine.base import Engine
from storage.mvcc import limits
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.limits import Cost
from storage.mvcc.range_tombstones import ONE_BY_ONE, RangeTombstones
from storage.mvcc.reads import ResponseBody
from storage.requests.ops import Delete, Op, Put, Txn
from storage.state import fast_writes, methods
from storage.state.alarms import Alarms
from storage.state.auth import Auth
from storage.state.changes import Changes
from storage.state.client_sessions import ClientSessions
from storage.state.journal import JournalState
from storage.state.leases import Leases
from storage.state.methods import StoreMethod
from storage.state.permissions import Permissions, Rights, check
from storage.state.requests import Path
from storage.state.results import Outcome, Result, error_result
from storage.state.session_writes import SessionWrites, in_session
from storage.state.txn import VALUE

_METHOD_BEFORE_PAYLOAD: Final = 12
"""The distance in bytes from a record's method field to its payload (kvorum.wire.HEADER)."""
_HEADER_BYTES: Final = wire.HEADER.size
FULL_BYTES = 16 << 20
"""The total cost of its requests (storage.mvcc.limits) from which a transaction should be committed before the next
entry (WriteTxn.full)."""


class WriteTxn(Changes):
    """Applies log entries, and collects their effects for one atomic commit. Call `apply` or `configure` for each entry
    in order, then Keyspace.commit. To roll back, discard the object."""

    def __init__(
        self,
        engine: Engine,
        applied: store_state.State,
        origins: dict[int, tuple[int, int]],
        cache: KeyCache,
        fast: FastPath,
        leases: Leases,
        alarms: Alarms,
        tombstones: RangeTombstones,
        key_counts: KeyCounts,
        auth: Auth,
        sessions: ClientSessions,
        journal: JournalState,
        permissions: Permissions,
        with_prev: bool,
    ) -> None:
        super().__init__(
            engine, applied, cache, leases, alarms, tombstones, key_counts, auth, sessions, journal, with_prev
        )
        self._fast = fast
        self._permissions = permissions
        self.memberships: list[tuple[int, bytes]] = []
        self.origins: dict[int, tuple[int, int]] = {}
        self._origins_before = origins
        self._session_writes = SessionWrites()
        self._is_own = True  # callers on this member wait for the current entry's results
        self._permitted_end = 0  # the end of the last run of plain puts whose permissions were checked
        self._format = applied.format
        # Whether an entry was large, so that `finish` must add the rows that keep large values out of the RocksDB
        # blocks of small rows (row_keys.PADDING_KEYS).
        self._needs_padding = False
        self.costs: dict[int, int] = {}
        """The cost (storage.mvcc.limits) of each expensive record of the last entry, by the index of its result. A
        record is expensive from limits.SCAN_BYTES on."""
        self._entry_end = 0  # the value of `spent` at which the current entry ends

    @property
    def full(self) -> bool:
        """Whether the transaction has used so much memory or time that it should be committed before the next entry."""
        return self.spent >= FULL_BYTES

    # ---- entries

    def apply(self, index: int, term: int, data: bytes, *, needs_results: bool = True) -> Outcome:
        """Apply one log entry, and return its records' results. A new leader's no-op entry has empty `data`.

        The entry is skipped if the same or a later proposal of its member was applied before. Otherwise its leading
        marker and time records select the rules, the other records are applied, and the store's format is raised if the
        entry allows that.

        Pass `needs_results=False` if no caller waits on this member: the effects are the same, but results can be
        missing.

        Raises RuntimeError if `index` does not follow the last applied index. Entries were then lost or repeated on
        their way here, and continuing would make this member diverge.
        """
        self._advance(index, term)
        self.costs = {}
        try:
            proposal = proposal_format.unpack_proposal(data)
        except ValueError:
            return Outcome(False, [])  # not a proposal, so every member ignores it
        number = (proposal.epoch, proposal.number)
        last_applied = self.origins.get(proposal.origin) or self._origins_before.get(proposal.origin)
        if last_applied is not None and number <= last_applied:
            return Outcome(True, [])
        self.origins[proposal.origin] = number
        self.proposer = (proposal.origin, proposal.epoch)
        self.principal = None
        self._needs_padding |= len(data) >= row_keys.PADDED_ENTRY_BYTES
        self.needs_results = needs_results
        self._is_own = needs_results
        batch = proposal.batch
        # A batch can begin with a marker: MARK enables the cost limits, and ONE_BY_ONE, which only a migration writes,
        # makes deletions remove each key separately. A time and a feature level can follow only MARK.
        self._limited = batch.startswith(limits.MARK)
        self._one_by_one = batch.startswith(ONE_BY_ONE)
        time_ms = proposal_format.time_in(batch, len(limits.MARK)) if self._limited else 0
        self.level = proposal_format.level_in(batch, len(limits.MARK)) if time_ms else 0
        self.journal.begin_entry(index, self.revision, time_ms, self.level, data)
        if self._one_by_one:
            batch = batch[len(ONE_BY_ONE) :]
        elif self._limited:
            time_bytes = proposal_format.TIME_BYTES if time_ms else 0
            batch = batch[len(limits.MARK) + time_bytes :]
        self._entry_end = self.spent + limits.ENTRY_BYTES if self._limited else fast_path.UNLIMITED
        self.returned = 0
        first_change = len(self.changes)
        outcome = self._apply_batch(batch)
        if self._session_writes.current is not None:
            # A session's effect ends with the entry. This stores the results that were collected for it.
            self._session_writes.enter(self, None)
        if self.visits:
            self._write_visits()
        # An entry has a time or a level only once all members can read the format that goes with it.
        if self.level >= proposal_format.COMPRESSION:
            self._format = formats.STORE_COMPRESSED
        elif self.level >= proposal_format.RESULT_COSTS:
            self._format = max(self._format, formats.STORE_DESCRIBED)
        elif time_ms and self._format == formats.STORE and self._has_large_change(first_change):
            self._format = formats.STORE_SHARED
        self.journal.end_entry(self.revision)
        return outcome

    def configure(self, index: int, term: int, data: bytes) -> None:
        """Apply a configuration entry, which changes the membership. Raises like `apply`."""
        if term != self.term:  # only --force-new-cluster begins a term with a configuration entry
            self.journal.end_history()
        self._advance(index, term)
        self.memberships.append((index, data))

    def finish(self) -> store_state.State:
        """Add the remaining rows to `batch`: the events, each proposer's last number, the sessions, the journal's state
        and the applied state. Returns that state. Keyspace.commit calls this before it writes the batch."""
        main = 0
        sub = 0
        for change in self.changes:
            sub = sub + 1 if change.revision == main else 0
            main = change.revision
            self.batch.put(row_keys.revision_key(main, sub), change.event)
        self.size += row_keys.CHANGE_BYTES * len(self.changes)
        if self._needs_padding:
            for row in row_keys.PADDING_KEYS:
                self.batch.put(row, row_keys.PADDING)
        for member, (epoch, number) in self.origins.items():
            self.batch.put(row_keys.origin_key(member), store_state.pack_origin(epoch, number))
        self.sessions.write(self.batch)
        self.journal.finish()
        # The first client session raises the format, so that releases which would apply a retry twice refuse the store.
        sessions_format = formats.STORE_SHARED if self.sessions.period > 0 else 0
        format = max(self._format, sessions_format)
        state = store_state.State(self.index, self.term, self.revision, self.compacted, self.size, format)
        self.batch.put(row_keys.STATE, store_state.pack_state(state))
        return state

    def _has_large_change(self, first: int) -> bool:
        large = row_keys.LARGE_BYTES
        return any(len(change.event) >= large for change in self.changes[first:])

    def _advance(self, index: int, term: int) -> None:
        if index != self.index + 1:
            raise RuntimeError(f"entry {index} cannot follow entry {self.index}")
        self.index = index
        self.term = term

    def _write_visits(self) -> None:
        """Add to the batch the rows that list the entry's overwrites and deletions (`c` in storage.row_keys), from
        which a compaction finds the obsolete changes."""
        visits = self.visits
        self.visits = []
        for start in range(0, len(visits), row_keys.VISITS_MAX):
            row, changes = row_keys.visits_row(visits[start : start + row_keys.VISITS_MAX])
            self.batch.put(row, changes)

    # ---- the records of an entry

    def _apply_batch(self, batch: bytes) -> Outcome:
        """Apply an entry's records: runs of plain puts in C, and the others one at a time. If the entry reaches its
        cost limit, the remaining records are returned in Outcome.rest."""
        results: list[Result] = []
        scanned = self._fast.scanner
        if not scanned.load(batch):
            return Outcome(False, results)  # not a sequence of records, so every member ignores it
        others = self._prefetch(batch)
        cursor = 0
        self._permitted_end = 0
        while cursor < scanned.count:
            if self.spent >= self._entry_end:
                start = scanned.numbers()[cursor + offsets.RECORD_PAYLOAD] - _HEADER_BYTES
                return Outcome(False, results, self._rest(batch, start))
            request = others.get(cursor)
            if request is None:
                following = self._apply_puts(batch, cursor, results)
                if following != cursor:
                    cursor = following
                    continue
                # C could not apply this plain put, so it takes the general path.
                request = _parse_at(batch, scanned.numbers(), cursor)
            if not self._set_context(request):
                spent_before = self.spent
                record_id = scanned.numbers()[cursor + offsets.RECORD_ID]
                results.append(self._apply_record(record_id, request))
                if self.spent - spent_before >= limits.SCAN_BYTES:
                    self.costs[len(results) - 1] = self.spent - spent_before
            cursor += offsets.RECORD_NUMBERS
        return Outcome(False, results)

    def _apply_puts(self, batch: bytes, cursor: int, results: list[Result]) -> int:
        """Apply on the fast path the plain puts from `cursor` that no alarm, permission or session can reject. Returns
        the index of the next record, which is `cursor` if none was applied."""
        if self.alarms.restricts:
            return cursor
        fast = self._fast
        session_writes = self._session_writes
        first_result = len(results)
        until = self._permitted_until(batch, cursor) if self.auth.on else fast.scanner.count
        if session_writes.current is not None:
            until = min(until, session_writes.new_until(self, fast.scanner.numbers(), cursor))
        following = fast_writes.apply(self, fast, batch, cursor, until, self._entry_end - self.spent, results)
        if session_writes.current is not None and following != cursor:
            session_writes.collect(fast.scanner.numbers(), cursor, following, results[first_result:])
        return following

    def _set_context(self, request: Any) -> bool:
        """If `request` is an ActFor or InSession record, make its user or session the current one for the next records,
        and return True. Returns False for any other request."""
        if isinstance(request, Op):
            return False
        if type(request) is pb.ActFor:
            self._session_writes.flush(self)
            self.principal = request
        elif type(request) is pb.InSession:
            self._session_writes.enter(self, request)
            # Every member builds the results of a session's writes, because a retry can arrive at any of them.
            self.needs_results = self._is_own or self._session_writes.current is not None
        else:
            return False
        return True

    def _prefetch(self, batch: bytes) -> dict[int, Any]:
        """Load the keys that the batch needs in bulk. Returns the parsed requests of the records that are not plain
        puts, by their cursor."""
        others: dict[int, Any] = {}
        keys = self._fast.keys(batch, changed=self.with_prev)
        if self._fast.scanner.others:
            numbers = self._fast.scanner.numbers()
            for cursor in range(0, len(numbers), offsets.RECORD_NUMBERS):
                if numbers[cursor + offsets.RECORD_KIND] == scanner.OTHER:
                    request = others[cursor] = _parse_at(batch, numbers, cursor)
                    if isinstance(request, Op):
                        self._add_likely_keys(request, keys)
        if keys:
            fast_writes.prefetch(self, keys)
        return others

    def _add_likely_keys(self, request: Op, keys: list[bytes]) -> None:
        """Append the keys whose stored KeyValue the request will almost certainly read."""
        if isinstance(request, Txn):
            for compare in request.compare:
                if not compare.range_end and (compare.target == VALUE or compare.key not in self.cache):
                    keys.append(compare.key)
            for op in request.success:
                self._add_likely_keys(op, keys)
        elif isinstance(request, Put):
            if self._reads_old(request.key, request.prev_kv):
                keys.append(request.key)
        elif isinstance(request, Delete) and not request.range_end and self._reads_old(request.key, request.prev_kv):
            keys.append(request.key)

    def _reads_old(self, key: bytes, prev_kv: bool) -> bool:
        returns_previous = prev_kv and self.needs_results
        return self.with_prev or returns_previous or key not in self.cache

    def _rest(self, batch: bytes, start: int) -> bytes:
        """The records from byte `start` on, as a batch that runs as the same users and in the same sessions."""
        context = b""
        current = self._session_writes.current
        if self.principal is not None:
            context += wire.encode(Method.ACT_FOR, Kind.CALL, 0, 0, self.principal.SerializeToString())
        if current is not None:
            context += in_session(current.session, current.acknowledged)
        return context + batch[start:]

    # ---- one request on the general path

    def _apply_record(self, id: int, request: object) -> Result:
        if self._session_writes.current is None:
            return self._apply_request(request)
        return self._session_writes.apply(self, id, request, self._apply_request)

    def _apply_request(self, request: object) -> Result:
        """Execute one parsed request, add its cost to the transaction, and end its revision. Returns its result, which
        is an error if the request was rejected, or if it took effect but its response is too large to build."""
        # An entry with cost limits ends before its responses can contain too much stored data. In any other entry,
        # requests may return stored data only until the responses have reached ENTRY_BYTES.
        may_return = self._limited or self.returned < limits.ENTRY_BYTES
        cost = self.cost = Cost(self._limited, may_return)
        self._recent_key = b""  # the fast path may have changed it
        try:
            body = self._dispatch(request)
        except errors.KvorumError as error:
            assert not self._sub, "a rejected request has changed keys"
            self.spent += cost.total
            self._count(request, isinstance(error, errors.Compacted))  # etcd's metrics count Compacted as a success
            return error_result(error, self.revision)
        self.spent += cost.total
        self._count(request, True)
        self.end_revision()
        if cost.response_lost:
            return error_result(errors.ResponseLost(), self.revision)
        self.returned += cost.returned
        if isinstance(body, bytes):
            return Result(0, self.revision, body)
        return Result(0, self.revision, b"", body)

    def _dispatch(self, request: object) -> ResponseBody:
        """Check alarms and permissions, then run the request's handler. `request` can be an error from `_parse_at`."""
        store_method = methods.BY_REQUEST_TYPE.get(type(request))
        if store_method is None or store_method.write is None:
            assert isinstance(request, errors.KvorumError)
            raise request
        if self.alarms.restricts:
            self._check_alarms(store_method, request)
        if self.auth.on:
            self._check_permissions(store_method, request)
        return store_method.write(self, request)

    def _check_alarms(self, store_method: StoreMethod, request: object) -> None:
        """Raise Corrupt or NoSpace, in etcd's order, if an active alarm rejects the request."""
        if self.alarms.corrupt and store_method.modifies_data and store_method.path(request) is Path.WRITE:
            raise errors.Corrupt
        if self.alarms.no_space and store_method.growth is not None and store_method.growth(request, len) > 0:
            raise errors.NoSpace

    def _count(self, request: object, succeeded: bool) -> None:
        kind = (type(request), succeeded)
        self.counts.requests[kind] = self.counts.requests.get(kind, 0) + 1
        self.operations.end_txn()

    # ---- permissions

    def _check_permissions(self, store_method: StoreMethod, request: object) -> None:
        """Raise the client's error if the current user may not make the request."""
        # Only members propose a request with Access.MEMBER. ANYONE needs no login, and USER a login but no permission.
        if store_method.access is Access.MEMBER or store_method.access is Access.ANYONE:
            return
        rights = self._rights()
        if rights is not None and store_method.access is not Access.USER:
            check(rights, request, partial(self._keys_to_check, set()))

    def _permitted_until(self, batch: bytes, cursor: int) -> int:
        """The end of the run of plain puts from index `cursor` whose keys the current user may write."""
        if cursor < self._permitted_end:
            return self._permitted_end
        try:
            rights = self._rights()
        except errors.KvorumError:  # the general path rejects each record
            return cursor
        if rights is None or rights.root:
            return self._fast.scanner.count
        numbers = self._fast.scanner.numbers()
        while cursor < len(numbers) and numbers[cursor + offsets.RECORD_KIND] == scanner.PUT:
            key = batch[numbers[cursor + offsets.RECORD_KEY] : numbers[cursor + offsets.RECORD_KEY_END]]
            if not rights.write.has(key):
                break
            cursor += offsets.RECORD_NUMBERS
        self._permitted_end = cursor
        return cursor

    def _rights(self) -> Rights | None:
        """The current user's rights, or None if a member acts for itself, which is unrestricted. Raises UserEmpty or
        AuthOldRevision."""
        user = self.user()
        if self.principal is not None and self.principal.node:
            return None
        return self._permissions.of(self.auth, user)

    def _keys_to_check(self, checked: set[int], lease: int) -> Iterator[bytes]:
        """Yield a lease's keys for a permission check, and add them to the request's cost. Every member yields the same
        keys. A lease that is already in `checked` yields none; any other is added to it."""
        if lease in checked:
            return
        checked.add(lease)
        for key in self._lease_keys(lease):
            self.cost.total += limits.KEY_BYTES + len(key)
            yield key


def _parse_at(batch: bytes, numbers: list[int], cursor: int) -> Any:
    """Return the parsed request of the scanned record at index `cursor`, or the error that becomes its result."""
    start = numbers[cursor + offsets.RECORD_PAYLOAD]
    method = batch[start - _METHOD_BEFORE_PAYLOAD]
    payload = batch[start : numbers[cursor + offsets.RECORD_PAYLOAD_END]]
    store_method = methods.STORE_METHODS.get(method)
    if store_method is not None and store_method.write is None and store_method.read is not None:
        return errors.Unimplemented()  # reads are in the log only inside transactions
    try:
        return methods.parse(method, payload)
    except errors.KvorumError as error:
        return error
