"""The delays before another attempt, which are the same in every language's client (docs/internals/protocol.md).

Pure: the caller passes in a `random.Random`.
"""

from __future__ import annotations

from random import Random
from typing import NamedTuple

_DOUBLINGS_MAX = 16


class Backoff(NamedTuple):
    """A delay that doubles with each failure in a row, from `first` up to `longest` seconds."""

    first: float
    longest: float

    def seconds(self, failures: int, rng: Random) -> float:
        """The delay after `failures` in a row, from 1. Jitter shortens it by up to half, so that clients spread out."""
        doublings = min(failures - 1, _DOUBLINGS_MAX)
        return min(self.first * 2.0**doublings, self.longest) * rng.uniform(0.5, 1.0)


RETRY = Backoff(0.025, 0.5)
"""Before a request is sent again that a node could not serve."""
RECONNECT = Backoff(0.05, 1.0)
"""Before an endpoint is dialed again. It is short, so that a restarted node is found again quickly."""
LOGIN = Backoff(1.0, 60.0)
"""Before the next login, at any member, after one was rate-limited."""
