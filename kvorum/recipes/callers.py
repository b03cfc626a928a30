"""Identifies the thread, task or job that calls a Lock (kvorum.recipes.owners).

Private (docs/reference/python.md).
"""

from __future__ import annotations

import sys
import threading
from contextvars import ContextVar
from types import FrameType
from typing import Protocol
from weakref import ref

__all__: list[str] = []


class Caller(Protocol):
    def done(self) -> bool: ...


class _ThreadCaller:
    def __init__(self) -> None:
        self.thread = threading.current_thread()

    def done(self) -> bool:
        return not self.thread.is_alive()


_thread_caller: ContextVar[_ThreadCaller] = ContextVar("kvorum lock caller")


def thread_caller() -> Caller:
    """The Caller for this thread. Each job of asyncio.to_thread() has its own context, and so its own Caller."""
    caller = _thread_caller.get(None)
    if caller is None or caller.thread is not threading.current_thread():
        _thread_caller.set(caller := _ThreadCaller())
    return caller


def pool_job() -> ref[object] | None:
    """A weak reference that identifies the ThreadPoolExecutor job that this thread is running.

    None outside a pool, and in a pool with a single worker. A program may acquire a Lock in one job and release it in
    another, so what the same thread did in earlier jobs must not be attributed to this one. Python has no public way to
    ask for the job, so it is read from the call stack.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if frame.f_code.co_name == "_worker" and frame.f_globals.get("__name__") == "concurrent.futures.thread":
            job = frame.f_locals.get("work_item")
            pool = frame.f_locals["executor_reference"]()
            return None if job is None or getattr(pool, "_max_workers", 0) == 1 else ref(job.future)
        frame = frame.f_back
    return None
