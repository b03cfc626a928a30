"""The driver (DRIVER.md) of the synchronous Python client. Each call of the client runs in a thread of its own.

`cancel` raises an asynchronous exception in that thread. Python delivers it when the thread next runs, so a call that
waits for a response may get it only after the driver has answered. Python discards an exception that it delivers in a
finalizer, so the driver then raises it again.
"""

from __future__ import annotations

import asyncio
import ctypes
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from typing import Any

import kvorum
from kvorum import recipes, txn
from kvorum.results import WatchResponse
from tests.bindings import python_driver as shared
from tests.bindings.python_driver import Json

WAKE_SECONDS = 0.5


class Interruptible:
    """A call in a thread. `outcome` has what it returned or raised."""

    def __init__(self, function: Callable[[], Any]) -> None:
        self.outcome: Future[tuple[Any, BaseException | None]] = Future()
        self._function = function
        self._armed = threading.Lock()  # whoever takes it first: the interrupt, or the end of the call
        self._ready = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        outcome: tuple[Any, BaseException | None] | None = None
        try:
            self._ready.set()
            try:
                outcome = self._function(), None
            except Exception as error:
                outcome = None, error
            if not self._armed.acquire(False):
                while True:  # the interrupt is on its way, but too late for the call
                    time.sleep(0.001)
        except asyncio.CancelledError as error:
            outcome = outcome or (None, error)
        self.outcome.set_result(outcome)

    def interrupt(self) -> None:
        self._ready.wait()
        if self._armed.acquire(False):
            cancel_thread(self._thread.ident or 0)


def cancel_thread(ident: int) -> None:
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(ident), ctypes.py_object(asyncio.CancelledError))


def repeat_discarded_cancellation(discarded: Any) -> None:
    """For sys.unraisablehook, which runs in the thread of the finalizer."""
    if discarded.exc_type is asyncio.CancelledError:
        threading.Timer(0.01, cancel_thread, [threading.get_ident()]).start()
    else:
        sys.__unraisablehook__(discarded)


class Commands(shared.Commands):
    client_class = kvorum.Client
    recipes = recipes

    async def call(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        call = Interruptible(lambda: method(*args, **kwargs))
        outcome = asyncio.wrap_future(call.outcome)
        try:
            await asyncio.wait([outcome])
        except asyncio.CancelledError:
            call.interrupt()
            await asyncio.wait([outcome], timeout=WAKE_SECONDS)
            if not outcome.done():
                raise
        result, error = outcome.result()
        if error is not None:
            raise error
        return result

    def block(self, handle: str) -> None:
        while handle in self._handles:
            time.sleep(0.05)

    async def start_view(self, make: Callable[[], Any]) -> Any:
        return await self.call(make)

    async def do_stream(self, client: Any, command: Json) -> Json:
        request = txn.range_request(*shared.selection(command), **shared.range_options(command))
        parts = await self.call(list, client.stream(request, timeout=shared.timeout(command)))
        return {"pairs": [shared.pair_json(kv) for part in parts for kv in part.kvs]}

    async def do_watch(self, client: Any, command: Json) -> None:
        def listener(response: WatchResponse | kvorum.KvorumError) -> None:
            if isinstance(response, kvorum.KvorumError):
                self.notify(command, {"error": shared.error_json(response)})
            elif response.events:
                self.notify(command, {"events": [shared.event_json(event) for event in response.events]})

        key, options = shared.selection(command)[0], shared.watch_options(command)
        watch = await self.call(client.add_watch_callback, key, listener, **options)
        self._enders[command["handle"]] = lambda: self.call(client.cancel_watch, watch)

    async def do_observe(self, client: Any, command: Json) -> None:
        """An observer cannot be cancelled from another thread. It ends with its next leader, or with the client."""
        leaders = recipes.Election(client, bytes.fromhex(command["name"])).observe()

        async def notices() -> AsyncIterator[Json]:
            while True:
                leader, error = await asyncio.shield(asyncio.wrap_future(Interruptible(leaders.__next__).outcome))
                if error is not None:
                    raise error
                yield shared.leader_json(leader)

        self._forward(command, notices())


if __name__ == "__main__":
    sys.unraisablehook = repeat_discarded_cancellation
    asyncio.run(shared.main(Commands()))
