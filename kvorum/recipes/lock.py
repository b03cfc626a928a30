"""A distributed lock with fencing tokens.

    with Lock(client, "locks/report", ttl=10) as lock:
        write_report(fence=lock.token)

Each holder has a larger token than the holder before. No distributed lock can guarantee that a paused process notices
in time that its lease has ended and that another process holds the lock. The protected resource must therefore reject a
token that is older than one it has seen. If the resource is a key in this store, make the write conditional on
`lock.held`:

    done, _ = client.transaction([lock.held], [put("report", text)])
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from kvorum import _waiting
from kvorum import etcd_pb2 as pb
from kvorum.core.interfaces import Keeper, KeptLease, SyncClient
from kvorum.recipes.queue import EntryLost, QueueEntry, abandoning, queue_prefix
from kvorum.recipes.steps import Steps, run
from kvorum.txn import Key

__all__ = ["Lock", "LockLost"]


class LockLost(Exception):
    """The lease ended, or the key was deleted, while the lock was held or waited for."""


class BaseLock:
    """The lock's state and steps, for both clients."""

    def __init__(
        self, keeper: Keeper, name: Key, ttl: int, lease: KeptLease | None, on_lost: Callable[[Any], object] | None
    ) -> None:
        self._new_entry = partial(QueueEntry, keeper, queue_prefix(name), ttl, lease)
        self._on_lost = on_lost
        self._latest: QueueEntry | None = None  # from the grant until a release succeeds
        self._taken: WeakKeyDictionary[object, QueueEntry] = WeakKeyDictionary()  # by thread or task
        self._exited: WeakSet[QueueEntry] = WeakSet()

    def _caller(self) -> object:
        return threading.current_thread()

    @property
    def _entry(self) -> QueueEntry | None:
        """The entry that the caller has acquired and not released, or else the latest. So a caller that has lost a
        shared Lock cannot use the next holder's entry, and a lock can still be released by another thread."""
        own = self._taken.get(self._caller())
        return own if own is not None and own.granted else self._latest

    def _acquire(self, entry: QueueEntry, timeout: float | None) -> Steps[bool]:
        caller = self._caller()
        if (earlier := self._taken.get(caller)) is not None and earlier.granted:
            if earlier.holds:
                raise RuntimeError("this lock is held already")
            earlier.abandon()
        try:
            got = yield from entry.take(b"", timeout, self._on_lost and partial(self._on_lost, self))
        except EntryLost as lost:
            raise LockLost(str(lost)) from None
        if got:
            self._latest = self._taken[caller] = entry
        return got

    def _release(self, entry: QueueEntry | None) -> Steps[bool]:
        if entry is None:
            raise RuntimeError("this lock is not held")
        released = yield from entry.leave()
        if self._latest is entry:
            self._latest = None
        return released

    def _entry_of_block(self) -> QueueEntry | None:
        """The entry that the end of a `with` block releases. A thread pool may end a block in another thread."""
        own = self._taken.get(self._caller())
        return self._latest if own is None or own in self._exited else own

    def _exit(self, entry: QueueEntry | None) -> Steps[None]:
        if entry is not None:
            self._exited.add(entry)
            if entry.granted:  # not released inside the block
                yield from self._release(entry)

    def _check(self) -> Steps[None]:
        try:
            yield from self._held().confirm()
        except EntryLost as lost:
            raise LockLost(str(lost)) from None

    def is_acquired(self) -> bool:
        """Whether the lock was acquired and is not known to be lost. It may be lost at any moment: see `held`."""
        entry = self._entry
        return entry is not None and entry.holds

    @property
    def token(self) -> int:
        """The fencing token: the revision at which this holder joined the queue. It grows from holder to holder."""
        return self._held().revision

    @property
    def key(self) -> bytes:
        """The holder's key. It exists as long as the lock is held."""
        return self._held().key

    @property
    def held(self) -> pb.Compare:
        """A comparison that holds while the lock is held, for a transaction that must not run otherwise."""
        return self._held().is_mine

    def _held(self) -> QueueEntry:
        entry = self._entry
        if entry is None or not entry.granted:
            raise RuntimeError("this lock is not held")
        return entry


class Lock(BaseLock):
    """A lock. Threads that share it wait for each other. It is not reentrant, but can be acquired again.

    Args:
      name: the name of the lock, the same for all processes.
      ttl: the lease's TTL in seconds. If the holder dies, the lock is released after this time.
      lease: hold the lock with this lease instead of a new one. It is not revoked when the lock is released.
      on_lost: called with the lock, in another thread, if the lock is lost while it is held.
    """

    def __init__(
        self,
        client: SyncClient,
        name: Key,
        ttl: int = 60,
        *,
        lease: KeptLease | None = None,
        on_lost: Callable[[Lock], None] | None = None,
    ) -> None:
        super().__init__(client._keeper, name, ttl, lease, on_lost)
        self._client = client

    def acquire(self, timeout: float | None = None) -> bool:
        """Wait for the lock. False after `timeout` seconds; 0 takes the lock only if it is free.

        Raises LockLost: the lease ended while waiting.
        """
        entry = self._new_entry()
        return run(self._client, self._acquire(entry, timeout), entry.abandon)

    def release(self) -> bool:
        """Release the lock. False if it had been lost. After an error, the release is finished in the background."""
        entry = self._entry
        return run(self._client, self._release(entry), abandoning(entry))

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lock is lost. Returns False if it is released, or after `timeout` seconds."""
        if (entry := self._entry) is None:
            return False
        _waiting.wait(entry.ending, timeout)
        return entry.ending.lost

    def check(self) -> None:
        """Ask the cluster whether the lock is still held. Raises LockLost if not."""
        run(self._client, self._check())

    def __enter__(self) -> Lock:
        self.acquire()
        return self

    def __exit__(self, *_: object) -> None:
        entry = None
        try:
            entry = self._entry_of_block()
            run(self._client, self._exit(entry))
        except BaseException:  # also an interrupt before the first step
            if (entry := entry or self._entry_of_block()) is not None:
                entry.abandon()
            raise
