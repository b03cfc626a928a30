"""How long running watches outlast refused handshakes.

While certificates or CURVE keys are rotated, the two ends can disagree for a while, or a file can be half written. That
looks like a mistake in the settings, and only time tells the two apart. Pure.
"""

from __future__ import annotations

import math

PATIENCE_SECONDS = 60.0
GAP_SECONDS = 15.0
"""The time without a refusal after which the next one starts the count towards PATIENCE_SECONDS again. A client that is
refused tries again about once a second."""


class Refusals:
    """Tracks for how long handshakes have been refused without a pause. After PATIENCE_SECONDS that is permanent."""

    def __init__(self) -> None:
        self._first_at = -math.inf
        self._last_at = -math.inf
        self.endpoints: set[str] = set()
        """The endpoints at which the latest attempt to connect for watches has ended with a refused handshake."""
        self.is_of_key = False
        """Whether the latest of those refusals was that of a CURVE key."""

    def add(self, now: float) -> None:
        if now > self._last_at + GAP_SECONDS:
            self._first_at = now
        self._last_at = now

    @property
    def are_permanent(self) -> bool:
        return self._last_at >= self._first_at + PATIENCE_SECONDS
