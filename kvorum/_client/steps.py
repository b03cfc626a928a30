"""The steps of a recipe. Each recipe is written once, as a generator of steps, and runs with either client.

The generator yields a step and gets its result. If the step fails, the error is raised at the `yield`.

    step          result
    Request       the response to the call (kvorum.core.api)
    Grant         a Lease that the client keeps alive
    WatchOnce     the first WatchResponse, or None after the timeout or when the step's lock or lease has ended
    NextPart      the next part of a streamed response, or None after the last
    Blocking      the result of a function that blocks
    Pause         nothing, after a delay
    Deadline      nothing. The later steps fail if they have not ended by then
    CallDeadline  the monotonic time at which a call times out
    None          nothing. If the asyncio task was cancelled during the step before, the cancellation is raised here

run() runs the steps with the synchronous client, and kvorum._client.aio_steps.run() with the asyncio client. An error,
a KeyboardInterrupt or a cancellation is raised at the `yield` where the recipe waits. The recipe then rolls back: the
steps that it yields in its `finally` still run. An asynchronous exception can also come between two steps, where the
recipe does not see it. So a recipe that holds a key passes a function `undo` to run(), which must not wait.
"""

from __future__ import annotations

import contextlib
import logging
import math
import time
from collections.abc import Callable, Generator, Iterator
from time import monotonic
from typing import Any, NamedTuple, TypeVar

from kvorum._client.interfaces import SyncClient
from kvorum.core.api import Request
from kvorum.core.call import with_grace
from kvorum.core.ending import ClientClosed, Ending
from kvorum.core.watch import WatchOptions
from kvorum.errors import Code, KvorumError, WatchTimedOut

T = TypeVar("T")
logger = logging.getLogger("kvorum.recipes")

PAUSE_SECONDS = 0.1
"""The delay before a recipe repeats a request in an outage."""
WAKE_SECONDS = 0.2
"""How often a thread in a WatchOnce step wakes up to check whether its lock or lease has ended.

An exception that another thread injects into the waiting thread is also delivered only then.
"""


class Grant(NamedTuple):
    """A step that grants a lease of `ttl` seconds and keeps it alive."""

    ttl: int
    timeout: float | None = None


class WatchOnce(NamedTuple):
    """A step that starts a watch and waits for its first response, until the monotonic time `until`.

    `ending` is the end of a lock or a lease. When that happens, the wait stops early.
    """

    key: bytes
    until: float
    options: WatchOptions
    ending: Ending | None = None
    requests_progress: bool = False
    """Whether to request a progress notification while no event comes. The step then returns that notification."""

    def slices(self, seconds_max: float = WAKE_SECONDS) -> Iterator[float]:
        """Divide the wait into short ones, and yield the timeout of each, which is at most `seconds_max`.

        Stops at the time `until`, or when `ending` has happened.
        """
        while self.ending is None or not self.ending.happened:
            left = max(0.0, self.until - monotonic())
            yield min(left, seconds_max)
            if left <= seconds_max:
                return


class NextPart:
    """A step that reads the next part of a streamed response.

    Yield the same object for each part. Drop it to stop early.
    """

    def __init__(self, request: Request[Any]) -> None:
        self.request = request
        self.parts: Any = None  # the client's iterator


class Blocking(NamedTuple):
    """A step that calls a function that may block for long. The asyncio client calls it in a thread."""

    function: Callable[[], Any]


class Pause(NamedTuple):
    seconds: float


class Deadline(NamedTuple):
    at: float = math.inf
    """The time by which all later steps must have ended, as a value of time.monotonic()."""

    @classmethod
    def of(cls, timeout: float) -> Deadline:
        """The deadline of a method that begins now and waits `timeout` seconds for other clients, plus some grace."""
        return cls(monotonic() + with_grace(timeout))

    def limit(self, seconds: float) -> float:
        """A step's timeout of `seconds`, shortened if it would end after the deadline."""
        return min(seconds, max(self.at - monotonic(), 0.001))

    def limited(self, request: Request[T], default_seconds: float) -> Request[T]:
        return request._replace(timeout=self.limit(request.timeout or default_seconds))


class CallDeadline(NamedTuple):
    """A step that returns the monotonic time at which a call times out.

    `began` is the monotonic time of the call's start. A `timeout` of None is the client's.
    """

    began: float
    timeout: float | None = None

    def under(self, deadline: Deadline, default_seconds: float) -> float:
        return min(deadline.at, self.began + (self.timeout or default_seconds))


Step = Request[Any] | Grant | WatchOnce | NextPart | Blocking | Pause | Deadline | CallDeadline | None
Steps = Generator[Step, Any, T]


def within(timeout: float | None, wait: Callable[[float], Steps[bool]]) -> Steps[bool]:
    """Run the steps of `wait` with a timeout. `wait` gets the monotonic time at which to give up and return False.

    If the cluster is unreachable until that time, the error is raised. Returning False would wrongly say that another
    client holds the lock or the barrier.
    """
    if timeout is None:
        return (yield from wait(math.inf))
    began = monotonic()
    yield Deadline.of(timeout)
    return (yield from wait(began + timeout))


def is_outage(error: KvorumError) -> bool:
    """Whether the error means that the cluster was unavailable, so that the client has retried until its timeout.

    Other errors are returned without a retry, and a repeated request would get them again.
    """
    return error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)


def run[T](client: SyncClient, steps: Steps[T], undo: Callable[[], None] | None = None) -> T:
    """Run a recipe in this thread, and return its result. Calls `undo` before it raises."""
    try:
        return _run(client, steps)
    except BaseException:
        if undo is not None:
            undo()
        raise


def _run[T](client: SyncClient, steps: Steps[T]) -> T:
    """Perform each step that the recipe yields, send it the result or the error, and return the recipe's result."""
    resume = steps.send
    outcome = None
    deadline = Deadline()
    while True:
        try:
            step = resume(outcome)
        except StopIteration as done:
            returned: T = done.value
            return returned
        deadline = step if isinstance(step, Deadline) else deadline
        try:
            resume = steps.send
            outcome = _do(client, step, deadline)
        except BaseException as error:
            resume = steps.throw
            outcome = error


def _do(client: SyncClient, step: Step, deadline: Deadline) -> Any:
    if isinstance(step, Request):
        return client.call(deadline.limited(step, client.timeout))
    if isinstance(step, NextPart):
        step.parts = step.parts or client.read_stream(step.request)
        return next(step.parts, None)
    if isinstance(step, Blocking):
        return step.function()
    if isinstance(step, Grant):
        return client.lease(step.ttl, timeout=deadline.limit(step.timeout or client.timeout))
    if isinstance(step, CallDeadline):
        return step.under(deadline, client.timeout)
    if isinstance(step, WatchOnce):
        return _watch_once(client, step, deadline)
    if isinstance(step, Pause):
        time.sleep(step.seconds)
    return None


def _watch_once(client: SyncClient, step: WatchOnce, deadline: Deadline) -> Any:
    """Start a watch and return its first response, or None when the step's time is up or its lock or lease has ended.

    `deadline` limits only the creation of the watch.
    """
    responses = client._start_watch(step.key, step.options, deadline.limit(client.timeout))
    try:
        for seconds in step.slices():
            with contextlib.suppress(WatchTimedOut):
                return responses.get(seconds)
            if step.requests_progress:
                client.request_progress()
    except StopIteration:  # must not be thrown into the recipe's generator
        raise ClientClosed() from None
    finally:
        responses.cancel()
    return None
