"""The recipes of kvorum.recipes for asyncio. Names, arguments and errors are the same; the methods are awaited.

    async with await Lock(client, "locks/report", ttl=10).take() as hold: ...
    async with Election(client, "leader", ttl=5) as election:
        await election.campaign("ada")
    async for leader in election.observe(): ...
    async with View(client, "config/") as settings: ...
    async with await Service(client, "mail").register("10.0.0.7:25"): ...

A property of a synchronous recipe that reads from the cluster is a method here: `await counter.value()`.

If a task is cancelled while it waits in a lock, a campaign, a double barrier or a registration, it rolls back: it
leaves the queue and revokes the recipe's lease. If no node responds within a second, the task ends, and the client
finishes that in the background.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Self

from kvorum import etcd_pb2 as pb
from kvorum._client.aio_steps import run
from kvorum._client.interfaces import AsyncClient, KeptLease
from kvorum._client.iterators import GuardedAsyncGenerator, async_generator_function
from kvorum._client.pacing import Pacer
from kvorum._client.steps import within
from kvorum._connections import waiting
from kvorum.core.ending import ClientClosed
from kvorum.errors import Compacted, KvorumError
from kvorum.recipes.aio.atomic import Update
from kvorum.recipes.aio.lock import Hold, Lock
from kvorum.recipes.aio.view import View
from kvorum.recipes.barrier import BaseBarrier, BaseDoubleBarrier
from kvorum.recipes.counter import BaseCounter
from kvorum.recipes.election import BaseElection, Leader, NotLeading, Observed, leader_in, leader_of, proclaimed_in
from kvorum.recipes.lock import LockLost
from kvorum.recipes.queue import abandoning
from kvorum.recipes.service import RETRY_SECONDS, BaseService, listing, log_failure, log_recovery
from kvorum.recipes.writes import end
from kvorum.txn import Key, to_bytes

__all__ = [
    "Barrier",
    "Counter",
    "DoubleBarrier",
    "Election",
    "Hold",
    "Instance",
    "Leader",
    "Lock",
    "LockLost",
    "NotLeading",
    "Service",
    "Update",
    "View",
]


class Election(BaseElection):
    """A leader election, as one candidate or observer sees it: kvorum.recipes.Election for asyncio.

    The event loop calls `on_lost`, which may be `async`.
    """

    def __init__(
        self,
        client: AsyncClient,
        name: Key,
        ttl: int = 60,
        *,
        lease: KeptLease | None = None,
        on_lost: Callable[[Election], object] | None = None,
    ) -> None:
        super().__init__(client._keeper, name, ttl, lease, on_lost)
        self._client = client

    async def campaign(self, value: Key, timeout: float | None = None) -> bool:
        """Campaign with this value and wait until elected. After `timeout` seconds, withdraw and return False.

        Raises NotLeading: the lease ended while waiting.
        """
        entry = self._new_entry()
        return await run(self._client, self._campaign(entry, value, timeout), entry.abandon)

    async def proclaim(self, value: Key) -> None:
        """Change the value that this leader has published. Raises NotLeading if this candidate does not lead."""
        await run(self._client, self._proclaim(value))

    async def resign(self) -> None:
        """Give up the leadership. Does nothing if this candidate does not lead."""
        entry = self._entry
        await run(self._client, self._resign(entry), abandoning(entry), shielded=True)

    async def wait_lost(self) -> bool:
        """Wait until the leadership is lost. Returns False after a resignation."""
        if (entry := self._entry) is None:
            return False
        await waiting.wait_in_loop(entry.ending)
        return entry.ending.lost

    async def leader(self) -> Leader | None:
        """The current leader, or None."""
        return leader_of(await self.leader_response())

    def leader_response(self) -> Coroutine[Any, Any, pb.RangeResponse]:
        """The RangeResponse that has the current leader's key, or no key if there is no leader."""
        return self._client.call(self._look())

    @async_generator_function
    def observe(self) -> AsyncGenerator[Leader]:
        """Yield the current leader, then every new leader and every new value that a leader proclaims. Never ends.

        A leader that resigns before it was read may be left out. The iterator can be read on after a cancellation.
        """
        return GuardedAsyncGenerator(partial(self._observe, Observed(), leader_in), restarts=True)

    @async_generator_function
    def observe_response(self) -> AsyncGenerator[pb.RangeResponse]:
        """Yield the same leaders and values as observe(), each as a RangeResponse with one key."""
        return GuardedAsyncGenerator(partial(self._observe, Observed(), lambda found: found), restarts=True)

    async def _observe(self, observed: Observed, convert: Callable[[pb.RangeResponse], Any]) -> AsyncGenerator[Any]:
        """Yield each new leader and value, passed through `convert`. `observed` filters out repetitions.

        Waits for a leader, watches its key until the key is deleted or the watch is compacted, and starts over.
        """
        pacer = Pacer()
        while True:
            found = await run(self._client, self._await_leader())
            if observed.is_new(found):
                yield convert(found)
            start = found.header.revision + 1
            with suppress(Compacted):
                async with self._client.watch_response(found.kvs[0].key, start_revision=start) as responses:
                    async for response in responses:
                        proclaimed, gone = proclaimed_in(response)
                        for value in filter(observed.is_new, proclaimed):
                            yield convert(value)
                            if pacer.is_due():
                                await asyncio.sleep(0)
                        if gone:
                            break

    async def close(self) -> None:
        """Resign if this candidate leads, and withdraw if its campaign is still waiting."""
        entry = self._entry
        await run(self._client, self._close(entry), abandoning(entry), shielded=True)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Barrier(BaseBarrier):
    """A barrier that is closed as long as its key exists: kvorum.recipes.Barrier for asyncio."""

    def __init__(self, client: AsyncClient, name: Key) -> None:
        super().__init__(name)
        self._client = client

    async def hold(self, lease: KeptLease | int | None = None) -> bool:
        """Close the barrier, until release() or until the `lease` ends. False if it was closed already."""
        return await self._client.call(self._hold(lease))

    async def release(self) -> None:
        """Open the barrier: all waiting processes continue. A cancellation waits for that, or for the timeout."""
        # The key may have no lease, and a release in the background could open the next hold.
        await run(self._client, self._release(), shielded=True, patient=True)

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait until the barrier is open. False after `timeout` seconds."""
        return await run(self._client, within(timeout, self._wait))


class DoubleBarrier(BaseDoubleBarrier):
    """One of `count` participants that begin and end together: kvorum.recipes.DoubleBarrier for asyncio.

    A task that is cancelled while it enters has not entered.
    """

    def __init__(self, client: AsyncClient, name: Key, count: int, lease: KeptLease) -> None:
        super().__init__(client._keeper, name, count, lease)
        self._client = client

    async def enter(self, timeout: float | None = None) -> bool:
        """Enter, and wait until `count` participants have entered. After `timeout` seconds, leave and return False."""
        return await run(self._client, *self._entering(timeout))

    async def leave(self, timeout: float | None = None) -> bool:
        """Leave, and wait until all participants have left.

        Returns False after `timeout` seconds. The caller has left regardless.
        """
        return await run(self._client, within(timeout, self._leave), abandoning(self._entry))


class Counter(BaseCounter):
    """A number that many clients add to: kvorum.recipes.Counter for asyncio.

    If a task is cancelled during add(), the addition may or may not be applied.
    """

    def __init__(self, client: AsyncClient, name: Key) -> None:
        super().__init__(name)
        self._client = client

    async def value(self) -> int:
        """The counter's current value. Raises ValueError if the key holds no number."""
        return await run(self._client, self._value())

    async def add(self, amount: int = 1) -> int:
        """Add `amount` and return the new value. If this raises Ambiguous, the addition may have been applied."""
        return await run(self._client, self._add(amount))


