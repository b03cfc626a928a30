"""Leases of the synchronous client. kvorum._client.renewer keeps them alive.

    with client.lease(10) as lease:
        client.put("workers/ada", "here", lease=lease)
        while not lease.lost: work()

The renewals that are due at the same time are sent as one batch. kvorum.core.lease defines when a lease counts as lost.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from time import monotonic
from types import TracebackType
from typing import Any

from kvorum import errors
from kvorum._client.interfaces import RenewerClient, SyncClient
from kvorum._client.keeper import BaseKeeper
from kvorum._client.renewer import Renewer
from kvorum._client.workers import Workers
from kvorum._connections import waiting
from kvorum.core import api
from kvorum.core.ending import ClientClosed, Ending
from kvorum.core.hello import KeyRefused
from kvorum.core.lease import HeldLease, LeaseHandle, grant

__all__ = ["Lease"]

CALLBACK_THREADS_MAX = 16


class Lease(LeaseHandle):
    """A lease that is kept alive until it is revoked or lost, let_go() is called, or the client is closed.

    Client.lease() returns one. `id` is its ID, and `ttl` the granted TTL in seconds, which can exceed the requested
    one. Leaving its `with` block revokes it.
    """

    def __init__(self, keeper: LeaseKeeper, held: HeldLease, on_lost: Callable[[Lease], object] | None) -> None:
        super().__init__(held, monotonic)
        self._keeper = keeper
        if on_lost is not None:
            keeper.on_loss(held.ending, lambda: on_lost(self))

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lease is lost, and return True.

        Returns False after `timeout` seconds, or if the lease is revoked, let_go() is called or the client is closed.
        """
        waiting.wait(self._ending, timeout)
        return self.lost

    def refresh(self) -> int:
        """Renew the lease now. Returns its TTL in seconds; 0 means that it is lost."""
        sent_at = monotonic()
        ttl = self._keeper.client.call(api.refresh_lease(self.id)).TTL
        self._keeper.refreshed(self._held, ttl, sent_at)
        return ttl

    @property
    def remaining_ttl(self) -> int:
        """The remaining TTL in seconds, read from the cluster. -1 if the lease no longer exists."""
        return self._keeper.client.call(api.get_lease_info(self.id, keys=False)).TTL

    @property
    def granted_ttl(self) -> int:
        """The granted TTL in seconds, read from the cluster. 0 if the lease no longer exists."""
        return self._keeper.client.call(api.get_lease_info(self.id, keys=False)).grantedTTL

    @property
    def keys(self) -> list[bytes]:
        """The keys that are deleted when the lease ends."""
        return list(self._keeper.client.call(api.get_lease_info(self.id)).keys)

    def revoke(self) -> None:
        """End the lease now and delete its keys. Raises LeaseNotFound if it has ended."""
        self.let_go()
        self._keeper.client.call(api.revoke_lease(self.id))

    def __enter__(self) -> Lease:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Revoke the lease. An unreachable cluster is not an error, because the lease expires anyway."""
        with contextlib.suppress(errors.LeaseNotFound, errors.Unavailable, errors.Ambiguous, KeyRefused, ClientClosed):
            self.revoke()


class LeaseKeeper(BaseKeeper):
    """Grants leases, and runs the callbacks for losses in threads of their own.

    Args:
      connect: creates the renewer's client. Without it, this keeper shares the renewer of `client`.
    """

    def __init__(self, client: SyncClient, connect: Callable[[], RenewerClient] | None = None) -> None:
        self.client = client
        if connect is None:
            shared: Any = client._keeper
            super().__init__(shared.renewer, shared.prefix)
            self._callbacks: Workers = shared._callbacks
        else:
            super().__init__(Renewer(connect), b"")
            self._callbacks = Workers("kvorum-on-lost", CALLBACK_THREADS_MAX)

    def grant(
        self, ttl: int, lease_id: int | None, on_lost: Callable[[Lease], object] | None, timeout: float | None
    ) -> Lease:
        calls = grant(ttl, lease_id, timeout, monotonic)
        try:
            request = next(calls)
            while True:
                request = calls.send(self.client.call(request))
        except StopIteration as granted:
            held: HeldLease = granted.value
        try:
            self.renewer.keep(held)
            return Lease(self, held, on_lost)
        except BaseException:
            held.ending.give_up()  # the caller gets no Lease, so nobody could stop the renewals later
            raise

    def on_loss(self, ending: Ending, callback: Callable[[], object]) -> None:
        ending.listen(lambda: self._callbacks.submit(callback) if ending.lost else None)

    def close(self) -> None:
        super().close()
        self.renewer.join()
