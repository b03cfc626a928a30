"""Runs the connection listeners of the asyncio client in its event loop."""

from __future__ import annotations

import asyncio
import inspect

from kvorum._client.connection_state import Subscription


class TaskSubscription(Subscription):
    """Calls the listener in a task of the running event loop, and awaits its result before the next call."""

    _task: asyncio.Task[None] | None = None

    def wake(self) -> None:
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._tell())

    async def _tell(self) -> None:
        while (is_connected := self._next()) is not None:
            try:
                if inspect.isawaitable(result := self._listener(is_connected)):
                    await result
            except asyncio.CancelledError, KeyboardInterrupt, SystemExit, GeneratorExit:
                raise
            except BaseException as error:
                context = {"message": "a connection listener has raised an exception", "exception": error}
                asyncio.get_running_loop().call_exception_handler(context)
