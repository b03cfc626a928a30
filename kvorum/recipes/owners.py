"""Records which thread or task owns each acquisition of a Lock. Lock.take() needs none of this.

An acquisition belongs to the thread or task that has called acquire(), until that *owner* releases it, even if the lock
is lost meanwhile. No other thread or task can read or release it, with two exceptions, in which the acquisition is
known: `on_lost` is lent the lost one, and the end of a `with` block releases the block's, also in a thread or task that
has never called acquire().

Nothing here takes a mutex, so signal handlers may use it.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from weakref import WeakKeyDictionary

from kvorum.recipes.queue import QueueEntry

type Owner = object
"""An asyncio task, or a result of this_thread()."""

_REMEDY = "use Lock.take(), whose result any thread or task can use and release"


class _Thread:
    def __init__(self) -> None:
        self.thread = threading.current_thread()


_this_thread: ContextVar[_Thread] = ContextVar("kvorum lock owner")


def this_thread() -> Owner:
    """The owner that stands for the running thread.

    It is kept in the context, so that each greenlet and each job of asyncio.to_thread() is an owner of its own.
    """
    owner = _this_thread.get(None)
    if owner is None or owner.thread is not threading.current_thread():
        owner = _Thread()
        _this_thread.set(owner)
    return owner


def required(entry: QueueEntry | None) -> QueueEntry:
    """Return the caller's acquisition, or raise RuntimeError if it has none."""
    if entry is None:
        raise RuntimeError(f"this lock is not held by this thread or task: to share an acquisition, {_REMEDY}")
    return entry


class Owners:
    """The acquisitions of one Lock, by owner. An acquisition is an entry of the lock's queue that was `granted`."""

    def __init__(self) -> None:
        # Each owner that has called acquire(), with its acquisition. None before that, and after the release.
        self._entries: WeakKeyDictionary[Owner, QueueEntry | None] = WeakKeyDictionary()
        self._latest: QueueEntry | None = None  # the only acquisition that may hold the lock. It outlives its owner
        self._in_block: dict[Owner, bool] = {}  # a set with an atomic pop(): the owners whose `with` block is open

    def own(self, owner: Owner) -> QueueEntry | None:
        """The owner's unreleased acquisition, if any. It may be lost."""
        return self._entries.get(owner)

    def find(self, owner: Owner) -> QueueEntry | None:
        """Like own(), but raises RuntimeError if `owner` has never called acquire(), and another has an acquisition.

        Such a caller may mean the other's acquisition, so "not acquired" or "not lost" could mislead it.
        """
        if owner not in self._entries:
            self._refuse_if_acquired()
        return self.own(owner)

    def _refuse_if_acquired(self) -> None:
        if self._latest is not None and self._latest.granted:
            raise RuntimeError(f"this lock was acquired by another thread or task: {_REMEDY}")

    def _holds(self, owner: Owner) -> bool:
        entry = self.own(owner)
        return entry is not None and entry.holds

    def begin(self, owner: Owner) -> None:
        """Record that `owner` begins to wait. Raises RuntimeError if it holds the lock, which would deadlock."""
        if self._holds(owner):
            raise RuntimeError(f"this lock is held already by this thread or task: to wait for it, {_REMEDY}")
        self._replace(owner, None)

    def grant(self, owner: Owner, entry: QueueEntry) -> None:
        """Record that `owner` has acquired the lock."""
        self._latest = entry
        self._replace(owner, entry)

    def _replace(self, owner: Owner, entry: QueueEntry | None) -> None:
        """Set the owner's acquisition. An earlier one is lost, and is released in the background."""
        earlier = self.own(owner)
        if earlier is not None and earlier.granted:
            earlier.abandon()
        self._entries[owner] = entry

    def forget(self, owner: Owner, entry: QueueEntry) -> None:
        """Record that the acquisition `entry` is released."""
        if self.own(owner) is entry:
            self._entries[owner] = None

    @contextmanager
    def lend(self, callback: Owner, lost: QueueEntry) -> Iterator[None]:
        """Let the thread or task that runs `on_lost` use the lost acquisition.

        Raises RuntimeError if the callback ends with a new acquisition, which nobody could release.
        """
        self._entries[callback] = lost
        yield
        if self._holds(callback):
            raise RuntimeError(f"on_lost has acquired this lock, so no other thread or task can release it: {_REMEDY}")

    # ---- `with` blocks

    def refuse_nested_block(self, owner: Owner) -> None:
        """Raise RuntimeError if the owner's block has an acquisition. If that is lost, it would release the new one."""
        entry = self.own(owner)
        if owner in self._in_block and entry is not None and entry.granted:
            raise RuntimeError(f"this lock is held already by a `with` block of this thread or task: {_REMEDY}")

    def enter_block(self, owner: Owner) -> None:
        self._in_block[owner] = True

    def end_block(self, caller: Owner) -> Owner:
        """Close the block that `caller` ends, and return the owner whose acquisition is to be released.

        Raises RuntimeError if the block is unknown, and the lock stays held.
        """
        if caller not in self._entries:
            return self._end_moved_block(caller)
        had_block = self._in_block.pop(caller, False)
        if not had_block and self.own(caller) is None:  # ExitStack.push() ends a block that was never entered
            self._refuse_if_acquired()
        return caller

    def _end_moved_block(self, caller: Owner) -> Owner:
        """Close a block that another thread or task has entered, as in a generator, and return its owner.

        After a loss, several blocks can be open. The one that holds the lock is then closed last, because the block
        that ends now may be another.
        """
        for owner in sorted(self._in_block.copy(), key=self._holds):
            if not self._in_block.pop(owner, False):
                continue
            if any(map(self._holds, self._in_block.copy())):
                raise RuntimeError(
                    f"one of several `with` blocks of this lock ends in another thread or task: {_REMEDY}"
                )
            return owner
        self._refuse_if_acquired()
        return caller
