"""Barriers, with which processes wait for each other.

Barrier         one process calls hold(), others wait() until it calls release()
DoubleBarrier   enter() waits until `count` processes have entered, leave() until all have left
"""

from __future__ import annotations

import contextlib
from time import monotonic

from kvorum import txn
from kvorum.core import api
from kvorum.core.interfaces import Keeper, KeptLease, SyncClient
from kvorum.errors import Compacted
from kvorum.recipes.queue import QueueEntry, abandoning, queue_prefix, wait_deleted, wait_event
from kvorum.recipes.steps import Steps, run
from kvorum.txn import AnyLease, Key, to_bytes

__all__ = ["Barrier", "DoubleBarrier"]


class BaseBarrier:
    """The barrier's steps, for both clients."""

    def __init__(self, name: Key) -> None:
        self._key = to_bytes(name)

    def _hold(self, lease: AnyLease | None) -> api.Request[bool]:
        return api.put_if_not_exists(self._key, b"", lease)

    def _release(self) -> Steps[None]:
        yield api.delete(self._key)

    def _wait(self, timeout: float | None) -> Steps[bool]:
        until = None if timeout is None else monotonic() + timeout
        found = first = yield api.get_response(self._key)
        while found.kvs and found.kvs[0].create_revision == first.kvs[0].create_revision:
            left = None if until is None else max(0.0, until - monotonic())
            try:
                return (yield from wait_deleted(self._key, found.header.revision + 1, left))
            except Compacted:
                found = yield api.get_response(self._key)
        return True


class Barrier(BaseBarrier):
    """A barrier that is closed as long as its key exists."""

    def __init__(self, client: SyncClient, name: Key) -> None:
        super().__init__(name)
        self._client = client

    def hold(self, lease: KeptLease | int | None = None) -> bool:
        """Close the barrier, until release() or until the `lease` ends. False if it was closed already."""
        return self._client.call(self._hold(lease))

    def release(self) -> None:
        """Open the barrier: all waiting processes continue."""
        run(self._client, self._release())

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the barrier is open. False after `timeout` seconds."""
        return run(self._client, self._wait(timeout))


class BaseDoubleBarrier:
    """The participant's steps, for both clients."""

    def __init__(self, keeper: Keeper, name: Key, count: int, lease: KeptLease) -> None:
        prefix = queue_prefix(name)
        self._waiting, self._ready = prefix + b"waiting/", prefix + b"ready"
        self._keeper, self._count, self._lease = keeper, count, lease
        self._entry: QueueEntry | None = None

    def _new_entry(self) -> QueueEntry:
        return QueueEntry(self._keeper, self._waiting, self._lease.ttl, self._lease)

    def _enter(self, entry: QueueEntry, timeout: float | None) -> Steps[bool]:
        """Enter the barrier. On a timeout or an error before all have entered, remove this participant's key."""
        if self._entry is not None:
            yield from self._entry.withdraw()
        self._entry = entry
        try:
            yield from entry.join(b"")
            there = yield api.get_prefix_response(self._waiting, count_only=True)
            if there.count >= self._count:
                yield api.put(self._ready, b"")
                yield None
                return True
            if (yield from self._wait_ready(entry.revision, timeout)):
                return True
        except GeneratorExit:
            raise
        except BaseException:
            yield from entry.withdraw()
            raise
        yield from entry.withdraw()
        return False

    def _wait_ready(self, entered: int, timeout: float | None) -> Steps[bool]:
        """Wait until the last participant has written the ready key, after the revision `entered`."""
        until = None if timeout is None else monotonic() + timeout
        revision = entered
        while True:
            left = None if until is None else max(0.0, until - monotonic())
            with contextlib.suppress(Compacted):
                return (yield from wait_event(self._ready, revision, left, "nodelete"))
            found = yield api.get_response(self._ready)
            if found.kvs and found.kvs[0].mod_revision > entered:
                return True
            revision = found.header.revision + 1

    def _leave(self, timeout: float | None) -> Steps[bool]:
        """The ready key stays until all have left, because a participant whose watch was compacted must read it."""
        until = None if timeout is None else monotonic() + timeout
        if self._entry is not None and self._entry.revision:
            yield from self._entry.leave()
        while True:
            others = yield api.get_prefix_response(self._waiting, limit=1)
            if not others.kvs:
                yield api.transaction([txn.mod(self._ready) < others.header.revision + 1], [txn.delete(self._ready)])
                return True
            left = None if until is None else max(0.0, until - monotonic())
            with contextlib.suppress(Compacted):
                if not (yield from wait_deleted(others.kvs[0].key, others.header.revision + 1, left)):
                    return False


class DoubleBarrier(BaseDoubleBarrier):
    """One of `count` participants that begin together and end together.

    Each participant has a key on its lease. If one dies before all have entered, the others wait for a
    replacement. If it dies later, it counts as having left.
    """

    def __init__(self, client: SyncClient, name: Key, count: int, lease: KeptLease) -> None:
        super().__init__(client._keeper, name, count, lease)
        self._client = client

    def enter(self, timeout: float | None = None) -> bool:
        """Enter, and wait until `count` participants have entered. After `timeout` seconds, leave and return False."""
        entry = self._new_entry()
        return run(self._client, self._enter(entry, timeout), entry.abandon)

    def leave(self, timeout: float | None = None) -> bool:
        """Leave, and wait until all participants have left. False after `timeout` seconds; the caller has left
        regardless."""
        return run(self._client, self._leave(timeout), abandoning(self._entry))