class Service(BaseService):
    """Service discovery: kvorum.recipes.Service for asyncio."""

    def __init__(self, client: AsyncClient, name: Key, *, root: Key = "services/") -> None:
        super().__init__(name, root)
        self._client = client

    async def register(self, address: Key, *, metadata: Key = b"", ttl: int = 10) -> Instance:
        """Register and return an Instance, which stays registered until it is closed or its process dies.

        Clients see its address and `metadata`. The instance registers again if its key or its lease is lost. A dead one
        disappears after `ttl` seconds.
        """
        instance = Instance(self._client, self.prefix + to_bytes(address), metadata, ttl)
        await instance._register()
        return instance

    async def instances(self) -> dict[bytes, bytes]:
        """The address and metadata of every live instance."""
        return await run(self._client, self._instances())

    def view(self) -> View:
        """A View from the address of each live instance to its metadata, which a watch keeps up to date."""
        return View(self._client, self.prefix)


class Instance:
    """One registered instance of a service. Returned by Service.register()."""

    def __init__(self, client: AsyncClient, key: bytes, metadata: Key, ttl: int) -> None:
        self._client = client
        self.key = key
        self._metadata = metadata
        self._ttl = ttl
        self._lease: KeptLease | None = None
        self._task: asyncio.Task[None] | None = None

    async def _register(self) -> None:
        lease = self._lease = await run(
            self._client, listing(self._client._keeper, self.key, self._metadata, self._ttl)
        )
        self._client._keeper.on_loss(lease._ending, self._lost)

    def _lost(self) -> None:
        """Start a task that registers again after the loss of the lease, unless the instance was closed since."""
        if self._lease is not None:
            self._task = asyncio.get_running_loop().create_task(self._again())

    async def _again(self) -> None:
        """Register the instance again, and retry until that succeeds or the client is closed."""
        failure = None
        while True:
            try:
                await self._register()
                log_recovery(self.key, failure)
                return
            except ClientClosed:
                return
            except KvorumError as error:
                failure = log_failure(self.key, error, failure)
                await asyncio.sleep(RETRY_SECONDS)

    async def close(self) -> None:
        """Remove the instance from the service."""
        try:
            if self._task is not None:
                self._task.cancel()  # an interrupted registration undoes itself
                await asyncio.wait([self._task])
        finally:
            lease = self._lease
            self._lease = None
            if lease is not None:
                await run(self._client, end(self._client._keeper, lease), shielded=True)

    async def __aenter__(self) -> Instance:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
