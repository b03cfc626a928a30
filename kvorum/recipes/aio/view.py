"""A dict of the keys under a prefix, for the asyncio client. A task keeps it up to date (kvorum.recipes.view).

async with View(client, "config/") as settings:
    settings[b"color"]                      # reads memory, not the cluster
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Callable, Mapping

from kvorum.core.interfaces import AsyncClient, AsyncWatch
from kvorum.errors import Ambiguous, Compacted, Unavailable
from kvorum.recipes.view import RETRY_SECONDS, BaseView, Changed
from kvorum.txn import Key

__all__ = ["View"]


class View(BaseView):
    """Like kvorum.recipes.View. `async with` or start() reads all keys."""

    def __init__(self, client: AsyncClient, prefix: Key, *, on_change: Changed | None = None) -> None:
        super().__init__(prefix, on_change)
        self._client = client
        self._changed = asyncio.Event()  # replaced after each change
        self._closed = False
        self._task: asyncio.Task[None] | None = None
        self._untold: tuple[dict[bytes, bytes | None], int] = ({}, 0)

    async def start(self) -> None:
        """Read all keys and follow their changes. May be called once."""
        if self._task is not None or self._closed:
            raise RuntimeError("this view was started already")
        responses = await self._read()
        self._task = asyncio.get_running_loop().create_task(self._run(responses))

    async def _read(self) -> AsyncWatch:
        options = self._begin(await self._client.get_prefix_response(self._prefix))
        await self._run_callbacks()
        responses = self._client.watch_prefix_response(self._prefix, **options)
        await responses.start()
        return responses

    async def _run(self, responses: AsyncWatch) -> None:
        try:
            while True:
                try:
                    async with responses:
                        async for response in responses:
                            self._follow(response)
                            await self._run_callbacks()
                    return  # the client was closed
                except Compacted:
                    responses = await self._reload()
        finally:
            self._closed = True
            self._notify(self.revision)

    async def _reload(self) -> AsyncWatch:
        """After a compaction: read all keys again as soon as a node responds."""
        while True:
            try:
                return await self._read()
            except (Unavailable, Ambiguous):
                await asyncio.sleep(RETRY_SECONDS)

    def _tell(self, changed: dict[bytes, bytes | None], revision: int) -> None:
        self._untold = changed, revision

    async def _run_callbacks(self) -> None:
        changed, revision = self._untold
        for callback in self._callbacks if changed else ():
            if inspect.isawaitable(result := callback(changed)):
                await result
        self._notify(revision)

    def _notify(self, revision: int) -> None:
        self.revision = revision
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait(self, revision: int, timeout: float | None = None) -> bool:
        """Wait until the view shows all changes up to `revision`. False after `timeout` seconds, or if it is closed.

        Use the revision of a write under the prefix. For any other revision, the view may have to wait for the next
        change.
        """
        return await self.wait_for(lambda _: self.revision >= revision, timeout)

    async def wait_for(self, true: Callable[[Mapping[bytes, bytes]], bool], timeout: float | None = None) -> bool:
        """Wait until `true(view)`. False after `timeout` seconds, or if the view is closed."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                while not (self._closed or true(self)):
                    await self._changed.wait()
        return true(self)

    async def close(self) -> None:
        """Stop following changes. The view keeps its last state. If an error had ended the view before, raises it."""
        self._closed = True
        self._notify(self.revision)
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
            if not self._task.cancelled():
                self._task.result()

    async def __aenter__(self) -> View:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
