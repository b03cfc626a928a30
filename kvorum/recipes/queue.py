"""A wait queue: the keys under a prefix, in order of creation. Each owner watches only the key before its own.

    prefix/1a   created 7   <- first: its owner holds the lock, or leads
    prefix/3f   created 9   <- watches prefix/1a
    prefix/2b   created 12  <- watches prefix/3f

An *entry* is a key on its owner's lease, so it is deleted when the owner dies. A *join* is the write that creates the
key. A join is *in doubt* if its response was lost: it may have been applied, or may still be.

The key's *plain* name is the lease's ID (etcd's scheme, client/v3/concurrency). Further contenders with the same lease
add a random suffix, as do those whose process has not granted the lease. Within a process, an entry *claims* its name,
so that no other entry uses it. When an entry becomes the first, its owner checks that it still exists: the lease may
have ended while it waited (Jepsen found this bug in etcd 3.4.3).

Another client may still write the plain key with the same lease. So after a lost response, a key counts as the entry's
only if it has the join's value. A lock has no value of its own, so on the caller's lease it gets a random *tag*.

A function that returns `Steps` is a generator of requests and waits, which either client can run (steps.py). An
`Ending` records that an entry or a lease was lost or given up, and notifies its listeners.

No entry stays without an owner. abandon() can be called at any moment. It has the *lease renewer*, which is the
client's background thread or task, remove whatever may exist:

    the entry's own lease  is revoked, which also refuses a join that is still on its way
    a known key            is deleted if it still has its create revision
    a join in doubt        its key is deleted whenever it appears, until each such join has been seen or for
                           DOUBT_SECONDS, also if a later join has succeeded. The entry keeps its claim.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable
from time import monotonic
from typing import Any

from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum._client.interfaces import Keeper, KeptLease
from kvorum._client.keeper import revocation
from kvorum._client.steps import PAUSE_SECONDS, CallDeadline, Grant, Pause, Steps, WatchOnce, is_outage
from kvorum.core import api
from kvorum.core.ending import ClientClosed, Ending
from kvorum.core.lease import Cleanup, LeaseHandle
from kvorum.errors import Compacted, KvorumError, LeaseNotFound, NoSpace
from kvorum.recipes.writes import Write
from kvorum.results import KVMetadata
from kvorum.txn import Key, to_bytes

WITHDRAW_SECONDS = 2.0
"""How long withdraw() tries to remove an entry before it leaves that to the lease renewer."""
DOUBT_SECONDS = 120.0
"""How long the cluster may still apply a write that creates an entry's key, after its response was lost."""

_TAG = re.compile(rb"lock:[0-9a-f]{16}")

_claims: dict[bytes, QueueEntry] = {}
"""The keys that are in use in this process, each with its entry."""


class EntryLost(Exception):
    """The entry is gone: its lease has ended, or its key was deleted."""


