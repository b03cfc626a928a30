"""Lets idle synchronous clients keep their connection states and their lists of cluster members up to date.

A client asks for both now and then (kvorum.core.health, kvorum.core.discovery), but its *engine* (kvorum.sync.engine)
does I/O only within calls. So one thread of the process *pumps* each engine that has no call in flight: it does a round
of its I/O. An engine that is connecting is *hurried*: it is pumped more often, because a dial takes several rounds.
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
from kvorum._client.connection_state import CLOCK_OFFSET
from kvorum._client.wakeup import Bell
from kvorum._connections.transport import has_green_threads
from kvorum.core.health import next_beat

HURRIED_SECONDS = 0.02
JOIN_SECONDS = 1.0
_JOIN_STEP_SECONDS = 0.002

Pump = weakref.WeakMethod[Callable[[], bool]]


class _IdleEngines:
    """The engines of one process, and the thread that pumps them while they are idle."""

    def __init__(self) -> None:
        self._pumps: dict[Pump, None] = {}
        self._hurried: dict[Pump, None] = {}
        self._bell = Bell()
        self._running = threading.Lock()
        self._thread: threading.Thread | None = None

    def add(self, pump: Pump, *, is_hurried: bool) -> None:
        self._pumps[pump] = None
        if is_hurried:
            self._hurried[pump] = None
            self._bell.ring()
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
        until = monotonic() + JOIN_SECONDS
        # The wait has steps, because an engine that is added meanwhile keeps the thread running.
        while thread.is_alive() and not self._pumps and monotonic() < until:
            thread.join(_JOIN_STEP_SECONDS)

    def stop(self) -> None:
        """Forget all engines, and wait for the end of the thread's round."""
        self._thread = None  # it may be frozen when a finalizer calls discard()
        self._pumps.clear()
        self._bell.ring()
        if self._running.acquire(timeout=JOIN_SECONDS):
            self._running.release()

    def _run(self) -> None:
        # Several threads may be started at once. An engine that is added while this one ends starts none.
        while self._pumps and self._running.acquire(blocking=False):
            try:
                while self._pumps:
                    self._await_round()
                    for pump in list(self._pumps):
                        self._pump(pump)
            finally:
                self._running.release()

    def _await_round(self) -> None:
        """Wait for the next beat or the bell, and pump the hurried engines meanwhile."""
        until = next_beat(monotonic(), CLOCK_OFFSET)
        while self._hurried and self._pumps and monotonic() < until:
            self._bell.wait(HURRIED_SECONDS)
            for pump in list(self._hurried):
                self._pump(pump)
        if self._pumps:
            self._bell.wait(max(0.0, until - monotonic()))

    def _pump(self, pump: Pump) -> None:
        self._hurried.pop(pump, None)
        method = pump()
        if method is None:
            self._pumps.pop(pump, None)
            return
        try:
            if method():
                self._hurried[pump] = None
        except Exception as error:  # the engine's next call starts afresh
            report(error)


def _start_without_signals(thread: threading.Thread) -> None:
    """Start a thread that blocks all signals. It would otherwise receive those that the application blocks later."""
    if has_green_threads() or not hasattr(signal, "pthread_sigmask"):
        thread.start()
        return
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


def add(pump: Pump, *, is_awaited: bool = False) -> None:
    """Have the thread call an engine's method at every beat, until it is discarded or the engine is collected.

    `is_awaited` means that the application has asked for the connection state. Only then is there a thread with green
    threads, where one that never ends keeps `gevent.wait()` from returning, or on a system without signal masks.
    """
    if is_awaited or (hasattr(signal, "pthread_sigmask") and not has_green_threads()):
        _by_process.setdefault(os.getpid(), _IdleEngines()).add(pump, is_hurried=is_awaited)


def discard(pump: Pump) -> None:
    if engines := _by_process.get(os.getpid()):
        engines.discard(pump)
