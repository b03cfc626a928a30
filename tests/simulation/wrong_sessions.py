"""Mutants of client sessions: how writes are deduplicated and results are kept (see mutants.py)."""

from __future__ import annotations

from collections.abc import Callable

from cluster.apply.applyd import Applyd
from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.proposals import Proposals
from cluster.apply.writes.entries import Entries
from storage.engine.base import Batch, Engine
from storage.keyspace import Keyspace, WriteTxn
from storage.state.changes import Changes
from storage.state.client_sessions import ClientSession, ClientSessions
from storage.state.membership import Membership
from storage.state.results import RecordedError, Result
from storage.state.session_writes import NO_SESSION, SessionWrites


class _WithSessions(Keyspace):
    """A store with other classes for its sessions."""

    table = ClientSessions
    writes = SessionWrites

    def begin(self, *, prev: bool = True) -> WriteTxn:
        txn = super().begin(prev=prev)
        self.sessions.__class__, txn._session_writes.__class__ = self.table, self.writes
        return txn


def _marked(result: Result) -> Result:
    return RecordedError(result.status, result.revision, result.body) if result.status else result


class _Blind(SessionWrites):
    def apply(self, txn: Changes, id: int, request: object, execute: Callable[[object], Result]) -> Result:
        session = txn.sessions.by_name.get(self.current.session) if self.current else None
        is_retry = session is not None and session.forgotten < id and session.find(id) is not None
        return _marked(execute(request)) if is_retry else super().apply(txn, id, request, execute)


class DoesNotDeduplicate(_WithSessions):
    """Applies a write again although it has its result."""

    writes = _Blind


class _Late(SessionWrites):
    def apply(self, txn: Changes, id: int, request: object, execute: Callable[[object], Result]) -> Result:
        session = txn.sessions.by_name.get(self.current.session) if self.current else None
        is_forgotten = session is not None and id <= session.forgotten
        return _marked(execute(request)) if is_forgotten else super().apply(txn, id, request, execute)


class AppliesAcknowledgedIds(_WithSessions):
    """Takes a write for new when its result has been acknowledged and deleted."""

    writes = _Late


class _Present(SessionWrites):
    def apply(self, txn: Changes, id: int, request: object, execute: Callable[[object], Result]) -> Result:
        result = super().apply(txn, id, request, execute)
        return result if result.status or result.steps else Result(0, txn.revision, result.body)


class RepeatsWithTheCurrentRevision(_WithSessions):
    """The response to a retry has the store's revision instead of the write's."""

    writes = _Present


class _Reviving(SessionWrites):
    def _owned(self, txn: Changes) -> ClientSession:
        if self.current is not None and self.current.session not in txn.sessions.by_name:
            txn.sessions.open(self.current.session, "", txn.index)
        return super()._owned(txn)


class RecreatesEndedSessions(_WithSessions):
    """A write in an unknown session creates it, without its results."""

    writes = _Reviving


class _SuccessesOnly(ClientSessions):
    def record(self, session: ClientSession, ids: list[int], results: list[Result]) -> None:
        kept = [(id, result) for id, result in zip(ids, results, strict=True) if not result.status]
        if kept:
            super().record(session, [id for id, _ in kept], [result for _, result in kept])


class DoesNotRecordErrors(_WithSessions):
    """A write that has failed can succeed at a later attempt."""

    table = _SuccessesOnly


class _Unrecorded(SessionWrites):
    def collect(self, numbers: list[int], at: int, end: int, results: list[Result]) -> None:
        """Keep nothing."""


class DoesNotRecordTheFastPath(_WithSessions):
    """Only the writes of the general path are deduplicated."""

    writes = _Unrecorded


class _Detached(WriteTxn):
    def _rest(self, batch: bytes, start: int) -> bytes:
        return batch[start:]


class ProposesTheRestWithoutItsSession(Keyspace):
    """The writes that did not fit into an entry are applied outside their session."""

    def begin(self, *, prev: bool = True) -> WriteTxn:
        txn = super().begin(prev=prev)
        txn.__class__ = _Detached
        return txn


class _Hasty(ClientSessions):
    def use(self, session: ClientSession, acknowledged: int, index: int) -> None:
        super().use(session, acknowledged + 1, index)


class ForgetsOneTooMany(_WithSessions):
    """Takes the ID of a session record for the last one that the client does not need."""

    table = _Hasty


class _Tidy(ClientSessions):
    def _shrink(self, session: ClientSession, size: int) -> None:
        forgotten = session.forgotten
        super()._shrink(session, size)
        session.forgotten = forgotten


class EvictsWithoutATrace(_WithSessions):
    """Deletes results for their size, and then does not know that their writes were applied."""

    table = _Tidy


class _Volatile(ClientSessions):
    def write(self, batch: Batch) -> None:
        changed = list(self._changed.values())
        kept = [session.blocks for session in changed]
        for session in changed:
            session.blocks, session.unstored = [], []
        super().write(batch)
        for session, blocks in zip(changed, kept, strict=True):
            session.blocks = blocks


class KeepsResultsInMemory(_WithSessions):
    """Stores the sessions without their results, so a restart loses those."""

    table = _Volatile


class LosesResultsInASnapshot(Keyspace):
    """Keeps the sessions of another member's store, but not their results."""

    def __init__(self, engine: Engine, first_members: Membership) -> None:
        super().__init__(engine, first_members)
        if not hasattr(engine, "opened_before"):  # a snapshot is a new engine
            engine.opened_before = True  # type: ignore[attr-defined]
            for session in self.sessions.by_name.values():
                self.sessions._remove(session, 0, len(session.blocks))


class _Leaking(Entries):
    def propose(self) -> None:
        self._records = [record for record in self._records if record != NO_SESSION]
        super().propose()


class LeaksASessionToTheNextClient(Applyd):
    """A session record also covers the writes of other clients in the same entry."""

    def turn(self) -> None:
        self._reception.queue._entries.__class__ = _Leaking
        super().turn()


class _Optimistic(Proposals):
    def release_resendable(self) -> list[tuple[Caller, bool]]:
        return [(caller, False) for caller, _ in super().release_resendable()]


class DeniesWhatItProposed(Applyd):
    """A member that is cut off responds "no leader" to writes that may still be applied."""

    def turn(self) -> None:
        self.raft.proposals.__class__ = _Optimistic
        super().turn()