class QueueEntry:
    """One attempt to get a place in a queue: `key` under `prefix`, created at `revision`. The lowest revision is first.

    Args:
      lease: None grants a lease of `ttl` seconds, which ends with the entry.
    """

    def __init__(self, keeper: Keeper, prefix: bytes, ttl: int, lease: KeptLease | None) -> None:
        self._keeper = keeper
        self._prefix = prefix
        self._ttl = ttl
        self._lease = lease
        self._owns_lease = lease is None
        self._lease_ending = Ending()
        self._join: Write | None = None
        self._modified = 0  # the key's last known mod revision
        self._joins_seen = 0  # attempts whose outcome is recorded in `revision`
        self._removed = False
        self._joined_value = b""
        self.key = b""
        self.revision = 0
        self.left_at = 0
        """The revision at which leave() deleted the key. 0 before that.

        If the response to the deletion is lost, that revision is unknown. For this case, the owner may store an
        estimate here before it calls leave(), which then keeps it.
        """
        self.ending = Ending()
        self.granted = False
        """Whether the entry has become the first in the queue, and its owner has not given it up.

        It stays true if the key or the lease is lost afterwards; `holds` does not.
        """

    @property
    def lease(self) -> KeptLease:
        assert self._lease is not None
        return self._lease

    @property
    def holds(self) -> bool:
        self.ending.check_process()
        return self.granted and self._alive

    @property
    def _alive(self) -> bool:
        return not (self.ending.happened or self.lease.lost)

    @property
    def _joins_in_doubt(self) -> int:
        return 0 if self._join is None else self._join.attempts - self._joins_seen

    @property
    def is_mine(self) -> pb.Compare:
        """A comparison for transactions that holds while the entry exists."""
        return txn.create(self.key) == self.revision

    def take(self, value: Key | None, until: float, on_lost: Callable[[], object] | None) -> Steps[bool]:
        """Join the queue with `value`, and wait until the entry is the first. `value` is None for a lock.

        On success, starts to watch the key, arranges for `on_lost` to be called if the entry is lost, and returns True.
        At the monotonic time `until`, withdraws the entry and returns False. An error also withdraws it.

        Raises EntryLost if the key or the lease ends during the wait.
        """
        if value is None:
            value = b"" if self._owns_lease else b"lock:" + os.urandom(8).hex().encode()
        try:
            yield from self.join(value)
            if seen := (yield from self._wait(until)):
                self.guard(seen)
                self.ending.listen(self._free_lease_if_lost)
                if on_lost is not None:
                    self._keeper.on_loss(self.ending, on_lost)
                self.granted = True
                return True
        except GeneratorExit:
            raise
        except BaseException:
            yield from self.withdraw()
            raise
        yield from self.withdraw()
        return False

    def guard(self, seen: int) -> None:
        """Watch the entry's key, and mark the entry as lost if the key is deleted after the revision `seen`."""
        self._keeper.guard(self._whole_key, self.revision, seen, self.ending)

    def join(self, value: Key) -> Steps[None]:
        """Join the queue by creating the entry's key. Grants a lease first if the entry has none.

        The key is named after the lease, with a random suffix if that name is taken. From now on, the end of the lease
        marks the entry as lost.
        """
        self._joined_value = to_bytes(value)
        if self._lease is None:
            self._lease = yield from Write(Grant(self._ttl)).resolve()
        if isinstance(self._lease, LeaseHandle):
            self._lease_ending = self._lease._ending
        self._lease_ending.listen(self.ending.lose)
        self.ending.listen(self._detach)
        suffix = b"" if self._prefers_plain_name() else _random_suffix()
        # Try names until one is free: first in this process (`_claims`), and then in the cluster.
        while not self.revision:
            self.key = key_of(self._prefix, self.lease) + suffix
            suffix = _random_suffix()
            if _claims.setdefault(self._whole_key, self) is self:
                yield from self._create(value)

    def _prefers_plain_name(self) -> bool:
        """Whether the key should be named after the lease alone, without a random suffix.

        That name is left to the process that has granted the lease.
        """
        return isinstance(self._lease, LeaseHandle) and not self._lease_ending.is_inherited

    def _create(self, value: Key) -> Steps[None]:
        """Create `key` and set `revision`. If another contender has that key, `revision` stays 0.

        If the key exists after a lost response, its lease and value show whether this entry has written it. If a join
        on the caller's lease is still in doubt afterwards, the lease renewer deletes any key that it creates later.
        """
        is_plain = self.key == key_of(self._prefix, self.lease)
        # Another client with the caller's lease may have the plain key. After a lost response, the join could mistake
        # that key for its own. So if the key exists, let join() try another name.
        if is_plain and not self._owns_lease and (yield api.get_response(self.key, count_only=True)).count:
            self._unclaim()
            return
        self._join = None  # first, so that after an interrupt the joins for an earlier name do not count as in doubt
        self._joins_seen = 0
        self._join = join = self._put_if(txn.create(self.key) == 0, value)
        try:
            created, responses = yield from join.resolve()
        except NoSpace:
            if join.doubt:
                yield from self._look_up_join()
            raise
        if created:
            self.revision = responses.revision
        elif join.doubt and self._is_from_join(*responses[0][0]):
            self.revision = responses[0][0][1].create_revision
            self._joins_seen += 1
        self._joins_seen += 1  # after `revision` is set, so that an interrupt in between leaves the join in doubt
        self._modified = self.revision
        if self._joins_in_doubt and not self._owns_lease:
            self._keeper.finish(self._delete_when_created())
        elif not self.revision:
            self._unclaim()

    def _is_from_join(self, value: bytes | None, found: KVMetadata) -> bool:
        """Whether a join of this entry has written the key that was found."""
        return found.lease_id == self.lease.id and value == self._joined_value

    def _look_up_join(self) -> Steps[None]:
        """Read the key to find out whether a join in doubt was applied, and set `revision` if so.

        This follows a NoSpace error, which etcd can return for a write that it has applied. Such a write cannot be
        applied later, so one read settles it.
        """
        with contextlib.suppress(KvorumError, ClientClosed):  # the join then stays in doubt
            value, found = yield api.get(self.key)
            if found is not None and self._is_from_join(value, found):
                self.revision = found.create_revision
            self._joins_seen += 1

    def update(self, value: Key) -> Steps[bool]:
        """Change the entry's value. False if the entry is gone."""
        while True:
            write = self._put_if(txn.mod(self.key) == self._modified, value)
            written, responses = yield from write.resolve()
            if written:
                self._modified = responses.revision
                return True
            # The key has changed. If it is still this entry's, write again, unless an attempt whose response was lost
            # has already stored the value.
            current, found = responses[0][0] if responses[0] else (None, None)
            if found is None or found.create_revision != self.revision:
                return False
            self._modified = found.mod_revision
            if write.doubt and current == to_bytes(value):
                return True

    def _put_if(self, condition: pb.Compare, value: Key) -> Write:
        return Write(api.transaction([condition], [txn.put(self.key, value, self.lease)], [txn.get(self.key)]))

    def _wait(self, until: float) -> Steps[int]:
        """Wait until the entry is the first, and return a revision at which it was.

        Returns 0 at the monotonic time `until`. The wait outlasts an outage of the cluster as long as the lease does.
        """
        while self._alive:
            try:
                # The key directly ahead: the newest of those that were created before this entry's.
                ahead: pb.RangeResponse = yield api.get_prefix_response(
                    self._prefix,
                    limit=1,
                    sort_order="descend",
                    sort_target="create",
                    max_create_revision=self.revision - 1,
                    timeout=(yield from self._waiting_timeout()),
                )
                if not ahead.kvs:
                    return (yield from self.confirm())
                if monotonic() >= until:
                    return 0
                # Wait one TTL at most, for a lease that does not report its end.
                wake_at = min(until, monotonic() + self.lease.ttl)
                with contextlib.suppress(Compacted):  # the next read shows the queue as it is now
                    yield from wait_deleted(ahead.kvs[0].key, ahead.header.revision + 1, wake_at, self.ending)
            except KvorumError as error:
                if not is_outage(error) or monotonic() >= until:
                    raise
                yield Pause(PAUSE_SECONDS)
        raise EntryLost(f"the lease of {self.key!r} ended while waiting")

    def _waiting_timeout(self) -> Steps[float]:
        """The client's timeout, or the time that the lease has left if that is less, so that its end is noticed."""
        now = monotonic()
        deadline: float = yield CallDeadline(now)
        if isinstance(self._lease, LeaseHandle):
            deadline = min(deadline, self._lease.deadline)
        return max(deadline - now, PAUSE_SECONDS)

    def confirm(self) -> Steps[int]:
        """Raise EntryLost unless the entry exists on a lease that is renewed. Returns the revision of the check."""
        found: pb.RangeResponse = yield api.get_response(self.key)
        if not found.kvs or found.kvs[0].create_revision != self.revision:
            self.ending.lose()
            raise EntryLost(f"{self.key!r} is gone: its lease has ended, or it was deleted")
        if not self._alive:
            raise EntryLost(f"the lease of {self.key!r} has ended")
        return found.header.revision

    # ---- the end

    def leave(self) -> Steps[bool]:
        """Delete the entry's key, and revoke its lease if it has its own.

        Returns False if the entry was lost or already removed, or the client is closed. If this raises, the caller must
        call abandon().
        """
        self._give_up()
        if self._removed:
            return False
        had_lease = not self.lease.lost
        write = Write(self._delete(b""))
        try:
            deleted, responses = yield from write.resolve()
        except ClientClosed:
            return False
        if deleted or not self.left_at:
            self.left_at = responses.revision
        if self._owns_lease:
            yield from self.withdraw()
        self._removed = True
        # After a lost response, the first attempt has probably deleted the key, provided that the lease was alive.
        return bool(deleted or (write.doubt and had_lease)) and not self.ending.lost

    def withdraw(self) -> Steps[None]:
        """Remove the entry's key, and its lease if it has its own. If that fails, the lease renewer does it."""
        self._give_up()
        try:
            if self._owns_lease and self._lease is not None:
                with contextlib.suppress(LeaseNotFound):
                    yield from Write(api.revoke_lease(self._lease.id, timeout=WITHDRAW_SECONDS)).resolve()
                self._removed = True
            elif self.revision:
                yield from Write(self._delete(b"", WITHDRAW_SECONDS)).resolve()
                self._removed = True
        except KvorumError, ClientClosed:
            pass  # abandon() leaves the removal to the lease renewer
        self.abandon()

    def abandon(self) -> None:
        """Have the lease renewer remove the entry's key, and its lease if it has its own. Does not wait."""
        self._give_up()
        if self._removed or self._lease is None:
            return
        lease_ending = self._lease_ending
        # The three cases of the module's docstring. A cleanup is not needed once the lease has ended with its keys.
        if self._owns_lease:
            cleanup = revocation(self._lease)
        elif self.revision:
            cleanup = Cleanup(self._delete(self._keeper.prefix), _is_response, lambda: not lease_ending.happened)
        elif self._joins_in_doubt:
            cleanup = self._delete_when_created()
        else:
            return
        self._keeper.finish(cleanup)

    def _delete_when_created(self) -> Cleanup:
        """A Cleanup, for the lease renewer to repeat, that deletes the key if a join in doubt creates it late.

        It spares the key that the entry is known to have. It ends at the earliest of three events: it has deleted a key
        for each join in doubt, DOUBT_SECONDS have passed since its first response, or the lease has ended.
        """
        key = self._whole_key
        is_from_join = [txn.lease(key) == self.lease.id, txn.value(key) == self._joined_value]
        request = api.transaction([*is_from_join, txn.create(key) != self.revision], [txn.delete(key)])
        unseen = self._joins_in_doubt
        first_response: list[float] = []

        def done(outcome: Any) -> bool:
            nonlocal unseen
            if not _is_response(outcome):
                return False
            if not first_response:
                first_response.append(monotonic())
            if outcome.succeeded:
                unseen -= 1
            return not unseen or monotonic() > first_response[0] + DOUBT_SECONDS

        return Cleanup(request, done, lambda: not self._lease_ending.happened)

    def _delete(self, namespace: bytes, timeout: float | None = None) -> api.Request[Any]:
        """The request that removes the entry, and succeeds if its key existed. `namespace` precedes the key."""
        key = namespace + self.key
        return api.transaction([txn.create(key) == self.revision], [txn.delete(key)], timeout=timeout)

    def _give_up(self) -> None:
        self.ending.give_up()
        self.granted = False
        if self._owns_lease and self._lease is not None:
            self._lease.let_go()

    def _free_lease_if_lost(self) -> None:
        """Stop renewing the entry's own lease if the entry is lost. A program need not release a lost lock."""
        if self._owns_lease and self.ending.lost:
            self.lease.let_go()

    def _detach(self) -> None:
        """Stop listening for the end of the lease, and free the claim on the key's name. Runs when the entry ends.

        While a join is in doubt, the claim is kept until the lease ends.
        """
        self._lease_ending.forget(self.ending.lose)
        if self._joins_in_doubt:
            self._lease_ending.listen(self._unclaim)
        else:
            self._unclaim()

    def _unclaim(self) -> None:
        if _claims.get(self._whole_key) is self:
            _claims.pop(self._whole_key, None)

    @property
    def _whole_key(self) -> bytes:
        return self._keeper.prefix + self.key


