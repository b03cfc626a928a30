"""A dict of the keys under a prefix, for the asyncio client. A task keeps it up to date (kvorum.recipes.view).

async with View(client, "config/") as settings:
    settings[b"color"]                      # reads memory, not the cluster
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Callable
from typing import Self

from kvorum._client.interfaces import AsyncClient, AsyncWatch
from kvorum.core.ending import ClientClosed
from kvorum.core.hello import KeyRefused
from kvorum.errors import Compacted, KvorumError
from kvorum.recipes.view import RETRY_SECONDS, BaseView, Changed, Changes
from kvorum.txn import Key

__all__ = ["View"]


class View(BaseView):
    """A read-only mapping of the keys under a prefix, kept up to date by a watch: kvorum.recipes.View for asyncio.

    `async with` or start() reads all keys.
    """

    def __init__(self, client: AsyncClient, prefix: Key, *, on_change: Changed | None = None) -> None:
        super().__init__(prefix, on_change)
        self._client = client
        self._changed = asyncio.Event()  # replaced after each change
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Read all keys and follow their changes. May be called once."""
        if self._task is not None or self._closed:
            raise RuntimeError("this view was started already")
        responses = await self._read()
        self._task = asyncio.get_running_loop().create_task(self._run(responses))
        self._task.add_done_callback(self._ended)

    async def _read(self) -> AsyncWatch:
        """Read all keys, and start a watch from that revision. If it is compacted meanwhile, read them again."""
        while True:
            await self._announce(self._load(await self._client.get_prefix_response(self._prefix)))
            responses = self._client.watch_prefix_response(self._prefix, **self._watch_options())
            with contextlib.suppress(Compacted):
                await responses.start()
                return responses

    async def _run(self, responses: AsyncWatch) -> None:
        while True:
            try:
                async with responses:
                    async for response in responses:
                        await self._announce(self._follow(response))
            except KeyRefused:  # the watch has already waited for the key
                raise
            except KvorumError:  # if the cause persists, the reload meets it too
                pass
            responses = await self._reload()

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._closed |= self._client._closed or task.cancelled()  # a program that shuts down may cancel all tasks
        self._failure = None if task.cancelled() else task.exception()
        self._wake()

    async def _reload(self) -> AsyncWatch:
        """Read all keys again as soon as a node responds, and return a new watch that continues from that read.

        Raises Refused if the cluster refuses the read, and ClientClosed if the client has been closed.
        """
        refusals: list[float] = []
        while True:
            try:
                return await self._read()
            except KvorumError as error:
                if self._ends_reload(error, refusals):
                    raise
            await asyncio.sleep(RETRY_SECONDS)

    async def _announce(self, changed: Changes) -> None:
        if not changed:
            return
        for callback in self._callbacks:
            try:
                if inspect.isawaitable(result := callback(changed)):
                    await result
            except Exception as error:
                context = {"message": "a View's callback has raised", "exception": error}
                asyncio.get_running_loop().call_exception_handler(context)
        self._announced = self._state.revision
        self._wake()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait(self, revision: int, timeout: float | None = None) -> bool:
        """Wait until the view shows all changes up to `revision`. False after `timeout` seconds, or if it is closed.

        Use the revision of a write under the prefix. For any other, the view may have to wait for the next change.
        """
        return await self.wait_for(lambda _: self._announced >= revision, timeout)

    async def wait_for(self, true: Callable[[Self], bool], timeout: float | None = None) -> bool:
        """Wait until the predicate `true(view)` holds. False after `timeout` seconds, or if the view is closed."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                while not (self._closed or self._holds(true)):
                    await self._changed.wait()
        return self._holds(true)

    async def close(self) -> None:
        """Stop following changes. The view keeps its last state. If an error had ended the view before, raises it."""
        self._closed = True
        self._wake()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
            if not self._task.cancelled():
                with contextlib.suppress(ClientClosed):
                    self._task.result()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
