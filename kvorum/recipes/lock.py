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

from kvorum import etcd_pb2 as pb
from kvorum.core.interfaces import KeptLease, SyncClient
from kvorum.recipes.queue import EntryLost, QueueEntry, join, queue_prefix
from kvorum.recipes.steps import Grant, Steps, end, run
from kvorum.txn import Key

__all__ = ["Lock", "LockLost"]


class LockLost(Exception):
    """The lease ended while the lock was held or waited for."""


class BaseLock:
    """The lock's state and steps, for both clients."""

    def __init__(self, name: Key, ttl: int, lease: KeptLease | None) -> None:
        self._prefix, self._ttl, self._given = queue_prefix(name), ttl, lease
        self._entry: QueueEntry | None = None

    def _acquire(self, timeout: float | None) -> Steps[bool]:
        """Acquire the lock. On failure, leave the queue and revoke the lease if this object granted it."""
        if self._entry is not None:
            raise RuntimeError("this lock is held already")
        lease = self._given or (yield Grant(self._ttl))
        entry: QueueEntry | None = None
        got = False
        try:
            entry = yield from join(self._prefix, lease)
            got = yield from entry.wait(timeout)
        except EntryLost as lost:
            raise LockLost(str(lost)) from None
        finally:
            if not got:
                if self._given is None:
                    yield from end(lease)  # which also deletes the queue entry
                elif entry is not None:
                    yield from entry.leave()
        if got:
            self._entry = entry
        return got

    def _release(self) -> Steps[bool]:
        entry, self._entry = self._held(), None
        try:
            return (yield from entry.leave())
        finally:
            if self._given is None:
                yield from end(entry.lease)

    def _check(self) -> Steps[None]:
        try:
            yield from self._held().confirm()
        except EntryLost as lost:
            raise LockLost(str(lost)) from None

    def is_acquired(self) -> bool:
        """Whether the lock was acquired and its lease is not known to have ended. It may end at any moment: see
        `held`."""
        return self._entry is not None and not self._entry.lease.lost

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
        if self._entry is None:
            raise RuntimeError("this lock is not held")
        return self._entry


class Lock(BaseLock):
    """A lock. Each thread needs a Lock of its own. It can be acquired again after its release.

    Args:
      name: the name of the lock, the same for all processes.
      ttl: the lease's TTL in seconds. If the holder dies, the lock is released after this time.
      lease: hold the lock with this lease instead of a new one. It is not revoked when the lock is released.
    """

    def __init__(self, client: SyncClient, name: Key, ttl: int = 60, *, lease: KeptLease | None = None) -> None:
        super().__init__(name, ttl, lease)
        self._client = client

    def acquire(self, timeout: float | None = None) -> bool:
        """Wait for the lock. False after `timeout` seconds; 0 takes the lock only if it is free.

        Raises LockLost: the lease ended while waiting.
        """
        return run(self._client, self._acquire(timeout))

    def release(self) -> bool:
        """Release the lock. False if it had been lost."""
        return run(self._client, self._release())

    def check(self) -> None:
        """Ask the cluster whether the lock is still held. Raises LockLost if not."""
        run(self._client, self._check())

    def __enter__(self) -> Lock:
        self.acquire()
        return self

    def __exit__(self, *_: object) -> None:
        if self._entry is not None:
            self.release()
