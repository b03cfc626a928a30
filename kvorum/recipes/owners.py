"""Decides which acquisition a call such as `lock.release()` refers to, when threads or tasks share one Lock.

Lock.take() needs none of this, because it returns a handle for its acquisition.

A *caller* is a thread or a task. Each of its calls of acquire() is an *attempt*, and an attempt that has succeeded is
an *acquisition* until it is released, even if the lock was lost meanwhile. The tasks that a caller starts *act for* it:
they count as that caller until they make an attempt of their own.

    the caller                                   the acquisition that it uses
    has made an acquisition                      its own
    has failed to acquire, or has released       none: the caller is *excluded*
    has done neither                             the Lock's only one. If there are several, OwnerUnknown is raised

Exclusion keeps a second release, or a release after a timeout, from releasing the next holder's lock. It does not apply
to an acquisition that may have been made on the caller's behalf (`_Exclusion.covers`).

Each attempt has an *entry* in the lock's queue. The entry is `granted` while it is an acquisition, and `holds` while
that acquisition is not lost. Its `ending` has happened once it is lost or given up.

Nothing here takes a mutex, so signal handlers may use it.

Private (docs/reference/python.md).
"""

from __future__ import annotations

import itertools
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NamedTuple
from weakref import WeakKeyDictionary, ref

from kvorum.recipes.callers import Caller, pool_job
from kvorum.recipes.queue import QueueEntry

__all__: list[str] = []

_event_numbers = itertools.count()


class OwnerUnknown(RuntimeError):
    def __init__(self) -> None:
        super().__init__(
            "this Lock has several unreleased acquisitions, and this thread or task has made none of them:"
            " release a lock also after its loss, or use Lock.take(), whose result can be passed on"
        )


@dataclass
class _Attempt:
    """One attempt to acquire a Lock.

    `job` is the thread pool job in which `caller` made it, if any. `began` is a sequence number, which tells whether
    the attempt came before or after an exclusion.
    """

    caller: ref[Caller]
    job: ref[object] | None
    began: int
    deputy_of: ref[Caller] | None
    """The caller on whose behalf this attempt acquires the lock again after a loss, if any.

    It is set if this attempt's caller has earlier released that caller's lost acquisition, as an `on_lost` callback
    does before it calls acquire().
    """
    is_contested: bool = False
    """Whether another attempt has failed while this one had the lock."""
    has_rival: bool = False
    """Whether this attempt has overlapped with another attempt on the same Lock, so that one had to wait."""

    @property
    def is_orphan(self) -> bool:
        """Whether the attempt's thread or task has ended, and so has left the release to another caller."""
        caller = self.caller()
        return caller is None or caller.done()


class _Exclusion(NamedTuple):
    """The record that a caller has failed to acquire, or has released, and so may not use another's acquisition.

    `since` is the sequence number of that event, and `job` the thread pool job in which it happened, if any. `has_lost`
    is true if the released acquisition had been lost.
    """

    since: int
    job: ref[object] | None
    has_lost: bool

    def covers(self, attempt: _Attempt, excluded: ref[Caller]) -> bool:
        """Whether the exclusion keeps its caller, `excluded`, from using the acquisition of `attempt`.

        It does, with three exceptions. The caller is a pool thread that now runs another job. The caller had lost the
        lock, and `attempt` has acquired it again on its behalf. Or the caller had not lost it, and `attempt` is a later
        one whose thread or task has ended, and so may have acquired the lock for the caller.
        """
        if self.job is not None and self.job != pool_job():
            return False  # the thread now works for someone else
        if self.has_lost:  # the caller may still believe that it has the lock
            return attempt.deputy_of != excluded
        return attempt.began < self.since or not attempt.is_orphan


_principals: ContextVar[WeakKeyDictionary[Owners, ref[Caller]]] = ContextVar("kvorum lock principals")
"""For each Lock's Owners, the caller that the current context acts for. A new task inherits the value."""


