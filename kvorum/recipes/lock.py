"""A distributed lock with fencing tokens.

    with Lock(client, "locks/report", ttl=10).take() as hold:
        write_report(fence=hold.token)

Each holder has a larger token than the holder before. No distributed lock can guarantee that a paused process notices
in time that its lease has ended and that another process holds the lock. The protected resource must therefore reject a
token that is older than one it has seen. If the resource is a key in this store, make the write conditional on
`hold.held`:

    done, _ = client.transaction([hold.held], [put("report", text)])
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from functools import partial
from typing import Any, Self
from weakref import ref

from kvorum import etcd_pb2 as pb
from kvorum._client.interfaces import Keeper, KeptLease, SyncClient
from kvorum._client.steps import Steps, run, within
from kvorum._connections import waiting as _waiting
from kvorum.core import api
from kvorum.recipes.callers import Caller, thread_caller
from kvorum.recipes.owners import Owners, OwnerUnknown
from kvorum.recipes.queue import EntryLost, QueueEntry, queue_prefix
from kvorum.txn import Key

__all__ = ["Hold", "Lock", "LockLost"]


class LockLost(Exception):
    """The lease ended, or the key was deleted, while the lock was held or waited for."""


class Holder:
    """The properties of an acquisition, shared by Hold and Lock in their synchronous and asyncio versions."""

    def _entry(self) -> QueueEntry | None:
        """The acquisition's entry in the lock's wait queue, or None if there is no acquisition.

        Raises OwnerUnknown if threads or tasks share a Lock, and it cannot tell whose acquisition the caller means.
        """
        raise NotImplementedError

    def is_acquired(self) -> bool:
        """Whether the lock was acquired and is not known to be lost. It may be lost at any moment: see `held`."""
        entry = self._entry()
        return entry is not None and entry.holds

    @property
    def token(self) -> int:
        """The fencing token: the revision at which this holder joined the queue. It grows from holder to holder."""
        return _required(self._entry()).revision

    @property
    def key(self) -> bytes:
        """The holder's key. It exists as long as the lock is held."""
        return _required(self._entry()).key

    @property
    def held(self) -> pb.Compare:
        """A comparison that holds while the lock is held, for a transaction that must not run otherwise."""
        return _required(self._entry()).is_mine


def _required(entry: QueueEntry | None) -> QueueEntry:
    if entry is None:
        raise RuntimeError("this lock is not held, or not by this thread or task: use Lock.take() to pass it on")
    return entry


def checking(entry: QueueEntry | None) -> Steps[None]:
    """Ask the cluster whether the key of the lock's queue entry still exists, and raise LockLost if not.

    This is the generator of steps (kvorum._client.steps) that check() runs.
    """
    try:
        yield from _required(entry).confirm()
    except EntryLost as lost:
        raise LockLost(str(lost)) from None


