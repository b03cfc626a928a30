"""The atomic update of kvorum.recipes.atomic for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from kvorum._client.aio_steps import run
from kvorum._client.interfaces import AsyncClient
from kvorum.recipes.atomic import BaseUpdate, Budget, Pair
from kvorum.txn import Key, to_bytes

__all__ = ["Update"]

GRACE_SECONDS = 0.1
"""How long after the deadline the function is cancelled. A read fails before that, and its error names the cause."""


class Update(BaseUpdate):
    """The keys as the function of Client.update() sees them: kvorum.recipes.Update for asyncio.

    Only get() is awaited, and several may be in flight.
    """

    def __init__(self, client: AsyncClient, budget: Budget) -> None:
        super().__init__(budget)
        self._client = client

    async def get(self, key: Key) -> Pair:
        """(value, KVMetadata) of a key, or (None, None). A key that this run has put has version and revisions 0.

        After a failed read, the run writes nothing, even if the function catches the error.
        """
        return await run(self._client, self._get(to_bytes(key)))

    async def _call[T](self, function: Callable[[Update], Awaitable[T]]) -> T:
        """Await the function, and cancel it after the deadline."""
        limit = asyncio.timeout(self._budget.left() + GRACE_SECONDS)
        try:
            async with limit:
                return await function(self)
        except TimeoutError as error:
            if limit.expired():
                raise self._budget.exceeded() from error
            raise


async def run_update[T](client: AsyncClient, function: Callable[[Update], Awaitable[T]], timeout: float | None) -> T:
    """Client.update()."""
    budget = Budget(client.timeout if timeout is None else timeout)
    keys: list[bytes] = []
    while True:
        update = Update(client, budget)
        await run(client, update._prefetch(keys))
        try:
            result = await update._call(function)
        except Exception:
            if not update._is_compacted:
                raise
        finally:
            update._end()
        if await run(client, update._finish()):
            return result
        keys = update._compared_keys
