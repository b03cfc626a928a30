"""The steps of a recipe. Each recipe is written once, as a generator of steps, and runs with either client.

The generator yields a step and gets its result. If the step fails, the error is raised at the `yield`.

    step        result
    Request     the response to the call (kvorum.core.api)
    Grant       a Lease that the client keeps alive
    WatchOnce   the first WatchResponse, or None after the timeout or the ending
    NextPart    the next part of a streamed response, or None after the last
    Blocking    the result of a function that blocks
    Pause       nothing, after a delay
    None        nothing. If the asyncio task was cancelled during the step before, the cancellation is raised here

run() runs the steps with the synchronous client, and kvorum.recipes.aio.steps.run() with the asyncio client. An error,
a KeyboardInterrupt or a cancellation is raised at the `yield` where the recipe waits. The recipe then rolls back: the
steps that it yields in its `finally` still run. An asynchronous exception can also come between two steps, where the
recipe does not see it. So a recipe that holds a key passes a function `undo` to run(), which must not wait.

Private (docs/python.md).
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Generator, Iterator
from time import monotonic
from typing import Any, NamedTuple, TypeVar

from kvorum import errors
from kvorum.core import api
from kvorum.core.api import Request
from kvorum.core.ending import ClientClosed, Ending
from kvorum.core.interfaces import KeptLease, SyncClient
from kvorum.core.watch import WatchOptions
from kvorum.errors import WatchTimedOut

__all__: list[str] = []

T = TypeVar("T")

WAKE_SECONDS = 0.2
"""How often a wait for an event looks at its ending. Python also delivers an asynchronous exception only then."""


class Grant(NamedTuple):
    """Grant a lease of `ttl` seconds and keep it alive."""

    ttl: int


class WatchOnce(NamedTuple):
    """Start a watch and wait `timeout` seconds for its first response. None waits forever."""

    key: bytes
    timeout: float | None
    options: WatchOptions
    ending: Ending | None = None

    def slices(self) -> Iterator[float]:
        """The seconds to wait, in parts."""
        until = monotonic() + (math.inf if self.timeout is None else self.timeout)
        while self.ending is None or not self.ending.happened:
            left = max(0.0, until - monotonic())
            yield min(left, WAKE_SECONDS)
            if left <= WAKE_SECONDS:
                return


class NextPart:
    """Read on in the response to a streaming request: yield the same object for each part. Drop it to stop early."""

    def __init__(self, request: Request[Any]) -> None:
        self.request = request
        self.parts: Any = None  # the client's iterator


class Blocking(NamedTuple):
    """Call a function that may block for long. The asyncio client calls it in a thread."""

    function: Callable[[], Any]


class Pause(NamedTuple):
    seconds: float


Step = Request[Any] | Grant | WatchOnce | NextPart | Blocking | Pause | None
Steps = Generator[Step, Any, T]


def run(client: SyncClient, steps: Steps[T], undo: Callable[[], None] | None = None) -> T:
    """Run a recipe in this thread, and return its result. Calls `undo` before it raises."""
    try:
        return _run(client, steps)
    except BaseException:
        if undo is not None:
            undo()
        raise


def _run(client: SyncClient, steps: Steps[T]) -> T:
    resume, what = steps.send, None
    while True:
        try:
            step = resume(what)
        except StopIteration as done:
            returned: T = done.value
            return returned
        try:
            resume, what = steps.send, _do(client, step)
        except BaseException as error:
            resume, what = steps.throw, error


def _do(client: SyncClient, step: Step) -> Any:
    if isinstance(step, Request):
        return client.call(step)
    if isinstance(step, NextPart):
        step.parts = step.parts or client.read_stream(step.request)
        return next(step.parts, None)
    if isinstance(step, Blocking):
        return step.function()
    if isinstance(step, Grant):
        return client.lease(step.ttl)
    if isinstance(step, WatchOnce):
        return _watch_once(client, step)
    if isinstance(step, Pause):
        time.sleep(step.seconds)
    return None


def _watch_once(client: SyncClient, step: WatchOnce) -> Any:
    responses: Any
    responses, cancel = client.watch_response(step.key, **step.options)
    try:
        for seconds in step.slices():
            with contextlib.suppress(WatchTimedOut):
                return responses.get(seconds)
    except StopIteration:  # must not be thrown into the recipe's generator
        raise ClientClosed() from None
    finally:
        cancel()
    return None


def end(lease: KeptLease) -> Steps[None]:
    """Revoke a lease that the recipe has granted. An unreachable cluster is not an error: the lease expires anyway."""
    lease.let_go()
    with contextlib.suppress(errors.LeaseNotFound, errors.Unavailable, errors.Ambiguous, ClientClosed):
        yield api.revoke_lease(lease.id)
