"""Leases of the synchronous client. One thread keeps all leases of a client alive.

    with client.lease(10) as lease:
        client.put("workers/ada", "here", lease=lease)
        while not lease.lost: work()

The renewals that are due at the same time are sent as one batch. kvorum.core.lease defines when a lease counts as lost.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from time import monotonic
from types import TracebackType

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import api
from kvorum.core.call import Call
from kvorum.core.interfaces import SyncClient
from kvorum.core.lease import HeldLease, KeepAlives, LeaseHandle, Renewal
from kvorum.wire import Method

__all__ = ["Lease"]

DRIVE_SECONDS = 0.2
"""How long the thread drives the client at a time. Other threads' calls are served meanwhile."""


class Lease(LeaseHandle):
    """A lease that is kept alive until it is revoked or lost, let_go() is called, or the client is closed."""

    def __init__(self, keeper: LeaseKeeper, held: HeldLease, on_lost: Callable[[Lease], None] | None) -> None:
        super().__init__(held, monotonic)
        self._keeper, self._on_lost = keeper, on_lost
        self._ended = threading.Event()

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Wait until the lease is lost. Returns False after revoke() or let_go(), or after `timeout` seconds."""
        self._ended.wait(timeout)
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

    def let_go(self) -> None:
        """Stop renewing the lease: it ends when its TTL has passed."""
        self._keeper.drop(self)

    def end(self) -> None:
        """Internal: called by LeaseKeeper when the lease is lost."""
        self._ended.set()
        if self._on_lost is not None:
            self._on_lost(self)

    def __enter__(self) -> Lease:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Revoke the lease. An unreachable cluster is not an error, because the lease expires anyway."""
        with contextlib.suppress(errors.LeaseNotFound, errors.Unavailable, errors.Ambiguous):
            self.revoke()


class LeaseKeeper:
    """The thread that renews a client's leases. It starts with the first lease and ends with the client."""

    def __init__(self, client: SyncClient) -> None:
        self.client = client
        self._keepalives = KeepAlives()
        self._leases: dict[HeldLease, Lease] = {}
        self._changed = threading.Condition()
        self._unanswered = 0
        self._closed = False
        self._thread: threading.Thread | None = None

    def grant(
        self, ttl: int, lease_id: int | None, on_lost: Callable[[Lease], None] | None, timeout: float | None
    ) -> Lease:
        sent_at = monotonic()
        granted = self.client.call(api.lease_grant(ttl, lease_id, timeout=timeout))
        with self._changed:
            held = self._keepalives.hold(granted.ID, granted.TTL, sent_at)
            lease = self._leases[held] = Lease(self, held, on_lost)
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="kvorum-leases", daemon=True)
                self._thread.start()
            self._changed.notify()
        return lease

    def refreshed(self, held: HeldLease, ttl: int, sent_at: float) -> None:
        with self._changed:
            self._keepalives.answered(held, ttl, sent_at)
            self._changed.notify()

    def drop(self, lease: Lease) -> None:
        with self._changed:
            self._keepalives.drop(lease._held)
            self._leases.pop(lease._held, None)
        lease._ended.set()

    def close(self) -> None:
        """Stop the thread. The leases are not revoked; each expires after its TTL."""
        with self._changed:
            self._closed = True
            self._changed.notify()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()

    def _run(self) -> None:
        while True:
            with self._changed:
                now = monotonic()
                lost = [self._leases.pop(held) for held in self._keepalives.expired(now)]
                renewals = self._keepalives.due(now)
                wait = self._keepalives.wait(now)
                if not (lost or renewals or self._unanswered or self._closed):
                    self._changed.wait(wait)
                if self._closed:
                    return
            for lease in lost:
                lease.end()
            for renewal in renewals:
                self._send(renewal)
            if self._unanswered:
                self.client.drive(min(DRIVE_SECONDS, DRIVE_SECONDS if wait is None else wait))

    def _send(self, renewal: Renewal) -> None:
        held, sent_at = renewal.lease, monotonic()

        def finished(call: Call) -> None:
            with self._changed:
                self._unanswered -= 1
                if call.error is None:
                    self._keepalives.answered(held, pb.LeaseKeepAliveResponse.FromString(call.reply).TTL, sent_at)
                else:
                    self._keepalives.failed(held, monotonic())
                self._changed.notify()

        request = pb.LeaseKeepAliveRequest(ID=held.id).SerializeToString()
        with self._changed:
            self._unanswered += 1
        try:
            self.client.submit(Method.LEASE_KEEP_ALIVE, request, finished, timeout=renewal.timeout, idempotent=True)
        except errors.Unavailable:  # the client has too many calls in flight
            with self._changed:
                self._unanswered -= 1
                self._keepalives.failed(held, monotonic())
