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

from collections.abc import Callable
from functools import partial
from typing import Any

from kvorum import _waiting
from kvorum import etcd_pb2 as pb
from kvorum.core.interfaces import Keeper, KeptLease, SyncClient
from kvorum.recipes.queue import EntryLost, QueueEntry, queue_prefix
from kvorum.recipes.steps import Steps, run
from kvorum.txn import Key

__all__ = ["Lock", "LockLost"]


class LockLost(Exception):
    """The lease ended, or the key was deleted, while the lock was held or waited for."""


class BaseLock:
    """The lock's state and steps, for both clients."""

    def __init__(
        self, keeper: Keeper, name: Key, ttl: int, lease: KeptLease | None, on_lost: Callable[[Any], None] | None
    ) -> None:
        self._new_entry = partial(QueueEntry, keeper, queue_prefix(name), ttl, lease)
        self._on_lost = on_lost
        self._entry: QueueEntry | None = None  # from the grant until a release succeeds

    def _acquire(self, entry: QueueEntry, timeout: float | None) -> Steps[bool]:
        if self.is_acquired():
            raise RuntimeError("this lock is held already")
        if self._entry is not None and self._entry.granted:  # lost, and not released
            self._entry.abandon()
        try:
            got = yield from entry.take(b"", timeout, self._on_lost and partial(self._on_lost, self))
        except EntryLost as lost:
            raise LockLost(str(lost)) from None
        if got:
            self._entry = entry
        return got

    def _release(self) -> Steps[bool]:
        entry = self._entry
        if entry is None:
            raise RuntimeError("this lock is not held")
        released = yield from entry.leave()
        if self._entry is entry:
            self._entry = None
        return released

    def _exit(self) -> Steps[None]:
        if self._entry is not None and self._entry.granted:
            yield from self._release()

    def _abandon(self) -> None:
        if (entry := self._entry) is not None:
            entry.abandon()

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
    """A lock. Each thread needs a Lock of its own. It can be acquired again after its release.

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
        return run(self._client, self._release(), self._abandon)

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
        try:
            run(self._client, self._exit())
        except BaseException:  # also an interrupt before the first step
            self._abandon()
            raise
