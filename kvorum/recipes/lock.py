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

from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Any, Self

from kvorum import etcd_pb2 as pb
from kvorum._client.interfaces import Keeper, KeptLease, SyncClient
from kvorum._client.steps import Steps, run, within
from kvorum._connections import waiting
from kvorum.core import api
from kvorum.recipes.owners import Owner, Owners, required, this_thread
from kvorum.recipes.queue import EntryLost, QueueEntry, queue_prefix
from kvorum.txn import Key

__all__ = ["Hold", "Lock", "LockLost"]


class LockLost(Exception):
    """The lease ended, or the key was deleted, while the lock was held or waited for."""


class Holder:
    """The properties of an acquisition, shared by Hold and Lock in their synchronous and asyncio versions."""

    def _entry(self) -> QueueEntry | None:
        """The acquisition's entry in the lock's wait queue, or None if there is no acquisition.

        A Lock raises RuntimeError if the caller may mean the acquisition of another thread or task.
        """
        raise NotImplementedError

    def is_acquired(self) -> bool:
        """Whether the lock was acquired and is not known to be lost. It may be lost at any moment: see `held`."""
        entry = self._entry()
        return entry is not None and entry.holds

    @property
    def token(self) -> int:
        """The fencing token: the revision at which this holder joined the queue. It grows from holder to holder."""
        return required(self._entry()).revision

    @property
    def key(self) -> bytes:
        """The holder's key. It exists as long as the lock is held."""
        return required(self._entry()).key

    @property
    def held(self) -> pb.Compare:
        """A comparison that holds while the lock is held, for a transaction that must not run otherwise."""
        return required(self._entry()).is_mine


def checking(entry: QueueEntry | None) -> Steps[None]:
    """Ask the cluster whether the key of the lock's queue entry still exists, and raise LockLost if not.

    This is the generator of steps (kvorum._client.steps) that check() runs.
    """
    try:
        yield from required(entry).confirm()
    except EntryLost as lost:
        raise LockLost(str(lost)) from None


class SyncHolder(Holder):
    _client: SyncClient

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lock is lost. Returns False if it is released, or after `timeout` seconds."""
        if (entry := self._entry()) is None:
            return False
        waiting.wait(entry.ending, timeout)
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

    def _caller(self) -> Owner:
        return this_thread()

    def _entry(self) -> QueueEntry | None:
        return self._owners.find(self._caller())

    def _wait(self, entry: QueueEntry, timeout: float | None, report: Callable[[], object]) -> Steps[bool]:
        on_lost = self._on_lost and report
        try:
            return (yield from within(timeout, lambda until: entry.take(None, until, on_lost)))
        except EntryLost as lost:
            raise LockLost(str(lost)) from None

    def _take(self, entry: QueueEntry, timeout: float | None, hold: Holder) -> Steps[None]:
        if not (yield from self._wait(entry, timeout, partial(self._call_on_lost, hold))):
            raise TimeoutError(f"the lock {self._name!r} was not acquired within {timeout:g} s")

    def _call_on_lost(self, holder: Holder) -> object:
        return self._on_lost and self._on_lost(holder)

    def _report_loss(self, entry: QueueEntry) -> object:
        """Call `on_lost` with this Lock, as a new owner that has the lost acquisition `entry`."""
        raise NotImplementedError

    def _acquire(self, owner: Owner, entry: QueueEntry, timeout: float | None) -> Steps[bool]:
        """Wait for the lock, and record the acquisition as the owner's. False after `timeout` seconds."""
        self._owners.begin(owner)
        is_granted = yield from self._wait(entry, timeout, partial(self._report_loss, entry))
        if is_granted:
            self._owners.grant(owner, entry)
        return is_granted

    def _release(self, owner: Owner, entry: QueueEntry) -> Steps[bool]:
        """Release the owner's acquisition. False if it had been lost. After an error, the owner can call this again."""
        released = yield from entry.leave()
        self._owners.forget(owner, entry)
        return released


class Lock(BaseLock, SyncHolder):
    """A distributed lock. Threads that share it wait for each other. It is not reentrant, but can be reused.

    take() returns a handle for one acquisition, which any thread may use. acquire() and `with` store the acquisition in
    the Lock instead, for the calling thread alone. In a thread without an acquisition, release(), check(), refresh()
    and the properties raise RuntimeError. is_acquired() and wait_lost() return False there, but raise RuntimeError too
    if that thread has never called acquire(), and another has an acquisition.

    Args:
      name: the name of the lock, the same for all processes.
      ttl: the lease's TTL in seconds. If the holder dies, the lock is released after this time.
      lease: hold the lock with this lease instead of a new one. It is not revoked when the lock is released.
      on_lost: called in another thread if the lock is lost while it is held. Its argument is the Hold after take(), and
        the Lock after acquire() or `with`. It may read and release the lost acquisition.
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
        return run(self._client, self._acquire(self._caller(), entry, timeout), entry.abandon)

    def release(self) -> bool:
        """Release this thread's acquisition. False if it had been lost.

        After an error of the cluster, the release is finished in the background.

        Raises RuntimeError: this thread has no acquisition.
        """
        try:
            return run(self._client, self._release(self._caller(), required(self._entry())))
        except BaseException:  # also an interrupt before the first step
            self._abandon(self._caller())
            raise

    def refresh(self) -> None:
        """Renew the lock's lease now, as in python-etcd3. Raises LockLost if the lock is no longer held.

        The lease is also renewed in the background.
        """
        self._client.call(api.refresh_lease(required(self._entry()).lease.id))
        self.check()

    def __enter__(self) -> Self:
        self._owners.refuse_nested_block(self._caller())
        self.acquire()
        self._owners.enter_block(self._caller())
        return self

    def __exit__(self, *_: object) -> None:
        owner = None
        try:
            owner = self._owners.end_block(self._caller())
            entry = self._owners.own(owner)
            if entry is not None and entry.granted:  # not released inside the block
                run(self._client, self._release(owner, entry))
        except BaseException:  # also an interrupt before the first step
            self._abandon(owner or self._caller())
            raise

    def _abandon(self, owner: Owner) -> None:
        """Have the client release the owner's acquisition in the background, if it has one."""
        if (entry := self._owners.own(owner)) is not None:
            entry.abandon()

    def _report_loss(self, entry: QueueEntry) -> None:
        def report() -> None:
            with self._owners.lend(self._caller(), entry):
                self._call_on_lost(self)

        Context().run(report)  # the thread also runs other callbacks, and a new context makes it a new owner
