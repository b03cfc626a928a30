"""Mutants of leases (see mutants.py)."""

from __future__ import annotations

from typing import Any
from weakref import WeakKeyDictionary

import cluster.apply.leases.lessor
from cluster.apply.applyd import Applyd
from cluster.apply.leases.keepalives import KeepAlives, LeaseTime
from cluster.apply.leases.lease_timer import LeaseTimer
from cluster.apply.leases.lessor import Lessor
from cluster.apply.leases.lookahead import Lookahead
from cluster.apply.proposer.callers import Confirmation
from cluster.apply.reads.read_index import PendingReads, Read
from kvorum import etcd_pb2 as pb
from storage.engine.base import Engine
from storage.keyspace import Keyspace, WriteTxn
from storage.log.entry import Entry
from storage.requests.ops import Put
from storage.state.leases import Changes as LeaseChanges
from storage.state.membership import Membership
from tests.simulation.world import World

# ---- the lessor, which counts the time


class _OtherLessor(Applyd):
    """Replaces the lease timer."""

    kind: type[LeaseTimer]

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        lessor = self.kind(self.keyspace.leases, retry_seconds=cluster.apply.leases.lessor.PATIENCE_SECONDS)
        self._lessor._timer = self._lessor.calls._timer = lessor


class _FromTheGrant(LeaseTimer):
    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._granted_at: dict[int, float] = {}

    def lead(self, now: float) -> None:
        super().lead(now)
        for id, at in self._granted_at.items():
            if id in self._leases.granted:
                self._set(id, at + self._leases.granted[id])

    def changed(self, changes: LeaseChanges, now: float) -> None:
        super().changed(changes, now)
        self._granted_at.update({id: now for id, ttl in changes.granted.items() if ttl is not None})


class DoesNotExtend(_OtherLessor):
    """A new lessor counts from the grants and ignores renewals."""

    kind = _FromTheGrant


class _Impatient(LeaseTimer):
    def _set(self, id: int, deadline: float) -> None:
        super()._set(id, deadline - 0.3)


class EndsTooEarly(_OtherLessor):
    """Ends leases 0.3 s too early."""

    kind = _Impatient


class _OnlyNew(LeaseTimer):
    def lead(self, now: float) -> None:
        super().lead(now)
        self._taking_over = iter(())


class CountsOnlyItsOwn(_OtherLessor):
    """A new lessor does not count leases that were granted before it. They never end."""

    kind = _OnlyNew


class _OnTheWall(LeaseTimer):
    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.ends: dict[int, float] = {}

    def lead(self, now: float) -> None:
        super().lead(now)
        for id, end in self.ends.items():
            if id in self._leases.granted:
                super()._set(id, end)

    def _set(self, id: int, deadline: float) -> None:
        super()._set(id, deadline)
        self.ends[id] = deadline


class BelievesTheClockOnTheWall(_OtherLessor):
    """Members share the wall-clock time at which a lease ends. This works only while their clocks agree."""

    kind = _OnTheWall

    def __init__(self, *args: Any) -> None:
        *others, options = args
        clock = options.session.clock
        super().__init__(*others, options._replace(session=options.session._replace(clock=lambda: clock.now)))
        assert isinstance(self._lessor._timer, _OnTheWall)
        self._lessor._timer.ends = _agreed.setdefault(clock.world, {})


_agreed: WeakKeyDictionary[World, dict[int, float]] = WeakKeyDictionary()


class _Merciful(LeaseTimer):
    def renew(self, id: int, now: float) -> int | None:
        ttl = super().renew(id, now)
        return self._leases.granted[id] if ttl is None and id in self._expiring else ttl


class RenewsWhatItIsEnding(_OtherLessor):
    """Renews a lease whose end is already proposed, so it ends anyway."""

    kind = _Merciful


class _Rash(LeaseTimer):
    def renew(self, id: int, now: float) -> int | None:
        remaining, self._leases.remaining = self._leases.remaining, {}
        try:
            return super().renew(id, now)
        finally:
            self._leases.remaining = remaining


class LeavesTheCheckpoint(_OtherLessor):
    """Answers a renewal although a checkpoint has less time. The next lessor uses the checkpoint."""

    kind = _Rash


class _ConfirmsAtOnce(PendingReads):
    def __init__(self, lessor: Lessor) -> None:
        super().__init__(lambda: 0.0)
        self._lessor = lessor

    def add(self, read: Read, *, serializable: bool = False) -> None:
        assert isinstance(read.caller, Confirmation)
        self._lessor.confirmed(read.caller)


class RenewsUnconfirmed(Applyd):
    """Answers a renewal as leader without a confirmation from a majority (etcd #13932, 3.5.23)."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._lessor._pending = _ConfirmsAtOnce(self._lessor)


class _SeesNoLeases(Lookahead):
    def _scan(self, entry: Entry) -> None:
        pass


class RenewsAheadOfARevocation(Applyd):
    """With a slow disk, renews a lease although its revocation is committed."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._lessor.lookahead = _SeesNoLeases()