def is_lock_value(value: bytes) -> bool:
    """Whether a key with this value can be a lock's: the value is empty or a random tag."""
    return not value or _TAG.fullmatch(value) is not None


def abandoning(entry: QueueEntry | None) -> Callable[[], None] | None:
    """The entry's abandon() method, to pass as `undo` to kvorum._client.steps.run(). None if `entry` is None.

    It is bound to this entry now, so that the undo cannot hit the entry of a later call.
    """
    return None if entry is None else entry.abandon


def _random_suffix() -> bytes:
    return b"-" + os.urandom(8).hex().encode()


def _is_response(outcome: object) -> bool:
    return not isinstance(outcome, KvorumError)


def key_of(prefix: bytes, lease: KeptLease) -> bytes:
    return prefix + b"%x" % (lease.id & (1 << 64) - 1)


def wait_deleted(key: bytes, revision: int, until: float, ending: Ending | None = None) -> Steps[bool]:
    """Wait until `key` is deleted at `revision` or later. False at the monotonic time `until`."""
    return wait_event(key, revision, until, "noput", ending)


def wait_event(key: bytes, revision: int, until: float, without: str, ending: Ending | None = None) -> Steps[bool]:
    """Wait for an event of `key` at `revision` or later, and return True.

    `without` is the watch's filter, "noput" or "nodelete". Returns False at the monotonic time `until`, or when
    `ending` reports that the waiting entry was lost or given up.
    """
    while True:
        response = yield WatchOnce(key, until, {"start_revision": revision, "filters": [without]}, ending)
        if response is None:
            return False
        if response.events:  # not a progress notification
            return True
        revision = response.revision + 1


def queue_prefix(name: Key) -> bytes:
    """The prefix of a queue's keys. It is the one that etcd's clients use."""
    return to_bytes(name) + b"/"
