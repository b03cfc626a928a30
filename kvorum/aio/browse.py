"""history(), ls() and du() of the asyncio client. kvorum.core.browse has their logic."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import TypeVar

from kvorum._client.iterators import guarded_async
from kvorum._client.pacing import Pacer
from kvorum.core import browse
from kvorum.core.api import Request
from kvorum.core.browse import DiskUsage, History, Plan, Usage
from kvorum.errors import KvorumError
from kvorum.txn import Key

T = TypeVar("T")


class BrowseMethods(ABC):
    @abstractmethod
    async def call(self, request: Request[T]) -> T: ...

    async def history(
        self, key: Key, *, limit: int = browse.VERSIONS, revision: int = 0, timeout: float | None = None
    ) -> History:
        """The versions of a key, newest first. See kvorum.Client.history()."""
        return browse.joined([page async for page in self._pages(browse.history_pages(key, revision, limit, timeout))])

    @guarded_async
    async def ls(
        self, prefix: Key = b"", *, separator: Key = b"/", timeout: float | None = None
    ) -> AsyncGenerator[bytes]:
        """Iterate over the keys and folders one level below `prefix`. See kvorum.Client.ls()."""
        pacer = Pacer()
        async with aclosing(self._pages(browse.list_pages(prefix, separator, timeout))) as pages:
            async for page in pages:
                for name in page.names:
                    if pacer.is_due():
                        await asyncio.sleep(0)
                    yield name

    async def du(
        self,
        prefix: Key = b"",
        *,
        separator: Key = b"/",
        limit: int = browse.CHILDREN,
        largest: int = browse.LARGEST,
        on_child: Callable[[Usage], object] | None = None,
        progress: Callable[[int, int], object] | None = None,
        timeout: float | None = None,
    ) -> DiskUsage:
        """The space that the children of `prefix` occupy. See kvorum.Client.du()."""
        totals = browse.UsageTotals(prefix, limit, largest, on_child, progress)
        async with aclosing(self._pages(browse.usage_pages(prefix, separator, largest, timeout))) as pages:
            async for page in pages:
                totals.add(page)
        return totals.finish()

    async def _pages(self, plan: Plan[T]) -> AsyncGenerator[T]:
        """Run `plan`, a generator that yields both requests and pages of results. Each request is sent, and its
        response or error goes back into `plan`. Each page is yielded."""
        try:
            step = next(plan)
            while True:
                if not isinstance(step, Request):
                    yield step
                    step = next(plan)
                    continue
                try:
                    response = await self.call(step)
                except KvorumError as error:
                    step = plan.throw(error)
                else:
                    step = plan.send(response)
        except StopIteration:
            return
