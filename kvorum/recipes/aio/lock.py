"""The lock of kvorum.recipes.lock, for the asyncio client.

The methods of Lock are no `async def`, so that they see the task that calls them. asyncio.wait_for() and shield() run
the coroutine in another.

Private (docs/python.md).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from kvorum import _waiting
from kvorum.core.interfaces import AsyncClient, KeptLease
from kvorum.recipes.aio.steps import run
from kvorum.recipes.lock import BaseLock, Holder, checking
from kvorum.recipes.owners import Caller
from kvorum.recipes.queue import QueueEntry, abandoning
from kvorum.txn import Key

__all__: list[str] = []


class AsyncHolder(Holder):
    _client: AsyncClient

    def wait_lost(self) -> Coroutine[Any, Any, bool]:
        """Wait until the lock is lost. Returns False if it is released."""
        return _wait_lost(self._entry())

    def check(self) -> Coroutine[Any, Any, None]:
        """Ask the cluster whether the lock is still held. Raises LockLost if not."""
        return run(self._client, checking(self._entry()))


async def _wait_lost(entry: QueueEntry | None) -> bool:
    if entry is None:
        return False
    await _waiting.wait_in_loop(entry.ending)
    return entry.ending.lost


class Hold(AsyncHolder):
    """One acquisition of a lock, from Lock.take(). Any task may use it. An `async with` releases it at the end."""

    def __init__(self, client: AsyncClient, entry: QueueEntry) -> None:
        self._client, self._own = client, entry

    def _entry(self) -> QueueEntry:
        return self._own

    async def release(self) -> bool:
        """Release the lock. False if it had been lost or released. After an error, the release is finished in the
        background."""
        return await run(self._client, self._own.leave(), self._own.abandon, shielded=True)

    async def __aenter__(self) -> Hold:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()


class Lock(BaseLock, AsyncHolder):
    """Like kvorum.recipes.Lock. Tasks may share it. The event loop calls `on_lost`, which may be `async`."""

    def __init__(
        self,
        client: AsyncClient,
        name: Key,
        ttl: int = 60,
        *,
        lease: KeptLease | None = None,
        on_lost: Callable[[Any], object] | None = None,
    ) -> None:
        super().__init__(client._keeper, name, ttl, lease, on_lost)
        self._client = client

    def _caller(self) -> Caller:
        try:
            return asyncio.current_task() or super()._caller()
        except RuntimeError:  # a thread without an event loop
            return super()._caller()

    async def take(self, timeout: float | None = None) -> Hold:
        """Wait for the lock, and return this acquisition of it: `async with await lock.take() as hold`.

        Raises:
          TimeoutError: `timeout` seconds have passed. 0 takes the lock only if it is free.
          LockLost: the lease ended while waiting.
        """
        hold = Hold(self._client, entry := self._new_entry())
        await run(self._client, self._take(entry, timeout, hold), entry.abandon)
        return hold

    def acquire(self, timeout: float | None = None) -> Coroutine[Any, Any, bool]:
        """Wait for the lock. False after `timeout` seconds; 0 takes the lock only if it is free.

        Raises LockLost: the lease ended while waiting.
        """
        entry = self._new_entry()
        return run(self._client, self._acquiring(entry, timeout), entry.abandon)

    def release(self) -> Coroutine[Any, Any, bool]:
        """Release the lock. False if it had been lost. After an error, the release is finished in the background."""
        entry = self._entry()
        return run(self._client, self._release(entry, self._caller()), abandoning(entry), shielded=True)

    async def __aenter__(self) -> Lock:
        await self.acquire()
        self._owners.enter_block(self._caller())
        return self

    async def __aexit__(self, *_: object) -> None:
        entry = self._owners.of_block(self._caller())
        await run(self._client, self._exit(entry, self._caller()), abandoning(entry), shielded=True)