class SyncHolder(Holder):
    _client: SyncClient

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lock is lost. Returns False if it is released, or after `timeout` seconds."""
        if (entry := self._entry()) is None:
            return False
        _waiting.wait(entry.ending, timeout)
        return entry.ending.lost

    def check(self) -> None:
        """Ask the cluster whether the lock is still held. Raises LockLost if not."""
        run(self._client, checking(self._entry()))


class Hold(SyncHolder):
    """One acquisition of a lock, from Lock.take(). Any thread may use it. A `with` releases it at the end."""

    def __init__(self, client: SyncClient, entry: QueueEntry) -> None:
        self._client = client
        self._own = entry

    def _entry(self) -> QueueEntry:
        return self._own

    def release(self) -> bool:
        """Release the lock. False if it had been lost or released.

        After an error, the release is finished in the background.
        """
        return run(self._client, self._own.leave(), self._own.abandon)

    def __enter__(self) -> Hold:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.release()
        except BaseException:  # also an interrupt before the first step
            self._own.abandon()
            raise


class BaseLock(Holder):
    """The state and the steps of a Lock, shared by the synchronous and the asyncio version."""

    def __init__(
        self, keeper: Keeper, name: Key, ttl: int, lease: KeptLease | None, on_lost: Callable[[Any], object] | None
    ) -> None:
        self._name = name
        self._new_entry = partial(QueueEntry, keeper, queue_prefix(name), ttl, lease)
        self._on_lost = on_lost
        self._owners = Owners()
        self._leaving: QueueEntry | None = None  # the acquisition being released, until that has succeeded

    def _caller(self) -> Caller:
        return thread_caller()

    def _entry(self) -> QueueEntry | None:
        return self._owners.find(self._caller())

    def is_acquired(self) -> bool:
        """Whether the lock was acquired and is not known to be lost. It may be lost at any moment: see `held`."""
        try:
            entry = self._owners.find(self._caller(), uncontested=True)
        except OwnerUnknown as unknown:
            warnings.warn(str(unknown), RuntimeWarning, stacklevel=2)
            return False
        return entry is not None and entry.holds

    def _wait(self, entry: QueueEntry, timeout: float | None, report: Callable[[], object]) -> Steps[bool]:
        on_lost = self._on_lost and report
        try:
            return (yield from within(timeout, lambda until: entry.take(None, until, on_lost)))
        except EntryLost as lost:
            raise LockLost(str(lost)) from None

    def _take(self, entry: QueueEntry, timeout: float | None, hold: Holder) -> Steps[None]:
        if not (yield from self._wait(entry, timeout, partial(self._report_loss, hold))):
            raise TimeoutError(f"the lock {self._name!r} was not acquired within {timeout:g} s")

    def _report_loss(self, holder: Holder, owner: ref[Caller] | None = None) -> object:
        if owner is not None:
            self._owners.act_for(owner)
        return self._on_lost and self._on_lost(holder)

    def _acquiring(self, entry: QueueEntry, timeout: float | None) -> Steps[bool]:
        """The generator of steps that acquire() runs, bound to the thread or task that calls this method.

        Call this method in the thread or task that is to own the lock. The steps may then run in another task.
        """
        self._owners.act_for(ref(caller := self._caller()))
        return self._acquire(entry, timeout, caller)

    def _acquire(self, entry: QueueEntry, timeout: float | None, caller: Caller) -> Steps[bool]:
        """Wait for the lock, and record `caller` as its owner. False after `timeout` seconds.

        Raises RuntimeError if `caller` holds the lock already and runs these steps itself, which would deadlock. If
        another task runs them, `caller` can still release the lock, so that task may wait.
        """
        if caller is self._caller() and (earlier := self._owners.own(caller)) is not None and earlier.holds:
            raise RuntimeError("this lock is held already")
        self._owners.begin(entry, caller)
        try:
            return (yield from self._wait(entry, timeout, partial(self._report_loss, self, ref(caller))))
        finally:
            self._owners.end(entry, caller)

    def _release(self, entry: QueueEntry | None, caller: Caller) -> Steps[bool]:
        """Release the acquisition `entry`. False if it had been lost.

        If `entry` is None, repeats the last release that has failed, or raises RuntimeError if there is none.
        """
        self._leaving = entry = _required(entry or self._leaving)
        self._owners.releasing(entry, caller)
        released = yield from entry.leave()
        if self._leaving is entry:
            self._leaving = None
        return released

    def _exit(self, entry: QueueEntry | None, caller: Caller) -> Steps[None]:
        self._owners.exit_block(caller)
        if entry is not None:  # not released inside the block
            yield from self._release(entry, caller)


class Lock(BaseLock, SyncHolder):
    """A distributed lock. Threads that share it wait for each other. It is not reentrant, but can be reused.

    take() returns a handle for one acquisition. acquire() and `with` store the acquisition in the Lock instead, where
    release() and the properties find the acquisition that the calling thread has made.

    Args:
      name: the name of the lock, the same for all processes.
      ttl: the lease's TTL in seconds. If the holder dies, the lock is released after this time.
      lease: hold the lock with this lease instead of a new one. It is not revoked when the lock is released.
      on_lost: called in another thread if the lock is lost while it is held. Its argument is the Hold after take(), and
        the Lock after acquire() or `with`.
    """

    def __init__(
        self,
        client: SyncClient,
        name: Key,
        ttl: int = 60,
        *,
        lease: KeptLease | None = None,
        on_lost: Callable[[Any], object] | None = None,
    ) -> None:
        super().__init__(client._keeper, name, ttl, lease, on_lost)
        self._client = client

    def take(self, timeout: float | None = None) -> Hold:
        """Wait for the lock, and return this acquisition of it. A `timeout` of 0 takes the lock only if it is free.

        Raises:
          TimeoutError: `timeout` seconds have passed.
          LockLost: the lease ended while waiting.
        """
        hold = Hold(self._client, entry := self._new_entry())
        run(self._client, self._take(entry, timeout, hold), entry.abandon)
        return hold

    def acquire(self, timeout: float | None = None) -> bool:
        """Wait for the lock. False after `timeout` seconds; 0 takes the lock only if it is free.

        Raises LockLost: the lease ended while waiting.
        """
        entry = self._new_entry()
        return run(self._client, self._acquiring(entry, timeout), entry.abandon)

    def release(self) -> bool:
        """Release the lock. False if it had been lost. After an error, the release is finished in the background."""
        entry = None
        try:
            entry = self._entry() or self._owners.orphan_for(self._caller())
            return run(self._client, self._release(entry, self._caller()))
        except BaseException:
            self._abandon(entry)
            raise

    def refresh(self) -> None:
        """Renew the lock's lease now, as in python-etcd3. Raises LockLost if the lock is no longer held.

        The lease is also renewed in the background.
        """
        self._client.call(api.refresh_lease(_required(self._entry()).lease.id))
        self.check()

    def __enter__(self) -> Self:
        self.acquire()
        self._owners.enter_block(self._caller())
        return self

    def __exit__(self, *_: object) -> None:
        entry = None
        try:
            entry = self._owners.of_block(self._caller())
            run(self._client, self._exit(entry, self._caller()))
        except BaseException:
            self._abandon(entry)
            raise

    def _abandon(self, entry: QueueEntry | None) -> None:
        """Have the client finish a failed release in the background.

        If `entry` is None, the release was interrupted before it found the acquisition, and the caller's own is used.
        """
        if (entry := entry or self._owners.own(self._caller())) is not None:
            entry.abandon()
