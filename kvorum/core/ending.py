"""The end of a lease or of a lock: an event that happens once.

It takes no mutex, so any thread or signal handler may use it at any moment. Pure.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar


class ClientClosed(RuntimeError):
    """Raised by a call on a closed client.

    Code that releases a lease or a lock ignores it, because a closed client's leases expire anyway.
    """

    def __init__(self, message: str = "this client is closed") -> None:
        super().__init__(message)


class Ending:
    """The end of a lease or a lock, which is either lost or given up by its holder.

    The first call of lose() or give_up() decides which, and calls the listeners.
    """

    process: ClassVar[object] = object()
    """A sentinel that identifies the running process. kvorum/_connections/waiting.py replaces it in a forked child."""

    def __init__(self) -> None:
        self._reports: list[bool] = []
        self._listeners: dict[Callable[[], object], None] = {}
        self._process = Ending.process

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the one that created this object."""
        return self._process is not Ending.process

    def check_process(self) -> None:
        """Raise RuntimeError in a forked child, where no thread reports the end."""
        if self.is_inherited:
            raise RuntimeError("this lease or lock was taken before the process forked, so the child does not hold it")

    @property
    def happened(self) -> bool:
        return bool(self._reports)

    @property
    def lost(self) -> bool:
        return bool(self._reports) and self._reports[0]

    def lose(self) -> None:
        self._report(lost=True)

    def give_up(self) -> None:
        self._report(lost=False)

    def listen(self, listener: Callable[[], object]) -> None:
        """Call `listener` once, in the thread that reports the end, or now if that has happened.

        The listener must not block.
        """
        self._listeners[listener] = None
        if self._reports:
            self._call_listeners()

    def forget(self, listener: Callable[[], object]) -> None:
        self._listeners.pop(listener, None)

    def _report(self, lost: bool) -> None:
        if not self._reports:
            self._reports.append(lost)
        self._call_listeners()

    def _call_listeners(self) -> None:
        while True:
            try:
                listener, _ = self._listeners.popitem()
            except KeyError:
                return
            listener()
