"""Which acquisition the methods of a Lock itself mean. Lock.take() needs none of this, because it returns a handle.

An acquisition belongs to the *caller* of acquire(): a thread or a task. A task that it starts afterwards acts for it,
until that task makes an attempt of its own. Another caller may use the acquisition only while the Lock has a single
user, as in a program that acquires in one thread and releases in another. That is no longer certain once the attempts
of two callers have overlapped. Nothing here takes a mutex, so signal handlers may use it.

Private (docs/python.md).
"""

from __future__ import annotations

import sys
import threading
from concurrent.futures import Future
from contextvars import ContextVar
from types import FrameType
from typing import NamedTuple, Protocol
from weakref import WeakKeyDictionary, WeakSet, ref

from kvorum.recipes.queue import QueueEntry

__all__: list[str] = []


class OwnerUnknown(RuntimeError):
    def __init__(self) -> None:
        super().__init__(
            "several threads or tasks share this Lock, and this one has not acquired it:"
            " use Lock.take(), whose result can be passed on"
        )


class Caller(Protocol):
    def done(self) -> bool: ...


class _ThreadCaller:
    def __init__(self) -> None:
        self.thread = threading.current_thread()

    def done(self) -> bool:
        return not self.thread.is_alive()


_thread_caller: ContextVar[_ThreadCaller] = ContextVar("kvorum lock caller")


def thread_caller() -> Caller:
    """This thread. Each job of asyncio.to_thread() has its own context, and so is another caller."""
    caller = _thread_caller.get(None)
    if caller is None or caller.thread is not threading.current_thread():
        _thread_caller.set(caller := _ThreadCaller())
    return caller


class _Job(NamedTuple):
    """A job of a ThreadPoolExecutor. The pool chooses the thread by chance, so the thread does not identify a user."""

    pool: object
    future: Future[object]


def _current_job() -> _Job | None:
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if frame.f_code.co_name == "_worker" and frame.f_globals.get("__name__") == "concurrent.futures.thread":
            names = frame.f_locals
            return _Job(names["work_queue"], names["work_item"].future) if names.get("work_item") else None
        frame = frame.f_back
    return None


_principals: ContextVar[WeakKeyDictionary[Owners, ref[Caller]]] = ContextVar("kvorum lock principals")
"""For each Lock, the caller that the code in this context acts for."""


class Owners:
    """The attempts of one Lock, in order, until they have failed or are released."""

    def __init__(self) -> None:
        self._attempts: dict[QueueEntry, ref[Caller]] = {}
        self._blocks: list[ref[Caller]] = []  # the callers that are inside `with`
        self._callers: WeakSet[Caller] = WeakSet()  # all that have made an attempt
        self._losers: WeakSet[Caller] = WeakSet()  # those whose latest acquisition was lost
        self._job: _Job | None = None  # of the latest attempt
        self._is_shared = False

    def act_for(self, caller: ref[Caller]) -> None:
        """Let this context, and the tasks that it starts, use the acquisitions of `caller`."""
        principals = WeakKeyDictionary(_principals.get({}))
        principals[self] = caller
        _principals.set(principals)

    def begin(self, entry: QueueEntry, caller: Caller) -> None:
        self._attempts[entry], self._job = ref(caller), _current_job()
        self._callers.add(caller)
        self._losers.discard(caller)
        for other, owner in self._attempts.copy().items():
            is_open = other.granted or not other.ending.happened
            if is_open and owner() is not caller:
                self._is_shared = True
            elif other.granted and not other.holds:
                other.abandon()  # a program need not release a lock that it has lost
            if not is_open or (other.ending.happened and _has_ended(owner)):
                self._attempts.pop(other, None)

    def own(self, caller: Caller) -> QueueEntry | None:
        """What the caller has acquired and not released. It may be lost."""
        return self._latest_of(ref(caller))

    def find(self, caller: Caller) -> QueueEntry | None:
        """The acquisition that the caller may use, if any. Raises OwnerUnknown."""
        principals = _principals.get(None)
        principal = ref(caller) if principals is None else principals.get(self, ref(caller))
        if (entry := self.own(caller) or self._latest_of(principal)) is not None:
            return entry
        user = principal()  # None has made an attempt, and has ended
        is_new = user is not None and user not in self._callers
        for entry, owner in self._attempts.copy().items():
            is_left = _has_ended(owner) and user is not None and user not in self._losers
            if entry.granted and (is_new or is_left or self._follows_job()):
                if self._is_shared:
                    raise OwnerUnknown
                return entry
        return None

    def _follows_job(self) -> bool:
        """Whether the latest attempt was a job that has ended, and this is a later job of the same pool."""
        job, current = self._job, _current_job()
        return job is not None and current is not None and current.pool is job.pool and job.future.done()

    def released(self, entry: QueueEntry, caller: Caller) -> None:
        """An owner whose acquisition was passed on may in turn be passed another's."""
        owner = self._attempts.pop(entry, ref(caller))()
        if owner is not None and entry.ending.lost:
            self._losers.add(owner)
        elif owner is not None and owner is not caller:
            self._callers.discard(owner)

    def enter_block(self, caller: Caller) -> None:
        self._blocks.append(ref(caller))

    def of_block(self, caller: Caller) -> QueueEntry | None:
        """What the end of a `with` block releases. A block that ends in another thread is taken for the oldest: if
        there are several, that one has lost the lock."""
        block = self._block_of(caller)
        return self.find(caller) if block is None else self._latest_of(block)

    def exit_block(self, caller: Caller) -> None:
        if (block := self._block_of(caller)) is not None:
            self._blocks.remove(block)

    def _block_of(self, caller: Caller) -> ref[Caller] | None:
        blocks = self._blocks.copy()
        return next((block for block in blocks if block() is caller), blocks[0] if blocks else None)

    def _latest_of(self, owner: ref[Caller]) -> QueueEntry | None:
        attempts = reversed(self._attempts.copy().items())
        return next((entry for entry, its_owner in attempts if entry.granted and its_owner == owner), None)


def _has_ended(owner: ref[Caller]) -> bool:
    return (caller := owner()) is None or caller.done()
