"""The lock of kvorum.recipes.lock, for the asyncio client."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Self

from kvorum._client.aio_steps import run
from kvorum._client.interfaces import AsyncClient, KeptLease
from kvorum._connections import waiting
from kvorum.recipes.lock import BaseLock, Holder, checking
from kvorum.recipes.owners import Owner, required
from kvorum.recipes.queue import QueueEntry
from kvorum.txn import Key

_Find = Callable[[], QueueEntry | None]


def _coroutine_function[F: Callable[..., Coroutine[Any, Any, Any]]](function: F) -> F:
    """Mark a function that returns a coroutine, so that `inspect` reports it as an `async def`.

    Frameworks await only such functions. A Lock's methods cannot be a real `async def`, because they must identify the
    calling task, and asyncio.shield() and create_task() run a coroutine's body in another task.
    """
    return inspect.markcoroutinefunction(function)


class AsyncHolder(Holder):
    _client: AsyncClient

    def _finder(self) -> _Find:
        """A function that returns the acquisition of the task that calls this method, even if another task calls it."""
        return self._entry

    @_coroutine_function
    def wait_lost(self) -> Coroutine[Any, Any, bool]:
        """Wait until the lock is lost. Returns False if it is released."""
        return self._wait_lost(self._finder())

    async def _wait_lost(self, find: _Find) -> bool:
        if (entry := find()) is None:
            return False
        await waiting.wait_in_loop(entry.ending)
        return entry.ending.lost

    @_coroutine_function
    def check(self) -> Coroutine[Any, Any, None]:
        """Ask the cluster whether the lock is still held. Raises LockLost if not."""
        return self._check(self._finder())

    async def _check(self, find: _Find) -> None:
        await run(self._client, checking(find()))


class Hold(AsyncHolder):
    """One acquisition of a lock, from Lock.take(). Any task may use it. An `async with` releases it at the end."""

    def __init__(self, client: AsyncClient, entry: QueueEntry) -> None:
        self._client = client
        self._own = entry

    def _entry(self) -> QueueEntry:
        return self._own

    async def release(self) -> bool:
        """Release the lock. False if it had been lost or released.

        After an error, the release is finished in the background.
        """
        return await run(self._client, self._own.leave(), self._own.abandon, shielded=True)

    async def __aenter__(self) -> Hold:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()


class Lock(BaseLock, AsyncHolder):
    """A distributed lock: kvorum.recipes.Lock for asyncio.

    Tasks may share it. An acquisition belongs to the task that calls acquire(), even if another task awaits the result.
    The event loop calls `on_lost`, which may be `async`.
    """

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

    def _caller(self) -> Owner:
        try:
            return asyncio.current_task() or super()._caller()
        except RuntimeError:  # a thread without an event loop
            return super()._caller()

    def _finder(self) -> _Find:
        return partial(self._owners.find, self._caller())

    async def take(self, timeout: float | None = None) -> Hold:
        """Wait for the lock, and return this acquisition of it: `async with await lock.take() as hold`.

        Raises:
          TimeoutError: `timeout` seconds have passed. 0 takes the lock only if it is free.
          LockLost: the lease ended while waiting.
        """
        hold = Hold(self._client, entry := self._new_entry())
        await run(self._client, self._take(entry, timeout, hold), entry.abandon)
        return hold

    @_coroutine_function
    def acquire(self, timeout: float | None = None) -> Coroutine[Any, Any, bool]:
        """Wait for the lock. False after `timeout` seconds; 0 takes the lock only if it is free.

        Raises LockLost: the lease ended while waiting.
        """
        entry = self._new_entry()
        return run(self._client, self._acquire(self._caller(), entry, timeout), entry.abandon)

    @_coroutine_function
    def release(self) -> Coroutine[Any, Any, bool]:
        """Release this task's acquisition. False if it had been lost.

        After an error of the cluster, the release is finished in the background.

        Raises RuntimeError: this task has no acquisition.
        """
        return self._run_release(self._caller())

    async def _run_release(self, owner: Owner) -> bool:
        entry = required(self._owners.find(owner))
        return await run(self._client, self._release(owner, entry), entry.abandon, shielded=True)

    async def __aenter__(self) -> Self:
        self._owners.refuse_nested_block(self._caller())
        await self.acquire()
        self._owners.enter_block(self._caller())
        return self

    async def __aexit__(self, *_: object) -> None:
        owner = self._owners.end_block(self._caller())
        entry = self._owners.own(owner)
        if entry is not None and entry.granted:  # not released inside the block
            await self._run_release(owner)

    def _report_loss(self, entry: QueueEntry) -> asyncio.Task[None]:
        async def report() -> None:
            with self._owners.lend(self._caller(), entry):
                result = self._call_on_lost(self)
                if inspect.isawaitable(result):
                    await result

        # Eager, so that a shutdown cannot cancel the task before it has called on_lost.
        task = asyncio.Task(report(), loop=asyncio.get_running_loop(), eager_start=True)
        task.add_done_callback(_raise_failure)
        return task


def _raise_failure(task: asyncio.Task[None]) -> None:
    """Pass a task's exception to the event loop's handler now, rather than when the task is collected."""
    if not task.cancelled():
        task.result()
