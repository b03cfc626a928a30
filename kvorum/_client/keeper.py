"""The base of both clients' LeaseKeeper."""

from __future__ import annotations

from time import monotonic

from kvorum._client.interfaces import KeptLease
from kvorum._client.renewer import Renewer
from kvorum.core import api
from kvorum.core.ending import Ending
from kvorum.core.lease import Cleanup, HeldLease, LeaseHandle
from kvorum.errors import KvorumError, LeaseNotFound


def revocation(lease: KeptLease) -> Cleanup:
    """A Cleanup that revokes a lease which is no longer renewed. It is needed until the lease's TTL has passed."""
    expiry = monotonic() + lease.ttl
    return Cleanup(api.revoke_lease(lease.id), _is_revoked, lambda: monotonic() < expiry)


def _is_revoked(outcome: object) -> bool:
    return not isinstance(outcome, KvorumError) or isinstance(outcome, LeaseNotFound)


class BaseKeeper:
    """Passes work to the Renewer, the thread that keeps leases alive.

    A client of namespace() has a keeper of its own, with its key `prefix`, but shares the Renewer. For locks and
    elections, guard() reports the deletion of a key as a loss, and finish() retries a cleanup in the background.
    """

    def __init__(self, renewer: Renewer, prefix: bytes) -> None:
        self.renewer = renewer
        self.prefix = prefix

    def refreshed(self, held: HeldLease, ttl: int, sent_at: float) -> None:
        self.renewer.refreshed(held, ttl, sent_at)

    def drop(self, lease: LeaseHandle) -> None:
        lease.let_go()

    def guard(self, key: bytes, created: int, seen: int, ending: Ending) -> None:
        self.renewer.guard(key, created, seen, ending)

    def finish(self, cleanup: Cleanup) -> None:
        self.renewer.finish(cleanup)

    def close(self) -> None:
        """Stop the renewals. The leases are not revoked; each expires after its TTL."""
        self.renewer.close()
