"""Lets idle synchronous clients keep their lists of cluster members up to date.

A client asks for the members now and then (kvorum.core.discovery), but its *engine* (kvorum.sync.engine) does I/O only
within calls. So one thread of the process *pumps* each engine that has no call in flight: it does a round of its I/O.
The thread runs none of the application's code, and ends when no engine is left. add() and discard() take no mutex, so
they are safe in signal handlers.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import signal
import threading
import weakref
from collections.abc import Callable
from time import monotonic

from kvorum._client.callbacks import report
from kvorum._client.wakeup import Bell
from kvorum._connections.transport import has_green_threads

ROUND_SECONDS = 1.0
_JOIN_STEP_SECONDS = 0.002

Pump = weakref.WeakMethod[Callable[[], None]]


class _IdleEngines:
    """The engines of one process, and the thread that pumps them while they are idle."""

    def __init__(self) -> None:
        self._pumps: dict[Pump, None] = {}
        self._bell = Bell()
        self._running = threading.Lock()
        self._thread: threading.Thread | None = None

    def add(self, pump: Pump) -> None:
        self._pumps[pump] = None
        if not self._running.locked():
            with contextlib.suppress(RuntimeError):  # the interpreter is exiting, or has no thread to spare
                thread = threading.Thread(target=self._run, name="kvorum-members", daemon=True)
                _start_without_signals(thread)
                self._thread = thread

    def discard(self, pump: Pump) -> None:
        """Forget an engine. After the last one, wait for the end of the thread, so that close() leaves none behind."""
        self._pumps.pop(pump, None)
        thread = self._thread
        if self._pumps:
            return
        self._bell.ring()
        if thread is None or thread is threading.current_thread() or has_green_threads():
            return
        until = monotonic() + ROUND_SECONDS
        # The wait has steps, because an engine that is added meanwhile keeps the thread running.
        while thread.is_alive() and not self._pumps and monotonic() < until:
            thread.join(_JOIN_STEP_SECONDS)

    def stop(self) -> None:
        """Forget all engines, and wait for the end of the thread's round."""
        self._thread = None  # it may be frozen when a finalizer calls discard()
        self._pumps.clear()
        self._bell.ring()
        if self._running.acquire(timeout=ROUND_SECONDS):
            self._running.release()

    def _run(self) -> None:
        # Several threads may be started at once. An engine that is added while this one ends starts none.
        while self._pumps and self._running.acquire(blocking=False):
            try:
                while self._pumps:
                    self._bell.wait(ROUND_SECONDS)
                    for pump in list(self._pumps):
                        self._pump(pump)
            finally:
                self._running.release()

    def _pump(self, pump: Pump) -> None:
        method = pump()
        if method is None:
            self._pumps.pop(pump, None)
            return
        try:
            method()
        except Exception as error:  # the engine's next call starts afresh
            report(error)


def _start_without_signals(thread: threading.Thread) -> None:
    """Start a thread that blocks all signals. It would otherwise receive those that the application blocks later."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())  # only reads the mask
    try:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        thread.start()  # it inherits the mask
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


_by_process: dict[int, _IdleEngines] = {}


@atexit.register
def _stop() -> None:
    """End the thread at exit. The interpreter could otherwise freeze it while it holds an engine's lock, and a
    finalizer that closes that client would wait for the lock."""
    if engines := _by_process.get(os.getpid()):
        engines.stop()


def add(pump: Pump) -> None:
    """Have the thread call an engine's method every ROUND_SECONDS, until it is discarded or the engine is collected.

    Does nothing with green threads, where a thread that never ends would keep `gevent.wait()` from returning. Nor does
    it on a system without signal masks.
    """
    if hasattr(signal, "pthread_sigmask") and not has_green_threads():
        _by_process.setdefault(os.getpid(), _IdleEngines()).add(pump)


def discard(pump: Pump) -> None:
    if engines := _by_process.get(os.getpid()):
        engines.discard(pump)
