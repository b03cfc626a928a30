"""Mutants of the store: how entries are applied and kept (see mutants.py)."""

from __future__ import annotations

from native.key_cache import KeyMeta
from storage import row_keys
from storage.engine.base import Batch, Engine
from storage.keyspace import Commit, Keyspace, WriteTxn
from storage.mvcc import range_tombstones
from storage.state.membership import Membership
from storage.state.methods import StoreMethod
from storage.state.results import Outcome


def _as[T: WriteTxn](kind: type[T], turn: WriteTxn) -> T:
    """Change the class of a turn."""
    turn.__class__ = kind
    assert isinstance(turn, kind)
    return turn


class _ForgetfulTurn(WriteTxn):
    def apply(self, index: int, term: int, data: bytes, *, needs_results: bool = True) -> Outcome:
        self.origins.clear()
        self._origins_before = {}
        return super().apply(index, term, data, needs_results=needs_results)


class AppliesCopies(Keyspace):
    """Does not know which batches it has applied, so it applies copies again."""

    def begin(self, *, prev: bool = True) -> WriteTxn:
        return _as(_ForgetfulTurn, super().begin(prev=prev))


class WritesTheIndexApart(Keyspace):
    """Writes the applied index in a separate batch (T1; etcd 3.5 had this bug)."""

    def commit(self, turn: WriteTxn) -> Commit:
        before = self.engine.get(row_keys.STATE)
        commit = super().commit(turn)
        after = self.engine.get(row_keys.STATE)
        if before is not None and after is not None and commit.changes:
            self._back_date(before)
            batch = Batch()
            batch.put(row_keys.STATE, after)
            self.engine.write(batch)
        return commit

    def _back_date(self, state: bytes) -> None:
        """Make the batch just written carry the old index."""
        self.engine._tail[-1].put(row_keys.STATE, state)  # type: ignore[attr-defined]


class _OwnMindedTurn(WriteTxn):
    """Has a result that depends on the member."""

    def _store(self, key: bytes, value: bytes, lease: int, was: KeyMeta, prev: bytes) -> None:
        value += b"!" if self.revision % 7 == 0 and self._own else b""
        super()._store(key, value, lease, was, prev)

    _own = False


class DependsOnTheMember(Keyspace):
    """After a restart it applies entries differently from other members."""

    def __init__(self, engine: Engine, first_members: Membership) -> None:
        super().__init__(engine, first_members)
        self._restarted = self.revision > 1

    def begin(self, *, prev: bool = True) -> WriteTxn:
        turn = _as(_OwnMindedTurn, super().begin(prev=prev))
        turn._own = self._restarted
        return turn


class SweepsTooMuch(Keyspace):
    """Physical compaction also deletes the state at the compact revision (etcd #19179)."""

    def sweep(self) -> bool:
        for key in list(
            self.engine.scan_keys(row_keys.revision_key(2, 0), row_keys.revision_key(self.compacted + 1, 0))
        ):
            batch = Batch()
            batch.delete(key)
            self.engine.write(batch)
        return super().sweep()


class SweepsTheNewestFirst(Keyspace):
    """Deletes the changes that a large lease end has ended one step before the older changes of their keys."""

    def sweep(self) -> bool:
        batch, found = Batch(), False
        for span in () if self.tombstones.unclean else self.tombstones.all:
            if span.lease and span.main < self.compacted:
                for change, head in self.engine.scan(span.low, span.high):
                    if span.ended(change, head):
                        batch.delete(change)
                        batch.delete(row_keys.revision_key(*row_keys.history_position(change)))
                        found = True
        if found:
            self.engine.write(batch)
        return found or super().sweep()


class _DetachingTurn(WriteTxn):
    def end_lease(self, id: int) -> None:
        listed = list(self.leases.keys(id))
        super().end_lease(id)
        if len(listed) <= range_tombstones.KEYS_MAX:
            self.leases.detach_all(id, listed)


class DropsTheIndexOfAnEarlierLease(Keyspace):
    """The end of a lease deletes the index entries that cleaning needs for an earlier lease with the same id."""

    def begin(self, *, prev: bool = True) -> WriteTxn:
        return _as(_DetachingTurn, super().begin(prev=prev))


class ForgetsItsAlarms(Keyspace):
    """Loses all alarms when the store is opened again."""

    def __init__(self, engine: Engine, first_members: Membership) -> None:
        super().__init__(engine, first_members)
        self.alarms.raised, self.alarms.corrupt = frozenset(), False


class _HeedlessTurn(WriteTxn):
    def _check_alarms(self, row: StoreMethod, request: object) -> None:
        """Ignore active alarms."""


class DoesNotHeedAlarms(Keyspace):
    """Refuses no request because of an alarm."""

    def begin(self, *, prev: bool = True) -> WriteTxn:
        return _as(_HeedlessTurn, super().begin(prev=prev))
