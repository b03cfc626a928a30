"""Applies each write of a client session at most once, and records its result (storage.state.client_sessions).

    InSession | write | write | ...      the InSession record covers the writes behind it in its entry
                  ├── a new ID ──▶ applied as usual, on either path ──▶ collected ──flush──▶ the session's blocks
                  └── a known ID ──▶ the first result; nothing changes

A *record* is one request in a log entry, and its ID numbers the write within its session. Runs of plain puts are
applied in C (the *fast path*), and all other requests in Python (the *general path*). The C scanner describes an
entry's records in a flat array of numbers (native.offsets).

Every member builds the results of these writes, because a retry can arrive at any of them. Errors of the session itself
and those that ask for a new login are not recorded: the write has not been looked at. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from native import offsets, scanner
from storage.requests.ops import Delete, Put, Txn
from storage.state import client_sessions
from storage.state.changes import Changes
from storage.state.client_sessions import ClientSession
from storage.state.result_blocks import MASS_DELETION, NOT_KEPT
from storage.state.results import RecordedError, Result, error_result

_REQUESTS: Final = frozenset((Put, Delete, Txn, pb.LeaseGrantRequest, pb.LeaseRevokeRequest))
LOOKUP_COST: Final = 16 << 10
RECOUNT_COST: Final = 1 << 20
"""The cost (storage.mvcc.limits) charged for the retry of a mass deletion, whose response is rebuilt by counting the
deleted keys in the history. LOOKUP_COST is charged for a write whose ID is not the highest so far, and so must be
looked up."""


def in_session(session: bytes, acknowledged: int) -> bytes:
    """The record that precedes a session's writes in the log."""
    request = pb.InSession(session=session, acknowledged=acknowledged)
    return wire.encode(Method.IN_SESSION, Kind.CALL, 0, 0, request.SerializeToString())


NO_SESSION: Final = in_session(b"", 0)
"""The record that ends the effect of an earlier InSession record, so that the next writes belong to no session."""


class SessionWrites:
    """Tracks the session of an entry's next records, and collects their results for it. Call `flush` before the user
    changes, and at the end of the entry."""

    def __init__(self) -> None:
        self.current: pb.InSession | None = None
        self._session: ClientSession | None = None  # set once the current user is known to own it
        self._highest = 0  # as ClientSession.highest, including the collected writes
        self._new_until = 0
        self._ids: list[int] = []
        self._results: list[Result] = []

    def enter(self, txn: Changes, record: pb.InSession | None) -> None:
        self.flush(txn)
        self.current = record if record is not None and record.session else None

    def flush(self, txn: Changes) -> None:
        """Store the collected results in the session, and make the next write check again that its user owns the
        session."""
        if self._session is not None:
            if self._ids:
                txn.sessions.record(self._session, self._ids, self._results)
                self._ids = []
                self._results = []
            self._session = None
            self._new_until = 0

    def _owned(self, txn: Changes) -> ClientSession:
        """The current session. The first call after a `flush` also marks it as used, and forgets the results that the
        client has acknowledged. Raises the client's error unless the current user owns it."""
        session = self._session
        if session is None:
            assert self.current is not None
            session = self._session = txn.own_session(self.current.session)
            txn.sessions.use(session, self.current.acknowledged, txn.index)
            self._highest = session.highest
        return session

    # ---- the fast path; `at` is an index in the scanner's array

    def new_until(self, txn: Changes, numbers: list[int], at: int) -> int:
        """The index in the scanner's array `numbers` up to which the fast path may apply records from index `at` on:
        they are plain puts whose IDs ascend and are new to the session. Returns `at` if the current user cannot use the
        session."""
        # An earlier call may already have checked this run of puts.
        if at < self._new_until:
            return self._new_until
        try:
            self._owned(txn)
        except errors.KvorumError:  # the general path rejects each record
            return at
        highest = self._highest
        end = len(numbers)
        while at < end:
            kind = numbers[at]
            id = numbers[at + offsets.RECORD_ID]
            if kind == scanner.OTHER or id <= highest:
                break
            highest = id
            at += offsets.RECORD_NUMBERS
        self._new_until = at
        return at

    def collect(self, numbers: list[int], at: int, end: int, results: list[Result]) -> None:
        """Collect the IDs and results of the records from `at` to `end`, which the fast path has applied."""
        self._ids += numbers[at + offsets.RECORD_ID : end : offsets.RECORD_NUMBERS]
        self._results += results
        self._highest = self._ids[-1]

    # ---- the general path

    def apply(self, txn: Changes, id: int, request: object, execute: Callable[[object], Result]) -> Result:
        """Apply a request that follows an InSession record by calling `execute`, and record and return its result. If
        the session has already applied write `id`, return the stored result instead. Only puts, deletions,
        transactions, and lease grants and revocations are recorded; other requests are just executed."""
        if type(request) not in _REQUESTS:
            self.flush(txn)  # the request can end the session
            return execute(request)
        try:
            session = self._owned(txn)
        except errors.KvorumError as error:
            return error_result(error, txn.revision)
        in_order = id > self._highest
        # A lower ID may be a retry. The collected results must be in the session before it is searched.
        if not in_order:
            self.flush(txn)
            txn.spent += LOOKUP_COST
            first = session.find(id)
            if first is not None:
                return _repeated(txn, first)
        result = execute(request)
        if in_order:
            self._ids.append(id)
            self._results.append(_stored(result, request))
            self._highest = id
        else:
            txn.sessions.record(session, [id], [_stored(result, request)])
        return RecordedError(result.status, result.revision, result.body) if result.status else result


def _stored(result: Result, request: object) -> Result:
    """The form in which a session keeps a result. A body that is too large, or that is built only after the commit and
    only by the proposer (`steps`), becomes NOT_KEPT. For a mass deletion without prev_kv, the request is kept instead,
    so that its count can be rebuilt."""
    if result.steps is not None:
        if not isinstance(request, Delete) or request.prev_kv:
            return Result(NOT_KEPT, result.revision, b"")
        deleted = pb.DeleteRangeRequest(key=request.key, range_end=request.range_end)
        result = Result(MASS_DELETION, result.revision, deleted.SerializeToString())
    return Result(NOT_KEPT, result.revision, b"") if len(result.body) > client_sessions.RESULT_BYTES_MAX else result


def _repeated(txn: Changes, stored: Result) -> Result:
    """The response to a retry, from the stored result."""
    txn.spent += len(stored.body)
    if stored.status == MASS_DELETION and stored.revision > txn.compacted:
        txn.spent += RECOUNT_COST
        steps = txn.recount(pb.DeleteRangeRequest.FromString(stored.body), stored.revision)
        return Result(0, stored.revision, b"", steps)
    if stored.status in (NOT_KEPT, MASS_DELETION):
        return RecordedError(int(errors.ResultNotKept.code), txn.revision, errors.ResultNotKept.text.encode())
    return RecordedError(stored.status, stored.revision, stored.body) if stored.status else stored
