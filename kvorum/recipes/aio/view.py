"""A dict of the keys under a prefix, for the asyncio client. A task keeps it up to date (kvorum.recipes.view).

async with View(client, "config/") as settings:
    settings[b"color"]                      # reads memory, not the cluster
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import time
from collections.abc import Callable
from typing import Self

from kvorum import etcd_pb2 as pb
from kvorum._client.interfaces import AsyncClient, AsyncWatch
from kvorum.core.api import Request
from kvorum.core.ending import ClientClosed
from kvorum.core.hello import KeyRefused
from kvorum.errors import KvorumError
from kvorum.recipes.view import RETRY_SECONDS, BaseView, Changed, Changes, Load
from kvorum.recipes.view_currency import Check
from kvorum.txn import Key

__all__ = ["View"]


def _ends_task(error: BaseException) -> bool:
    """Whether a callback's exception is meant for the running task or the program, and is no failure of its own."""
    if isinstance(error, asyncio.CancelledError):
        task = asyncio.current_task()
        return task is None or task.cancelling() > 0
    return isinstance(error, KeyboardInterrupt | SystemExit | GeneratorExit)


class View(BaseView):
    """A read-only mapping of the keys under a prefix, kept up to date by a watch: kvorum.recipes.View for asyncio.

    `async with` or start() reads all keys.
    """

    _client: AsyncClient

    def __init__(self, client: AsyncClient, prefix: Key, *, on_change: Changed | None = None) -> None:
        super().__init__(prefix, on_change)
        self._client = client
        self._changed = asyncio.Event()  # replaced after each change
        self._task: asyncio.Task[None] | None = None
        self._checking: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Read all keys and follow their changes. May be called once."""
        if self._task is not None or self._closed:
            raise RuntimeError("this view was started already")
        responses = await self._read()
        self._begin(responses._watch, is_current=True)
        self._task = asyncio.get_running_loop().create_task(self._run(responses))
        self._task.add_done_callback(self._ended)

    async def _read(self) -> AsyncWatch:
        """Read all keys, and start a watch from that revision. If it is compacted meanwhile, read them again."""
        load = Load(self._prefix)
        while True:
            try:
                async for part in self._client.read_stream(load.request):
                    load.add(part)
                await self._announce(self._load(load))
                key, options = self._watch_range()
                responses = self._client.watch_response(key, **options)
                await responses.start()
                return responses
            except KvorumError as error:
                if not load.starts_over(error):
                    raise

    async def _run(self, responses: AsyncWatch) -> None:
        while True:
            try:
                await self._follow_watch(responses)
            except KeyRefused:  # the watch has already waited for the key
                raise
            except KvorumError:  # if the cause persists, the reload meets it too
                pass
            if self._closed:  # a callback has swallowed the cancellation
                return
            responses = await self._reload()
            self._begin(responses._watch, is_current=False)

    async def _follow_watch(self, responses: AsyncWatch) -> None:
        """Apply the watch's responses until it ends, or the cluster has gone back."""
        try:
            async with responses:
                while not self._closed and self._tend():
                    try:
                        async with asyncio.timeout(self._begin_wait()):
                            response = await anext(responses)
                    except TimeoutError:
                        continue
                    except StopAsyncIteration:
                        return
                    await self._announce(self._follow(response))
                    await asyncio.sleep(0)  # a backlog must not stop the other tasks
        finally:
            self._currency = None
            if self._checking is not None:
                self._checking.cancel()
            self._wake()

    def _start_check(self, check: Check, read: Request[pb.RangeResponse]) -> None:
        async def run() -> None:
            try:
                check.revision = (await self._client.call(read)).header.revision
            except KvorumError, ClientClosed:  # the view stays stale, and a lasting refusal ends its watch too
                check.fail(time.monotonic())

        self._checking = asyncio.get_running_loop().create_task(run())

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
        for callback in self._callbacks if changed else ():
            try:
                if inspect.isawaitable(result := callback(changed)):
                    await result
            except BaseException as error:
                if _ends_task(error):
                    raise
                context = {"message": "a View's callback has raised", "exception": error}
                asyncio.get_running_loop().call_exception_handler(context)
        self._announced = self._contents.revision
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
