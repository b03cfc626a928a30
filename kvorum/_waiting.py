"""Waits for an Ending, in a thread or in a task."""

from __future__ import annotations

import contextlib
import os
import threading

from kvorum.core.ending import Ending


def _enter_child() -> None:
    Ending.process = object()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_enter_child)


def process() -> object:
    """An object that is replaced in a forked child."""
    return Ending.process


def wait(ending: Ending, timeout: float | None) -> None:
    ending.check_process()
    waiter = threading.Lock()
    waiter.acquire()
    ending.listen(waiter.release)
    try:
        waiter.acquire(timeout=-1 if timeout is None else max(0.0, timeout))
    finally:
        ending.forget(waiter.release)


async def wait_in_loop(ending: Ending) -> None:
    import asyncio  # lazily, to keep the import of the synchronous client fast

    ending.check_process()
    loop, ended = asyncio.get_running_loop(), asyncio.Event()

    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(ended.set)

    ending.listen(wake)
    try:
        await ended.wait()
    finally:
        ending.forget(wake)
