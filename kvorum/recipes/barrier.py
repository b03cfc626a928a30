"""Barriers, with which processes wait for each other.

Barrier         one process calls hold(), others wait() until it calls release()
DoubleBarrier   enter() waits until `count` processes have entered, leave() until all have left

A double barrier has these keys:

    NAME/joining/ID-SUFFIX   a *ticket*: the participant is about to enter, and is not counted yet
    NAME/waiting/ID-SUFFIX   a participant that has entered
    NAME/ready               written by the participant that finds `count` keys under waiting/

A request that creates a key, and whose response was lost, can still be applied after the key's deletion
(kvorum.recipes.writes). So a participant creates a ticket first, and exchanges it for its key under waiting/. The
exchange can happen only once, and not after the participant has withdrawn. A user without the permission for joining/
creates the key directly. If that write comes late, the key counts until the lease renewer has deleted it.

Each attempt to enter is an *entry* (kvorum.recipes.queue). *Steps* are a generator of requests and waits that either
client can run (kvorum._client.steps).
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any

from kvorum import txn
from kvorum._client.interfaces import Keeper, KeptLease, SyncClient
from kvorum._client.steps import Steps, run, within
from kvorum.core import api
from kvorum.core.ending import Ending
from kvorum.errors import Compacted, LeaseNotFound, PermissionDenied
from kvorum.recipes.queue import QueueEntry, abandoning, queue_prefix, wait_deleted, wait_event
from kvorum.recipes.writes import Write
from kvorum.txn import AnyLease, Key, prefix_range, to_bytes

__all__ = ["Barrier", "DoubleBarrier"]


class BaseBarrier:
    """The steps of a Barrier, shared by the synchronous and the asyncio version."""

    def __init__(self, name: Key) -> None:
        self._key = to_bytes(name)

    def _hold(self, lease: AnyLease | None) -> api.Request[bool]:
        """The request that closes the barrier. It is not safe to repeat, so it is sent once (kvorum.recipes.writes)."""
        return api.put_if_not_exists(self._key, b"", lease)

    def _release(self) -> Steps[None]:
        """Delete the barrier's key, unless it has been deleted and created again since it was read."""
        try:
            _, found = yield api.get(self._key)
        except PermissionDenied:  # a user who may only write cannot compare either
            yield api.delete(self._key)
            return
        if found is not None:
            is_same_hold = txn.create(self._key) == found.create_revision
            yield from Write(api.transaction([is_same_hold], [txn.delete(self._key)])).resolve()

    def _wait(self, until: float) -> Steps[bool]:
        """Wait until the barrier's present key, if any, is deleted. False at the monotonic time `until`."""
        found = first = yield api.get_response(self._key)
        # After a compaction, read the key again. Another create revision shows that the barrier was opened meanwhile.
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


class _Participant(QueueEntry):
    """One attempt to enter a double barrier. join() creates the ticket, and redeem() exchanges it."""

    def __init__(self, keeper: Keeper, joining: bytes, waiting: bytes, lease: KeptLease) -> None:
        super().__init__(keeper, joining, lease.ttl, lease)
        self._waiting = waiting
        self._ticket = b""  # its key, once redeem() has begun

    def _prefers_plain_name(self) -> bool:
        """Always False, so that the key gets a random suffix.

        Then no other attempt has the same keys, and they can be deleted without a comparison.
        """
        return False

    @property
    def _waiting_key(self) -> bytes:
        return self._waiting + (self._ticket or self.key).removeprefix(self._prefix)

    def redeem(self) -> Steps[bool]:
        """Replace the ticket with the key under waiting/, which counts as entered. False if either was deleted."""
        self._ticket = self.key
        key = self._waiting_key
        exchange = [txn.delete(self.key), txn.put(key, b"", self.lease)]
        exchanged, responses = yield from Write(api.transaction([self.is_mine], exchange, [txn.get(key)])).resolve()
        # If the ticket is gone but the waiting key exists, an attempt whose response was lost has made the exchange.
        if not exchanged and not responses[0]:
            return False
        self.revision = responses.revision if exchanged else responses[0][0][1].create_revision
        self._unclaim()
        self.key = key
        return True

    def _delete(self, namespace: bytes, timeout: float | None = None) -> api.Request[Any]:
        """The request that deletes both the ticket and the key under waiting/.

        If the response to redeem() was lost, either of them may exist.
        """
        deletions = [txn.delete(namespace + key) for key in (self._ticket or self.key, self._waiting_key)]
        # Both branches delete. The comparison only makes the result say whether the entry's key existed.
        existed = txn.create(namespace + self.key) == self.revision
        return api.transaction([existed], deletions, deletions, timeout=timeout)


