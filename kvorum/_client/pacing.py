"""Keeps a loop over buffered items from starving the event loop.

An `async for` whose items are ready never suspends its task. Until the backlog ended, no other task would run, and no
timeout, cancellation or loss of a lease would be delivered.
"""

from __future__ import annotations

import asyncio
from time import monotonic

SLICE_SECONDS = 0.005


class Pacer:
    """Tells an iterator when to give the event loop a turn: `if pacer.is_due(): await asyncio.sleep(0)`."""

    def __init__(self) -> None:
        self._due_at: float | None = None  # None if the event loop has had a turn since the last call

    def is_due(self) -> bool:
        """Whether SLICE_SECONDS have passed since the first call after the event loop's last turn."""
        if self._due_at is None:
            self._due_at = monotonic() + SLICE_SECONDS
            asyncio.get_running_loop().call_soon(self._reset)
        return monotonic() >= self._due_at

    def _reset(self) -> None:
        self._due_at = None