class Owners:
    """Tracks the pending attempts and the acquisitions of one Lock, and finds the acquisition that a caller may use."""

    def __init__(self) -> None:
        self._attempts: dict[QueueEntry, _Attempt] = {}
        self._blocks: list[ref[Caller]] = []  # the callers that are inside `with`
        self._excluded: WeakKeyDictionary[Caller, _Exclusion] = WeakKeyDictionary()
        # For each caller that has released a lost acquisition: the owner on whose behalf it would acquire again.
        self._deputies: WeakKeyDictionary[Caller, ref[Caller]] = WeakKeyDictionary()

    def act_for(self, caller: ref[Caller] | None) -> None:
        """Make the current context, and the tasks that it starts from now on, count as `caller` for this Lock.

        With None, each of them counts as itself again.
        """
        principals = WeakKeyDictionary(_principals.get({}))
        if caller is None:
            principals.pop(self, None)
        else:
            principals[self] = caller
        _principals.set(principals)

    # ---- attempts

    def begin(self, entry: QueueEntry, caller: Caller) -> None:
        """Record a new attempt of `caller`, and exclude `caller` from the acquisitions of others.

        Also gives up the caller's earlier acquisition if it was lost, forgets the attempts that have failed or were
        released, and sets `has_rival` on attempts that now overlap.
        """
        for other, attempt in self._attempts.copy().items():
            if attempt.caller() is caller and other.granted and not other.holds:
                other.abandon()  # a caller need not release its lost lock before it acquires again
            if other.ending.happened and not other.granted:
                self._attempts.pop(other, None)
        self._attempts[entry] = _Attempt(ref(caller), pool_job(), next(_event_numbers), self._deputies.get(caller))
        self._exclude(caller)
        rivals = [attempt for other, attempt in self._attempts.copy().items() if not other.ending.happened]
        if len(rivals) > 1:
            for attempt in rivals:
                attempt.has_rival = True

    def end(self, entry: QueueEntry, caller: Caller) -> None:
        """Record the outcome of an attempt.

        A failed attempt is forgotten, its caller is excluded, and the existing acquisitions are marked as contested.
        """
        if entry.granted:
            self._deputies.pop(caller, None)
            return
        self._attempts.pop(entry, None)
        self._exclude(caller)
        for attempt in self._unreleased().values():
            attempt.is_contested = True

    def releasing(self, entry: QueueEntry, caller: Caller) -> None:
        """Record that `caller` is releasing the acquisition `entry`, and update who is excluded.

        An owner that releases its own acquisition is excluded. So is an owner whose lost acquisition another caller
        releases. If another caller releases an acquisition that is still held, the owner has handed it over. That owner
        is not excluded, because it may later be handed another caller's acquisition.

        After the release of a lost acquisition, the next one that `caller` makes is on the owner's behalf.
        """
        if not entry.granted or (attempt := self._attempts.get(entry)) is None:
            return
        owner = attempt.caller()
        has_lost = not entry.holds
        if owner is caller:
            self._exclude(caller, has_lost=has_lost)
            self.act_for(None)
        elif owner is not None and has_lost:
            self._excluded[owner] = _Exclusion(next(_event_numbers), attempt.job, has_lost=True)
        elif owner is not None:
            self._excluded.pop(owner, None)
        if has_lost:
            self._deputies[caller] = attempt.deputy_of or attempt.caller

    def _exclude(self, caller: Caller, *, has_lost: bool = False) -> None:
        self._excluded[caller] = _Exclusion(next(_event_numbers), pool_job(), has_lost)

    # ---- finding a caller's acquisition

    def own(self, caller: Caller) -> QueueEntry | None:
        """The acquisition that the caller itself has made and not released, if any. It may be lost."""
        return self._latest_of(ref(caller))

    def find(self, caller: Caller, *, uncontested: bool = False) -> QueueEntry | None:
        """The acquisition that the caller may use, if any, by the table in the module's docstring.

        Raises OwnerUnknown if the caller has none of its own, is not excluded, and there are several.

        With `uncontested`, another caller's acquisition is omitted if a second attempt has overlapped with it. The Lock
        then has several users, and this caller may be one whose attempt has failed, still waits, or was never made.
        """
        principal = _principals.get(WeakKeyDictionary()).get(self, ref(caller))
        if (entry := self.own(caller) or self._latest_of(principal)) is not None:
            return entry
        unreleased = self._unreleased()
        if all(self._is_excluded(principal, attempt) for attempt in unreleased.values()):
            return None
        if len(unreleased) > 1:
            raise OwnerUnknown
        ((entry, attempt),) = unreleased.items()
        return None if uncontested and (attempt.is_contested or attempt.has_rival) else entry

    def orphan_for(self, caller: Caller) -> QueueEntry | None:
        """The acquisition that `caller` may release in place of a thread that has ended, or None.

        This serves a caller that has released its own lost acquisition, and has then had another thread acquire the
        lock again. The new acquisition must be the only one, and no other attempt may have failed against it.
        """
        unreleased = self._unreleased()
        if self._deputies.get(caller) != ref(caller) or len(unreleased) != 1:
            return None
        ((entry, attempt),) = unreleased.items()
        return entry if attempt.is_orphan and not attempt.is_contested else None

    def _is_excluded(self, principal: ref[Caller], attempt: _Attempt) -> bool:
        if (caller := principal()) is None:  # a task has outlived the holder that started it
            return attempt.deputy_of != principal
        exclusion = self._excluded.get(caller)
        return exclusion is not None and exclusion.covers(attempt, principal)

    def _unreleased(self) -> dict[QueueEntry, _Attempt]:
        return {entry: attempt for entry, attempt in self._attempts.copy().items() if entry.granted}

    def _latest_of(self, owner: ref[Caller]) -> QueueEntry | None:
        return next((entry for entry, attempt in reversed(self._unreleased().items()) if attempt.caller == owner), None)

    # ---- `with` blocks

    def enter_block(self, caller: Caller) -> None:
        self._blocks.append(ref(caller))

    def of_block(self, caller: Caller) -> QueueEntry | None:
        """The acquisition that the end of the caller's `with` block releases. None if it is released already.

        A block can end in a thread or task other than the one that entered it. It is then assumed to be the oldest open
        block. If several blocks are open, the oldest has lost the lock, so a wrong guess releases no held lock.
        """
        block = self._block_of(caller)
        return self.find(caller) if block is None else self._latest_of(block)

    def exit_block(self, caller: Caller) -> None:
        if (block := self._block_of(caller)) is not None:
            self._blocks.remove(block)

    def _block_of(self, caller: Caller) -> ref[Caller] | None:
        blocks = self._blocks.copy()
        return next((block for block in blocks if block() is caller), blocks[0] if blocks else None)
