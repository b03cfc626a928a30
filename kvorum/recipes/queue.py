"""A wait queue: the keys under a prefix, in the order of their creation. Each owner watches only the key before its
own.

    prefix/1a   created 7   <- first: its owner holds the lock, or leads
    prefix/3f   created 9   <- watches prefix/1a
    prefix/2b   created 12  <- watches prefix/3f

An entry is a key named after its owner's lease. So the entry is deleted when the owner dies, and joining twice finds
the same entry (etcd's scheme, client/v3/concurrency). When an entry becomes the first, its owner checks that it still
exists: the lease may have ended while it waited (Jepsen found this bug in etcd 3.4.3).

Private (docs/python.md).
"""

from __future__ import annotations

import contextlib
from time import monotonic

from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum.core import api
from kvorum.core.interfaces import KeptLease
from kvorum.errors import Code, Compacted, KvorumError
from kvorum.recipes.steps import Steps, WatchOnce
from kvorum.txn import Key, to_bytes

__all__: list[str] = []


class EntryLost(Exception):
    """The entry is gone: its lease has ended, or its key was deleted."""


class QueueEntry:
    """An entry that join() returns: `key` under `prefix`, created at `revision`. The lowest revision is first."""

    def __init__(self, prefix: bytes, lease: KeptLease, revision: int, value: bytes) -> None:
        self._prefix, self.lease, self.revision = prefix, lease, revision
        self.key = key_of(prefix, lease)
        self.value = value
        """The key's value when the queue was joined."""

    def wait(self, timeout: float | None) -> Steps[bool]:
        """Wait until the entry is the first. False after `timeout` seconds.

        The wait outlasts an outage of the cluster as long as the lease does. Raises EntryLost.
        """
        until = None if timeout is None else monotonic() + timeout
        while True:
            try:
                ahead: pb.RangeResponse = yield api.get_prefix_response(
                    self._prefix,
                    limit=1,
                    sort_order="descend",
                    sort_target="create",
                    max_create_revision=self.revision - 1,
                )
                if not ahead.kvs:
                    yield from self.confirm()
                    return True
            except KvorumError as error:
                if not _is_outage(error) or (until is not None and monotonic() >= until):
                    raise
                if self.lease.lost:
                    raise EntryLost(f"the lease of {self.key!r} ended while waiting") from error
                continue
            if self.lease.lost:
                raise EntryLost(f"the lease of {self.key!r} ended while waiting")
            left = None if until is None else until - monotonic()
            if left is not None and left <= 0:
                return False
            # Wait one TTL at most, then check whether this entry's lease is still alive.
            wait = self.lease.ttl if left is None else min(left, self.lease.ttl)
            with contextlib.suppress(Compacted):  # the next read shows the queue as it is now
                yield from wait_deleted(ahead.kvs[0].key, ahead.header.revision + 1, wait)

    def confirm(self) -> Steps[None]:
        """Raises EntryLost unless the entry still exists."""
        found = (yield api.get_response(self.key)).kvs
        if not found or found[0].create_revision != self.revision:
            raise EntryLost(f"{self.key!r} is gone")

    def leave(self) -> Steps[bool]:
        """Delete the entry. False if it was gone already."""
        mine, _ = yield api.transaction([self.is_mine], [txn.delete(self.key)])
        return bool(mine)

    @property
    def is_mine(self) -> pb.Compare:
        """A comparison for transactions that holds while the entry exists."""
        return txn.create(self.key) == self.revision


def _is_outage(error: KvorumError) -> bool:
    """Whether the client has retried a read until its timeout. Other errors come at once, and would come again."""
    return error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)


def join(prefix: bytes, lease: KeptLease, value: Key = b"") -> Steps[QueueEntry]:
    """Join the queue. If this lease has an entry in it already, return that."""
    key = key_of(prefix, lease)
    new, (answer, *_) = yield api.transaction([txn.create(key) == 0], [txn.put(key, value, lease)], [txn.get(key)])
    if new:
        return QueueEntry(prefix, lease, answer.header.revision, to_bytes(value))
    there, meta = answer[0]
    return QueueEntry(prefix, lease, meta.create_revision, there)


def key_of(prefix: bytes, lease: KeptLease) -> bytes:
    return prefix + b"%x" % (lease.id & (1 << 64) - 1)


def wait_deleted(key: bytes, revision: int, timeout: float | None) -> Steps[bool]:
    """Wait until `key` is deleted at `revision` or later. False after `timeout` seconds."""
    return wait_event(key, revision, timeout, "noput")


def wait_event(key: bytes, revision: int, timeout: float | None, without: str) -> Steps[bool]:
    """Wait for an event of `key` at `revision` or later. `without` is the watch's filter. False after `timeout`
    seconds."""
    until = None if timeout is None else monotonic() + timeout
    while True:
        left = None if until is None else max(0.0, until - monotonic())
        response = yield WatchOnce(key, left, {"start_revision": revision, "filters": [without]})
        if response is None:
            return False
        if response.events:  # not a progress notification
            return True
        revision = response.revision + 1


def queue_prefix(name: Key) -> bytes:
    """The prefix of a queue's keys. It is the one that etcd's clients use."""
    return to_bytes(name) + b"/"
