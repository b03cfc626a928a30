"""Tells the log and the application's listeners of the changes that kvorum.core.health finds.

The thread that does the I/O only counts a change. Handlers and listeners run elsewhere, and each listener on its own,
so one that blocks delays nothing else. States alternate, so a slow listener's backlog is just a number.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial

from kvorum._client.callbacks import report
from kvorum._client.workers import Workers

Listener = Callable[[bool], object]

CLOCK_OFFSET = time.time() - time.monotonic()
"""How far the wall clock is ahead of the monotonic one. It is read once, so that all beats of a process coincide."""


def _log(line: str) -> None:
    """Log a warning. The end of an outage is one too, so that whoever sees its beginning sees its end."""
    import logging  # lazily, to keep the import of the client fast

    logging.getLogger("kvorum.connection").warning("kvorum: %s", line)


class ConnectionState:
    """The changes of one client's connection state. No method waits or takes a mutex."""

    def __init__(self) -> None:
        self.changes = 0
        """The number of changes so far. It is odd while the client is connected."""
        self.subscriptions: dict[Subscription, None] = {}
        self._log = Workers("kvorum-log", 1)

    def report(self, is_connected: bool, line: str) -> None:
        """Log the line, if there is one, and wake the listeners if the state is new."""
        if is_connected != bool(self.changes % 2):
            self.changes += 1
        if line:
            self._log.submit(partial(_log, line))
        for subscription in list(self.subscriptions):
            subscription.wake()

    def close(self) -> None:
        self.subscriptions.clear()


class Subscription(ABC):
    """A listener, and the changes that it has been told. It begins with the latest or the next change to connected."""

    def __init__(self, state: ConnectionState, listener: Listener) -> None:
        if not callable(listener):
            raise TypeError(f"a listener is a function, not {type(listener).__name__}")
        self._state = state
        self._listener = listener
        self._told = state.changes // 2 * 2

    def start(self) -> Callable[[], None]:
        """Add the listener, and return the function that removes it."""
        self._state.subscriptions[self] = None
        self.wake()
        return partial(self._state.subscriptions.pop, self, None)

    @abstractmethod
    def wake(self) -> None:
        """Have the listener told of the new changes, later."""

    def _next(self) -> bool | None:
        """Take the next state for the listener. None if it is up to date, or has been removed."""
        if self._told >= self._state.changes or self not in self._state.subscriptions:
            return None
        self._told += 1
        return bool(self._told % 2)


class ThreadSubscription(Subscription):
    """Calls the listener in a thread of its own, which exists only meanwhile."""

    def __init__(self, state: ConnectionState, listener: Listener) -> None:
        super().__init__(state, listener)
        self._worker = Workers("kvorum-connection", 1)
        self._is_woken = False

    def wake(self) -> None:
        if not self._is_woken:
            self._is_woken = True
            self._worker.submit(self._tell)

    def _tell(self) -> None:
        self._is_woken = False
        while (is_connected := self._next()) is not None:
            try:
                self._listener(is_connected)
            except BaseException as error:
                report(error)
