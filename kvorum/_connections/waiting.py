"""Waits for the end of a lease or a lock (an Ending), in a thread or in a task, and wakes a thread that polls."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
from time import monotonic

from kvorum.core.ending import Ending

SIGNAL_SECONDS = 1.0
"""The longest time for which the main thread blocks at once, and so the longest delay of a signal handler.

A signal does not wake the main thread if it arrives just before that thread blocks, or is delivered to another thread.
Python then runs the handler only when the wait ends.
"""
_BLOCK_SECONDS_MAX = 86_400.0  # a lock takes no infinite timeout


def _enter_child() -> None:
    Ending.process = object()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_enter_child)


def process() -> object:
    """A sentinel that identifies the running process. A forked child gets a new one."""
    return Ending.process


def next_block(seconds: float) -> float:
    """How long this thread may block at once, during a wait of `seconds`."""
    if seconds > SIGNAL_SECONDS and threading.get_ident() == threading.main_thread().ident:
        return SIGNAL_SECONDS
    return min(seconds, _BLOCK_SECONDS_MAX)


def wait(ending: Ending, timeout: float | None) -> None:
    """Block until the lease or lock has ended, or for at most `timeout` seconds.

    Raises RuntimeError in a forked child.
    """
    ending.check_process()
    until = float("inf") if timeout is None else monotonic() + timeout
    # The lock serves as a signal: it is held until the Ending releases it.
    waiter = threading.Lock()
    waiter.acquire()
    ending.listen(waiter.release)
    try:
        while (left := until - monotonic()) > 0 and not waiter.acquire(timeout=next_block(left)):
            pass
    finally:
        ending.forget(waiter.release)


async def wait_in_loop(ending: Ending) -> None:
    """Wait in an asyncio task until the lease or lock has ended. Any thread may report the end."""
    import asyncio  # lazily, to keep the import of the synchronous client fast

    ending.check_process()
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()

    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(ended.set)

    ending.listen(wake)
    try:
        await ended.wait()
    finally:
        ending.forget(wake)


class Wakeup:
    """The self-pipe trick: `fd` polls readable from notify() until clear(). Any thread may call notify()."""

    def __init__(self) -> None:
        self._out, self._in = socket.socketpair()
        self._out.setblocking(False)
        self._in.setblocking(False)
        self.fd = self._out.fileno()

    def notify(self) -> None:
        """Make `fd` readable. Does nothing after close()."""
        try:
            self._in.send(b"!")
        except BlockingIOError:  # the buffer is full, so `fd` is readable already
            pass
        except TimeoutError:  # from a signal handler
            raise
        except OSError:
            if self._in.fileno() != -1:
                raise

    def clear(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._out.recv(4096)

    def close(self) -> None:
        self._in.close()
        self._out.close()
