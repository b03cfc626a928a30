"""Decides how many pieces of a transfer are in flight, so that the link stays busy and its queue stays short.

The receiver of a transfer, such as a snapshot, requests it from the *source* piece by piece. The *window* is the number
of pieces that the transfer moves in one round trip of the idle link plus a short time in queues. While little queues,
it doubles with each round trip, like TCP's. When the link, the source or the receiver's disk is the limit, responses
take longer, and it stops growing or shrinks. So other messages on the same link wait only briefly, and on a slow link
there is one request at a time. Pure.
"""

from __future__ import annotations

import math

QUEUE_SECONDS_MIN = 0.02
"""The lower bound on the queueing delay that the window aims for. Within the bounds, that is one round trip."""
QUEUE_SECONDS_MAX = 0.1
"""The upper bound on the queueing delay that the window aims for."""
HOLD_SECONDS = 1.0
"""How long a receiver may go without a request before it sends a keep-alive, so that the source keeps the data.

Such a pause occurs while the window shrinks: the receiver then only reads the pieces that it has requested already.
"""


class Window:
    """The number of pieces to keep in flight. `round_trip` is the seconds that a request without data has taken."""

    def __init__(self, size_max: int, round_trip: float) -> None:
        self.size = 1
        self._size_max = size_max
        self._round_trip = round_trip

    def adapt(self, size: int, seconds: float) -> None:
        """Resize the window after a piece has taken `seconds`. `size` is the window's size when it was requested.

        The window grows by at most one, to avoid bursts.
        """
        self._round_trip = min(self._round_trip, seconds)
        queue_seconds = min(max(self._round_trip, QUEUE_SECONDS_MIN), QUEUE_SECONDS_MAX)
        self.size = min(self.size + 1, self._size_max)
        # Limit the window to the pieces that the measured rate (`size` per `seconds`) moves in the wanted time.
        if seconds > self._round_trip + queue_seconds / 2:  # a doubled window would queue for too long
            self.size = min(self.size, math.ceil(size * (self._round_trip + queue_seconds) / seconds))