class _TellsAtOnce(KeepAlives):
    def ready(self, applied: int) -> list[LeaseTime]:
        return super().ready(1 << 62)


class _MixesUp(KeepAlives):
    def on_response(self, number: int, body: bytes) -> None:
        request = self._in_flight.get(number)
        if request is not None:
            self._in_flight[number] = request._replace(calls=request.calls[1:] + request.calls[:1])
        super().on_response(number, body)


class _OtherCalls(Applyd):
    kind: type[KeepAlives]

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._lessor.calls.__class__ = self.kind


class TellsBeforeItHasApplied(_OtherCalls):
    """Reports the end of a lease before the member has deleted its keys."""

    kind = _TellsAtOnce


class MixesUpRenewals(_OtherCalls):
    """Of the renewals of one round, each gets the answer of the next one (T5)."""

    kind = _MixesUp


# ---- how entries are applied


class _HeedsAnybody(WriteTxn):
    def _dispatch(self, request: object) -> bytes:
        if isinstance(request, pb.LeaseExpire):
            lessor = self.leases.lessor
            request.term, self.proposer = lessor.term, (lessor.member, lessor.epoch)
        return super()._dispatch(request)


class _EndsByName(WriteTxn):
    def _dispatch(self, request: object) -> bytes:
        if isinstance(request, pb.LeaseExpire | pb.LeaseCheckpoints):
            request.applied = 1 << 62
        return super()._dispatch(request)


class _EndsKeyByKey(WriteTxn):
    def _remove_all(self, keys: list[bytes], prevs: list[bytes] | None, mods: list[int] | None) -> None:
        if not self._ending:
            super()._remove_all(keys, prevs, mods)
            return
        for at, key in enumerate(keys):
            super()._remove_all([key], prevs and prevs[at : at + 1], mods and mods[at : at + 1])
            self.end_revision()

    def end_lease(self, id: int) -> None:
        self._ending = True
        super().end_lease(id)
        self._ending = False

    _ending = False


class _NeverDetaches(LeaseChanges):
    def detach(self, id: int, key: bytes) -> None:
        pass


class _PutsWithoutDetaching(WriteTxn):
    def put(self, request: Put) -> bytes:
        if not request.lease:
            self.leases.__class__ = _NeverDetaches
        response = super().put(request)
        self.leases.__class__ = LeaseChanges
        return response


class _EndsInAnyOrder(WriteTxn):
    def end_lease(self, id: int) -> None:
        keys = list(self.leases.keys(id))
        self.leases.keys = lambda *_: reversed(keys)  # type: ignore[method-assign]
        super().end_lease(id)
        del self.leases.keys


class _PutsOnTheDead(WriteTxn):
    def _dispatch(self, request: object) -> bytes:
        if isinstance(request, Put):
            return self.put(request)
        return super()._dispatch(request)


class _GrantsOver(WriteTxn):
    def _dispatch(self, request: object) -> bytes:
        if isinstance(request, pb.LeaseGrantRequest):
            self.leases.granted[request.ID] = None
        return super()._dispatch(request)


class _OtherTurns(Keyspace):
    kind: type[WriteTxn]

    def begin(self, *, prev: bool = True) -> WriteTxn:
        turn = super().begin(prev=prev)
        turn.__class__ = self.kind
        return turn


class HeedsDeposedLessors(_OtherTurns):
    """Applies the late entries of an earlier lessor (etcd #17425)."""

    kind = _HeedsAnybody


class EndsTheLifeAfter(_OtherTurns):
    """Applies a lessor's entry to a newer lease with the same id."""

    kind = _EndsByName


class EndsKeyByKey(_OtherTurns):
    """Deletes each key of a lease at its own revision."""

    kind = _EndsKeyByKey


class EndsInAnyOrder(_OtherTurns):
    """Deletes the keys of a lease in reverse order."""

    kind = _EndsInAnyOrder


class DoesNotDetach(_OtherTurns):
    """A put without a lease leaves the key with the lease that it had."""

    kind = _PutsWithoutDetaching


class PutsOnTheDead(_OtherTurns):
    """A put attaches its key to a lease that has ended, so the key is never deleted."""

    kind = _PutsOnTheDead


class GrantsOverTheLiving(_OtherTurns):
    """A grant takes over an id that is in use."""

    kind = _GrantsOver


class ForgetsItsLeases(Keyspace):
    """Loses all leases when the store is opened again."""

    def __init__(self, engine: Engine, first_members: Membership) -> None:
        super().__init__(engine, first_members)
        self.leases.granted.clear()
