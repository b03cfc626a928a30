"""Finds the outages of the connection for watches that the log does not show as part of the client's own. Pure.

Watches may use another member than the calls, and fail alone. That is known only once the calls' connection has worked
after the loss, so the lines are held back until then.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass

from kvorum.core.login import NEVER

APART_SECONDS = 1.0
"""For how long the calls must work after the loss. A stopping member does not close all its connections at once."""
SETTLE_SECONDS = 5.0
"""How much later than the calls the watches may get over the same outage."""
_HELD_MAX = 16


@dataclass(slots=True)
class _Outage:
    lost_at: float
    loss: str
    ended_at: float = NEVER
    recovery: str = ""
    is_logged: bool = False


class WatchOutages:
    """One thread may call served() and lost() while another calls take()."""

    def __init__(self) -> None:
        self._held: deque[_Outage] = deque()
        self._present: _Outage | None = None
        self._serving = ""

    def served(self, endpoint: str, now: float) -> None:
        self._serving = endpoint
        if outage := self._present:
            outage.recovery = f"the watches continue at {endpoint} after {now - outage.lost_at:.1f} s"
            outage.ended_at = now
            self._present = None

    def lost(self, endpoint: str, cause: str, now: float) -> None:
        """Note the end of a connection that watches need. A failed dial is ignored."""
        if endpoint == self._serving and self._present is None and len(self._held) < _HELD_MAX:
            self._present = _Outage(now, f"the watches have lost {endpoint}: {cause}")
            self._held.append(self._present)

    def take(self, now: float, regained_at: float) -> Iterator[str]:
        """The lines that are due. The calls work now, and their last outage ended at `regained_at`."""
        settled_at = regained_at + SETTLE_SECONDS
        while self._held:
            outage = self._held[0]
            if not outage.is_logged and outage.ended_at >= settled_at:
                if now < max(outage.lost_at + APART_SECONDS, settled_at):
                    return
                outage.is_logged = True
                yield outage.loss
            if outage.ended_at == NEVER:
                return
            self._held.popleft()
            if outage.is_logged:
                yield outage.recovery
