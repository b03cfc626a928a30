"""Leases of the asyncio client. A thread keeps them alive (kvorum._client.renewer), even if the event loop is blocked.

async with await client.lease(10) as lease:
    await client.put("workers/ada", "here", lease=lease)
    while not lease.lost: await work()
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any, cast

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.cancellation import Cancellation
from kvorum._client.interfaces import RenewerClient
from kvorum._client.keeper import BaseKeeper, revocation
from kvorum._client.renewer import Renewer
from kvorum._connections import waiting
from kvorum.core import api
from kvorum.core.api import Request
from kvorum.core.ending import ClientClosed, Ending
from kvorum.core.hello import KeyRefused
from kvorum.core.lease import HeldLease, LeaseHandle, grant

__all__ = ["Lease"]

SendCall = Callable[[Request[Any]], Awaitable[Any]]


class Lease(LeaseHandle):
    """A lease that is kept alive until it is revoked or lost, let_go() is called, or the client is closed.

    Client.lease() returns one. `id` is its ID, and `ttl` the granted TTL in seconds, which can exceed the requested
    one. Leaving its `async with` block revokes it.
    """

    def __init__(self, keeper: LeaseKeeper, held: HeldLease, on_lost: Callable[[Lease], object] | None) -> None:
        super().__init__(held, monotonic)
        self._keeper = keeper
        if on_lost is not None:
            keeper.on_loss(held.ending, lambda: on_lost(self))

    async def wait_lost(self) -> bool:
        """Wait until the lease is lost, and return True.

        Returns False if the lease is revoked, let_go() is called or the client is closed.
        """
        await waiting.wait_in_loop(self._ending)
        return self.lost

    async def refresh(self) -> int:
        """Renew the lease now. Returns its TTL in seconds; 0 means that it is lost."""
        sent_at = monotonic()
        ttl: int = (await self._keeper.call(api.refresh_lease(self.id))).TTL
        self._keeper.refreshed(self._held, ttl, sent_at)
        return ttl

    async def info(self) -> pb.LeaseTimeToLiveResponse:
        """The LeaseTimeToLiveResponse: remaining TTL, grantedTTL, keys."""
        response: pb.LeaseTimeToLiveResponse = await self._keeper.call(api.get_lease_info(self.id))
        return response

    async def revoke(self) -> None:
        """End the lease now and delete its keys. Raises LeaseNotFound if it has ended."""
        self.let_go()
        await self._keeper.call(api.revoke_lease(self.id))

    async def __aenter__(self) -> Lease:
        return self

    async def __aexit__(self, *_: object) -> None:
        """Revoke the lease, also if the task is cancelled.

        An unreachable cluster is not an error, because the lease expires anyway.
        """
        self.let_go()
        cancellation = Cancellation()
        try:
            await cancellation.shield(self.revoke())
        except errors.LeaseNotFound, errors.Unavailable, errors.Ambiguous, KeyRefused, ClientClosed:
            pass
        except asyncio.CancelledError:
            self._keeper.finish(revocation(self))
            raise
        finally:
            if cancellation.error is not None:
                raise cancellation.error


class LeaseKeeper(BaseKeeper):
    """Grants leases, and has the event loop run the callbacks for losses.

    Args:
      call: the method call() of a client.
      connect: creates the renewer's client. Without it, this keeper shares the renewer of that client.
    """

    def __init__(self, call: SendCall, connect: Callable[[], RenewerClient] | None = None) -> None:
        self.call = call
        if connect is None:
            shared = cast(Any, call).__self__._keeper
            super().__init__(shared.renewer, shared.prefix)
        else:
            super().__init__(Renewer(connect), b"")

    async def grant(
        self, ttl: int, lease_id: int | None, on_lost: Callable[[Lease], object] | None, timeout: float | None
    ) -> Lease:
        calls = grant(ttl, lease_id, timeout, monotonic)
        try:
            request = next(calls)
            while True:
                request = calls.send(await self.call(request))
        except StopIteration as granted:
            held: HeldLease = granted.value
        # Let the renewer's thread detect that the event loop is closed: nobody can release a lock after that.
        self.renewer.orphaned = asyncio.get_running_loop().is_closed
        self.renewer.keep(held)
        return Lease(self, held, on_lost)

    def on_loss(self, ending: Ending, callback: Callable[[], object]) -> None:
        loop = asyncio.get_running_loop()

        def tell() -> None:
            if ending.lost:
                with contextlib.suppress(RuntimeError):  # the loop is closed
                    loop.call_soon_threadsafe(_call, callback)

        ending.listen(tell)

    async def closed(self) -> None:
        """Wait until the renewer's connections are closed. Call close() first."""
        while self.renewer.running:
            await asyncio.sleep(0.002)


_running_callbacks: set[asyncio.Future[Any]] = set()  # the event loop keeps only weak references to tasks


def _call(callback: Callable[[], object]) -> None:
    if inspect.isawaitable(result := callback()):
        _running_callbacks.add(task := asyncio.ensure_future(result))
        task.add_done_callback(_running_callbacks.discard)
