"""Barriers, with which processes wait for each other.

Barrier         one process calls hold(), others wait() until it calls release()
DoubleBarrier   enter() waits until `count` processes have entered, leave() until all have left
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial

from kvorum import txn
from kvorum.core import api
from kvorum.core.ending import Ending
from kvorum.core.interfaces import Keeper, KeptLease, SyncClient
from kvorum.errors import Compacted, LeaseNotFound, PermissionDenied
from kvorum.recipes.queue import QueueEntry, abandoning, queue_prefix, wait_deleted, wait_event
from kvorum.recipes.steps import Steps, run, within
from kvorum.recipes.writes import Write
from kvorum.txn import AnyLease, Key, to_bytes

__all__ = ["Barrier", "DoubleBarrier"]


class BaseBarrier:
    """The barrier's steps, for both clients."""

    def __init__(self, name: Key) -> None:
        self._key = to_bytes(name)

    def _hold(self, lease: AnyLease | None) -> api.Request[bool]:
        """The write is sent once (kvorum.recipes.writes)."""
        return api.put_if_not_exists(self._key, b"", lease)

    def _release(self) -> Steps[None]:
        try:
            _, found = yield api.get(self._key)
        except PermissionDenied:  # a user who may only write cannot compare either
            yield api.delete(self._key)
            return
        if found is not None:
            is_same_hold = txn.create(self._key) == found.create_revision
            yield from Write(api.transaction([is_same_hold], [txn.delete(self._key)])).resolve()

    def _wait(self, until: float) -> Steps[bool]:
        found = first = yield api.get_response(self._key)
        while found.kvs and found.kvs[0].create_revision == first.kvs[0].create_revision:
            try:
                return (yield from wait_deleted(self._key, found.header.revision + 1, until))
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
        return run(self._client, within(timeout, self._wait))


class BaseDoubleBarrier:
    """The participant's steps, for both clients."""

    def __init__(self, keeper: Keeper, name: Key, count: int, lease: KeptLease) -> None:
        prefix = queue_prefix(name)
        self._waiting, self._ready = prefix + b"waiting/", prefix + b"ready"
        self._keeper, self._count, self._lease = keeper, count, lease
        self._entry: QueueEntry | None = None

    def _new_entry(self) -> QueueEntry:
        return QueueEntry(self._keeper, self._waiting, self._lease.ttl, self._lease)

    def _entering(self, timeout: float | None) -> tuple[Steps[bool], Callable[[], None]]:
        """The steps of enter(), and their `undo`."""
        entries: list[QueueEntry] = []

        def undo() -> None:
            for entry in entries:
                entry.abandon()

        return within(timeout, partial(self._enter, entries)), undo

    def _enter(self, entries: list[QueueEntry], until: float) -> Steps[bool]:
        """Enter the barrier, and again if the key is deleted. On a timeout or an error before all have entered, remove
        this participant's key. `entries` gets the entry of each attempt."""
        if self._entry is not None:
            yield from self._entry.withdraw()
        while True:
            entries.append(entry := self._new_entry())
            self._entry = entry
            try:
                if (yield from self._attend(entry, entries[0], until)):
                    return True
                if self._lease.lost:
                    raise LeaseNotFound("the lease has ended while waiting at the barrier")
                is_deleted = entry.ending.lost
            except GeneratorExit:
                raise
            except BaseException:
                yield from entry.withdraw()
                raise
            yield from entry.withdraw()
            if not is_deleted:
                return False

    def _attend(self, entry: QueueEntry, first: QueueEntry, until: float) -> Steps[bool]:
        """Join, and wait for the others. False also if the entry ends."""
        yield from entry.join(b"")
        if entry.ending.lost:
            raise LeaseNotFound("the lease is no longer renewed")
        there = yield api.get_prefix_response(self._waiting, count_only=True)
        if there.count >= self._count:
            opened, _ = yield from Write(api.transaction([entry.is_mine], [txn.put(self._ready, b"")])).resolve()
            yield None
            if not opened:
                entry.ending.lose()
            return bool(opened)
        entry.guard(entry.revision)
        return (yield from self._wait_ready(first.revision, until, entry.ending))

    def _wait_ready(self, entered: int, until: float, ending: Ending | None) -> Steps[bool]:
        """Wait until the last participant has written the ready key, after the revision `entered`."""
        revision = entered
        while True:
            with contextlib.suppress(Compacted):
                return (yield from wait_event(self._ready, revision, until, "nodelete", ending))
            found = yield api.get_response(self._ready)
            if found.kvs and found.kvs[0].mod_revision > entered:
                return True
            revision = found.header.revision + 1

    def _leave(self, until: float) -> Steps[bool]:
        """The ready key stays until all have left, because a participant whose watch was compacted must read it.
        Keys that were written after this participant has left belong to the next round."""
        if (entry := self._entry) is not None and entry.revision:
            try:
                if not entry.ending.happened:  # by the time of a repeated delete, the next round may have begun
                    entry.left_at = (yield api.get_response(entry.key, count_only=True)).header.revision
                yield from entry.leave()
            finally:
                entry.abandon()
        left_at = 0 if entry is None else entry.left_at
        while True:
            others = yield api.get_prefix_response(self._waiting, limit=1, max_create_revision=left_at)
            if not others.kvs:
                is_of_this_round = txn.mod(self._ready) < (left_at or others.header.revision) + 1
                yield from Write(api.transaction([is_of_this_round], [txn.delete(self._ready)])).resolve()
                return True
            with contextlib.suppress(Compacted):
                if not (yield from wait_deleted(others.kvs[0].key, others.header.revision + 1, until)):
                    return False


class DoubleBarrier(BaseDoubleBarrier):
    """One of `count` participants that begin together and end together.

    Each participant has a key on its lease. If one dies before all have entered, the others wait for a
    replacement. If it dies later, it counts as having left. A waiting participant whose key is deleted enters again,
    and one whose lease ends gets LeaseNotFound.
    """

    def __init__(self, client: SyncClient, name: Key, count: int, lease: KeptLease) -> None:
        super().__init__(client._keeper, name, count, lease)
        self._client = client

    def enter(self, timeout: float | None = None) -> bool:
        """Enter, and wait until `count` participants have entered. After `timeout` seconds, leave and return False."""
        return run(self._client, *self._entering(timeout))

    def leave(self, timeout: float | None = None) -> bool:
        """Leave, and wait until all participants have left. False after `timeout` seconds; the caller has left
        regardless."""
        return run(self._client, within(timeout, self._leave), abandoning(self._entry))
