"""Runs a recipe with the asyncio client, and rolls it back when its task is cancelled.

A recipe is a generator that yields *steps*, such as requests and waits (kvorum._client.steps). A step is *shielded* if
a cancellation does not interrupt it.

A write is always shielded: the task waits for the response, so that the recipe can undo the write. But a cancelled task
waits only briefly (kvorum._client.cancellation). After that, the cancellation is raised in every step, as a
KeyboardInterrupt may be in the synchronous client, and the rest of the cleanup is left to the lease renewer.

Until then, it is raised in the recipe once. During a read or a wait, it is raised immediately. During a write, it is
raised in place of the next step. That next step must therefore not be a cleanup step: a recipe yields None before it
starts to clean up. All later steps are shielded, so a second cancellation does not interrupt the cleanup. The exception
is a Pause, which raises the cancellation again, so that a cancelled task repeats no write.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

from kvorum._client.cancellation import Cancellation
from kvorum._client.interfaces import AsyncClient
from kvorum._client.steps import (
    WAKE_SECONDS,
    Blocking,
    CallDeadline,
    Deadline,
    Grant,
    NextPart,
    Pause,
    Step,
    Steps,
    WatchOnce,
)
from kvorum.core.api import Request
from kvorum.core.ending import ClientClosed, Ending
from kvorum.errors import Unreachable


async def run[T](
    client: AsyncClient,
    steps: Steps[T],
    undo: Callable[[], None] | None = None,
    *,
    shielded: bool = False,
    patient: bool = False,
) -> T:
    """Run a recipe in this task, and return its result. Before any exception is raised, `undo` is called.

    If the task is cancelled, raises CancelledError when the recipe has ended.

    Args:
      shielded: a cancellation does not stop the recipe, for recipes that only clean up.
      patient: a cancelled task waits for each shielded step until its timeout, for a cleanup that nobody else finishes.
    """
    try:
        return await _run(client, steps, shielded, Cancellation(patient=patient))
    except BaseException:
        if undo is not None:
            undo()
        raise


async def _run[T](client: AsyncClient, steps: Steps[T], shielded: bool, cancellation: Cancellation) -> T:
    """Perform each step that the recipe yields, send it the result or the error, and return the recipe's result.

    A cancellation is recorded, thrown into the recipe as the module's docstring describes, and raised to the caller
    when the recipe has ended.
    """
    resume: Callable[[Any], Step] = steps.send
    outcome: Any = None
    deadline = Deadline()
    while True:
        try:
            step = resume(outcome)
        except StopIteration as done:
            if cancellation.error is not None:
                raise cancellation.error from None
            returned: T = done.value
            return returned
        except Exception as error:
            if cancellation.error is not None:
                raise cancellation.error from error
            raise
        # Raise a remembered cancellation in the recipe, in place of this step. Its cleanup steps are shielded.
        if cancellation.error is not None and (not shielded or isinstance(step, Pause)):
            shielded = True
            resume = steps.throw
            outcome = cancellation.error
            continue
        deadline = step if isinstance(step, Deadline) else deadline
        try:
            if shielded or _changes(step):
                outcome = await cancellation.shield(_do(client, step, deadline))
            else:
                outcome = await _do(client, step, deadline)
            resume = steps.send
        except GeneratorExit:  # the task is destroyed, and can await nothing more
            raise
        except BaseException as error:
            resume = steps.throw
            outcome = error
            if isinstance(error, asyncio.CancelledError):
                cancellation.record(error)
            if cancellation.error is not None and not shielded:  # a write that failed while the task was cancelled
                shielded = True
                outcome = cancellation.error


def _changes(step: Step) -> bool:
    return isinstance(step, Grant) or (isinstance(step, Request) and not step.idempotent)


async def _do(client: AsyncClient, step: Step, deadline: Deadline) -> Any:
    if isinstance(step, Request):
        return await client.call(deadline.limited(step, client.timeout))
    if isinstance(step, NextPart):
        step.parts = step.parts or client.read_stream(step.request)
        return await anext(step.parts, None)
    if isinstance(step, Blocking):
        return await asyncio.to_thread(step.function)
    if isinstance(step, Grant):
        return await client.lease(step.ttl, timeout=deadline.limit(step.timeout or client.timeout))
    if isinstance(step, CallDeadline):
        return step.under(deadline, client.timeout)
    if isinstance(step, Pause):
        await asyncio.sleep(step.seconds)
    if isinstance(step, WatchOnce):
        return await _watch_once(client, step, deadline)
    return None


async def _watch_once(client: AsyncClient, step: WatchOnce, deadline: Deadline) -> Any:
    """Start a watch and return its first response, or None when the step's time is up or its lock or lease has ended.

    `deadline` limits only the creation of the watch.
    """
    responses = client.watch_response(step.key, **step.options)
    try:
        async with asyncio.timeout(None if deadline == Deadline() else deadline.limit(math.inf)):
            await responses.start()
    except TimeoutError:
        raise Unreachable("the watch was not created in time") from None
    async with responses:
        # Waiters do not poll, or the time of a queue's tasks would grow with the square of their number.
        wake_seconds = WAKE_SECONDS if step.requests_progress else math.inf
        for seconds in step.slices(wake_seconds):
            try:
                async with _timeout(seconds, step.ending):
                    return await anext(responses)
            except TimeoutError:
                if step.requests_progress:
                    client.request_progress()
            except StopAsyncIteration:
                raise ClientClosed() from None
    return None


@asynccontextmanager
async def _timeout(seconds: float, ending: Ending | None) -> AsyncIterator[None]:
    """Raise TimeoutError in the block after `seconds`, which may be infinite, or when `ending` happens."""
    loop = asyncio.get_running_loop()
    ending = ending or Ending()
    is_waiting = True

    def expire() -> None:
        if is_waiting and not timeout.expired():
            timeout.reschedule(loop.time())

    def notify() -> None:  # in any thread
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(expire)

    async with asyncio.timeout(None if seconds == math.inf else seconds) as timeout:
        try:
            ending.listen(notify)
            yield
        finally:
            is_waiting = False
            ending.forget(notify)
