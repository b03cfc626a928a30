"""How long running watches outlast refused handshakes.

While certificates or CURVE keys are rotated, the two ends can disagree for a while, or a file can be half written. That
looks like a mistake in the settings, and only time tells the two apart. Pure.
"""

from __future__ import annotations

import math

PATIENCE_SECONDS = 60.0
GAP_SECONDS = 15.0
"""The pause after which a refusal begins a new series. A client that is refused asks again about once a second."""


class Refusals:
    """The latest series of refused handshakes."""

    def __init__(self) -> None:
        self._first_at = -math.inf
        self._last_at = -math.inf
        self.endpoints: set[str] = set()
        """The endpoints that have refused the latest handshake of the watches' own connection."""

    def add(self, now: float) -> None:
        if now > self._last_at + GAP_SECONDS:
            self._first_at = now
        self._last_at = now

    @property
    def are_permanent(self) -> bool:
        return self._last_at >= self._first_at + PATIENCE_SECONDS
