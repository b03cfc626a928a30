"""Lease keep-alive logic: when to renew each lease, and when to treat it as lost.

    hold ──▶ held ──every third of the TTL──▶ renewing ──response──▶ held
              │                                 └──no response──▶ renewed again soon
              ├── the response's TTL is 0: the lease is gone ──▶ lost
              └── the TTL has passed since the last confirmed renewal was sent ──▶ lost

The TTL is counted from the moment when the renewal was sent. So a lease never ends later at the client than in the
cluster, however long the response took: while a lease is not lost, no other client has seen it end. (A process that is
paused between checking its lease and acting on it can still act too late. Only a condition in the write itself prevents
that: see kvorum.recipes.lock.)

The caller passes in `now`, in monotonic seconds. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, NamedTuple

from kvorum import errors
from kvorum.core import api
from kvorum.core.api import Request
from kvorum.core.ending import Ending

RETRY_SECONDS_MAX = 1.0
GRANT_CALLS_MAX = 5


class HeldLease:
    """One lease that is kept alive."""

    __slots__ = ("deadline", "ending", "id", "lost", "renew_at", "renewing", "ttl")

    def __init__(self, id: int, ttl: float, sent_at: float) -> None:
        self.id = id
        self.ttl = ttl
        self.deadline = sent_at + ttl
        self.renew_at = sent_at + ttl / 3
        self.renewing = False
        self.lost = False
        self.ending = Ending()


def grant(
    ttl: int, lease_id: int | None, timeout: float | None, monotonic: Callable[[], float]
) -> Generator[Request[Any], Any, HeldLease]:
    """Yield the requests that grant a lease, and return the lease once at least half of its TTL is certainly left.

    The caller sends each request, and passes the response to the generator's send(). After a late response, the lease
    may have been granted at any time since the call began. So it is renewed first, and granted again if it has expired.
    `timeout` is for all calls together. Raises Unavailable after GRANT_CALLS_MAX late responses.
    """
    granted_id = 0
    began = monotonic()
    for number in range(GRANT_CALLS_MAX):
        sent_at = monotonic()
        # The first call gets the whole timeout, and each later one what is left of it.
        left = timeout if timeout is None or not number else max(began + timeout - sent_at, 0.001)
        response = (
            yield api.refresh_lease(granted_id, timeout=left)
            if granted_id
            else api.lease_grant(ttl, lease_id, timeout=left)
        )
        if monotonic() - sent_at < response.TTL / 2:
            return HeldLease(response.ID, response.TTL, sent_at)
        granted_id = response.ID if response.TTL > 0 else 0
    raise errors.Unavailable(f"kvorum: the cluster responds too slowly for a TTL of {ttl} s", errors.Code.UNAVAILABLE)


class Cleanup(NamedTuple):
    """A request that is repeated in the background, such as the release of a lock after the first attempt has failed.

    It is sent as long as `needed()` is true, until `done()` returns True for its response or error.
    """

    request: Request[Any]
    done: Callable[[Any], bool]
    needed: Callable[[], bool]


class Renewal(NamedTuple):
    """A renewal to be sent now. Without a response within `timeout` seconds, send another."""

    lease: HeldLease
    timeout: float


class KeepAlives:
    """All leases that one client keeps alive."""

    def __init__(self) -> None:
        self._held: dict[int, HeldLease] = {}

    def __len__(self) -> int:
        return len(self._held)

    def hold(self, id: int, ttl: float, sent_at: float) -> HeldLease:
        """Keep a lease alive. Its grant, or its last renewal, was sent at `sent_at` with a TTL of `ttl` seconds."""
        self.add(lease := HeldLease(id, ttl, sent_at))
        return lease

    def add(self, lease: HeldLease) -> HeldLease | None:
        """Keep a lease alive. Returns the lease with the same ID that it replaces, or None."""
        earlier = self._held.get(lease.id)
        self._held[lease.id] = lease
        return earlier

    def drop(self, lease: HeldLease) -> None:
        """Stop renewing a lease. It does not count as lost."""
        if self._held.get(lease.id) is lease:
            del self._held[lease.id]

    def due(self, now: float) -> list[Renewal]:
        """Return the renewals to be sent now, and mark their leases as renewing until answered() or failed()."""
        renewals = []
        for lease in self._held.values():
            if not lease.renewing and lease.renew_at <= now:
                lease.renewing = True
                renewals.append(Renewal(lease, max(0.05, min(lease.deadline - now, lease.ttl / 3))))
        return renewals

    def answered(self, lease: HeldLease, ttl: float, sent_at: float) -> None:
        """Record the response to the renewal that was sent at `sent_at`. A `ttl` of 0 means that the lease is gone."""
        lease.renewing = False
        if ttl > 0:
            lease.ttl = ttl
            lease.deadline = max(lease.deadline, sent_at + ttl)
            lease.renew_at = sent_at + ttl / 3
        else:
            lease.deadline = 0.0  # the next expired() reports the loss
            lease.renew_at = 0.0

    def failed(self, lease: HeldLease, now: float) -> None:
        """Record a failed renewal and schedule an early retry, which can reach another node."""
        lease.renewing = False
        lease.renew_at = now + min(RETRY_SECONDS_MAX, lease.ttl / 20)

    def expired(self, now: float) -> list[HeldLease]:
        """Remove and return the leases whose deadline has passed, and mark them as lost."""
        gone = [lease for lease in self._held.values() if lease.deadline <= now]
        for lease in gone:
            lease.lost = True
            del self._held[lease.id]
        return gone

    def wait(self, now: float) -> float | None:
        """Seconds until due() or expired() returns something. None if no lease is held."""
        times = [
            lease.deadline if lease.renewing else min(lease.deadline, lease.renew_at) for lease in self._held.values()
        ]
        return max(0.0, min(times) - now) if times else None


class LeaseHandle:
    """The base of both clients' Lease classes: the properties that need no request.

    `id` and `ttl` (seconds) are what the cluster granted. `ttl` may be more than was asked for.
    """

    def __init__(self, held: HeldLease, monotonic: Callable[[], float]) -> None:
        self._held = held
        self._monotonic = monotonic
        self._ending = held.ending
        self.id = held.id
        self.ttl = int(held.ttl)

    @property
    def lost(self) -> bool:
        """Whether the lease may have ended: its keys may be gone, and another client may have taken its place."""
        return self._ending.lost or self._held.deadline <= self._monotonic()

    @property
    def deadline(self) -> float:
        """The time.monotonic() value before which the lease cannot expire. Each renewal extends it."""
        return self._held.deadline

    def let_go(self) -> None:
        """Stop renewing the lease: it ends when its TTL has passed. The locks on it count as lost."""
        self._ending.give_up()

    def end(self) -> None:
        """Internal: report that the lease is lost."""
        self._ending.lose()
