"""How the threads of the synchronous client wait, and wake each other.

A signal handler may call the waking methods, because they never block. Everything here also works with the green
threads of eventlet and gevent.
"""

from __future__ import annotations

import contextlib
import select
import threading
from collections import deque
from collections.abc import Callable
from time import monotonic

from kvorum._connections import waiting
from kvorum._connections.waiting import Wakeup

_WAIT_SECONDS_MAX = 86_400.0  # poll() takes at most 2**31 ms


class Poller(Wakeup):
    """Waits for file descriptors, or until notify()."""

    def __init__(self) -> None:
        super().__init__()
        self._fds: set[int] = set()
        self._poll = select.poll() if hasattr(select, "poll") else None  # eventlet removes it
        self.watch(self.fd)

    def watch(self, fd: int) -> None:
        self._fds.add(fd)
        if self._poll is not None:
            self._poll.register(fd, select.POLLIN)

    def unwatch(self, fd: int) -> None:
        self._fds.discard(fd)
        if self._poll is not None:
            with contextlib.suppress(KeyError):  # an exception has interrupted watch()
                self._poll.unregister(fd)

    def wait(self, seconds: float) -> list[int]:
        """Wait up to `seconds`, and return the readable file descriptors. It may also return early with none."""
        if seconds > _WAIT_SECONDS_MAX:
            seconds = _WAIT_SECONDS_MAX
        if self._poll is None:
            ready = select.select(list(self._fds), [], [], seconds)[0]
        else:
            ready = []
            for fd, _ in self._poll.poll(seconds * 1000):
                ready.append(fd)
        if self.fd in ready:
            ready.remove(self.fd)
            self.clear()
        return ready


class Bell:
    """Wakes one waiting thread. If none waits, the next wait() returns at once."""

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def ring(self) -> None:
        try:  # noqa: SIM105 (suppress() would slow down each call)
            self._lock.release()
        except RuntimeError:  # it has rung before
            pass

    def wait(self, seconds: float) -> None:
        """Wait for ring() or the timeout. It may also return earlier."""
        self._lock.acquire(timeout=waiting.next_block(seconds))


class Mailbox[T]:
    """A queue between threads. queue.SimpleQueue would block all of eventlet's threads, and queue.Queue would deadlock
    in a signal handler."""

    def __init__(self) -> None:
        self.items: deque[T] = deque()
        self._bell = Bell()

    def put(self, item: T) -> None:
        self.items.append(item)
        self._bell.ring()

    def get(self, timeout: float | None = None) -> T | None:
        """The next item, or None after `timeout` seconds."""
        until = float("inf") if timeout is None else monotonic() + timeout
        while True:
            try:
                item = self.items.popleft()
            except IndexError:
                left = until - monotonic()
                if left <= 0:
                    return None
                self._bell.wait(left)
            else:
                if self.items:
                    self._bell.ring()  # for another reader
                return item


class Worker:
    """A daemon thread that runs at most once. It needs no lock, so start() and finish() may interrupt each other."""

    def __init__(self, name: str) -> None:
        self._name = name
        # The key 0 is set once, by the atomic setdefault(): to the thread that may run, or to None if none may.
        self._running: dict[int, threading.Thread | None] = {}

    def start(self, run: Callable[[], None]) -> None:
        def run_if_first() -> None:
            # The thread registers itself, because it may run before start() goes on. It does nothing if finish() or the
            # thread of another start() was first.
            if self._running.setdefault(0, thread) is thread:
                run()

        if not self._running:
            thread = threading.Thread(target=run_if_first, name=self._name, daemon=True)
            thread.start()
            # Also register it here, because it may not have run yet, and a finish() after this call must wait for it.
            self._running.setdefault(0, thread)

    def finish(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds for the thread to end, or prevent its start. Returns whether it had started.

        The thread itself may call this, and then does not wait.
        """
        thread = self._running.setdefault(0, None)
        if thread is not None and thread is not threading.current_thread():
            thread.join(timeout)
        return thread is not None