class BaseDoubleBarrier:
    """The steps of a DoubleBarrier, shared by the synchronous and the asyncio version."""

    def __init__(self, keeper: Keeper, name: Key, count: int, lease: KeptLease) -> None:
        prefix = queue_prefix(name)
        self._joining = prefix + b"joining/"
        self._waiting = prefix + b"waiting/"
        self._ready = prefix + b"ready"
        self._keeper = keeper
        self._count = count
        self._lease = lease
        self._entry: QueueEntry | None = None

    def _entering(self, timeout: float | None) -> tuple[Steps[bool], Callable[[], None]]:
        """The steps of enter(), and the function that run() calls to undo them after an error."""
        entries: list[QueueEntry] = []

        def undo() -> None:
            for entry in entries:
                entry.abandon()

        return within(timeout, partial(self._enter, entries)), undo

    def _enter(self, entries: list[QueueEntry], until: float) -> Steps[bool]:
        """Enter the barrier, and wait until all participants have entered. False at the monotonic time `until`.

        If this participant's key is deleted while it waits, it enters again. After a timeout or an error, its key is
        removed. The entry of each attempt is appended to `entries`, so that the caller can undo them.
        """
        uses_ticket = True
        while True:
            yield from self._remove_entry()  # or the participant would count twice
            entry = self._new_entry(uses_ticket)
            entries.append(entry)
            self._entry = entry
            try:
                if (yield from self._join_and_wait(entry, entries[0], until)):
                    return True
                if self._lease.lost:
                    raise LeaseNotFound("the lease has ended while waiting at the barrier")
                is_deleted = entry.ending.lost
            except GeneratorExit:
                raise
            except BaseException as error:
                yield from entry.withdraw()
                is_ticket_denied = uses_ticket and not entry.revision and isinstance(error, PermissionDenied)
                if not is_ticket_denied:
                    raise
                uses_ticket = False
                entries.pop()  # it has never had a key
                continue
            yield from entry.withdraw()
            if not is_deleted:
                return False

    def _new_entry(self, uses_ticket: bool) -> QueueEntry:
        if uses_ticket:
            return _Participant(self._keeper, self._joining, self._waiting, self._lease)
        return QueueEntry(self._keeper, self._waiting, self._lease.ttl, self._lease)

    def _remove_entry(self) -> Steps[None]:
        """Delete the keys that are left of the latest attempt to enter.

        If that fails, the client deletes them in the background.
        """
        if (entry := self._entry) is not None and entry.revision:
            try:
                yield from entry.leave()
            finally:
                entry.abandon()

    def _join_and_wait(self, entry: QueueEntry, first: QueueEntry, until: float) -> Steps[bool]:
        """Create the entry's key under waiting/, and wait until all participants have entered.

        If `count` keys are there, this participant writes the ready key. Otherwise it waits for another one to write
        it. Returns False at the monotonic time `until`, or if the entry's key or lease is lost.

        `first` is the first attempt of this enter(). A ready key from before `first` joined belongs to an earlier
        round, and is ignored.
        """
        yield from entry.join(b"")
        if entry.ending.lost:
            raise LeaseNotFound("the lease is no longer renewed")
        exists = (yield from entry.redeem()) if isinstance(entry, _Participant) else True
        while exists:
            entered = yield api.get_prefix_response(self._waiting, count_only=True)
            if entered.count < self._count:
                entry.guard(entry.revision)  # watches the entry's key, so that its deletion ends the wait
                return (yield from self._wait_ready(first.revision, until, entry.ending))
            opened, responses = yield from Write(self._open(entry, entered.header.revision)).resolve()
            yield None  # a step that does nothing, but raises a cancellation of the asyncio task during the write
            if opened:
                return True
            # The entry's key is gone, or another participant has entered since the count and may have opened the
            # barrier. If the key exists and the barrier is still closed, count again.
            exists, ready = responses
            if exists and ready and ready[0][1].mod_revision > first.revision:
                return True
        entry.ending.lose()
        return False

    def _open(self, entry: QueueEntry, counted_at: int) -> api.Request[Any]:
        """The transaction that opens the barrier by writing the ready key.

        Its comparisons fail if the entry's key is gone, or if anyone has entered after `counted_at`, the revision at
        which the participants were counted. So a request that is applied late lets no uncounted participant pass. If
        they fail, it reads the entry's key and the ready key instead.
        """
        are_all_counted = txn.create(*prefix_range(self._waiting)) < counted_at + 1
        reads = [txn.get(entry.key), txn.get(self._ready)]
        return api.transaction([entry.is_mine, are_all_counted], [txn.put(self._ready, b"")], reads)

    def _wait_ready(self, entered: int, until: float, ending: Ending | None) -> Steps[bool]:
        """Wait until the last participant has written the ready key, after the revision `entered`."""
        revision = entered
        while True:
            with contextlib.suppress(Compacted):
                return (yield from wait_event(self._ready, revision, until, "nodelete", ending))
            # The watch was compacted, so read whether the ready key has been written meanwhile.
            found = yield api.get_response(self._ready)
            if found.kvs and found.kvs[0].mod_revision > entered:
                return True
            revision = found.header.revision + 1

    def _leave(self, until: float) -> Steps[bool]:
        """Delete this participant's key, wait until all others have left, and delete the ready key.

        Returns False at the monotonic time `until`. The ready key stays until all have left, because a participant
        whose watch was compacted must read it. Keys that were written after this participant has left belong to the
        next round.
        """
        if (entry := self._entry) is not None and entry.revision:
            try:
                # Note the revision before leaving. If the deletion's response is lost, the revision of a repeated
                # deletion could already belong to the next round.
                if not entry.ending.happened:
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
        """Leave, and wait until all participants have left.

        Returns False after `timeout` seconds. The caller has left regardless.
        """
        return run(self._client, within(timeout, self._leave), abandoning(self._entry))
