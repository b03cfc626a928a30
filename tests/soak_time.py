"""How long `make soak` runs the tests that never have enough cases, and their seeds."""

from __future__ import annotations

import itertools
import os
import random
import time
from collections.abc import Iterator

SOAK_SECONDS = 60 * float(os.environ.get("SOAK_MINUTES", "10"))
FIRST_NEW_SEED = 10**6


def new_seeds() -> Iterator[int]:
    """Seeds that no run had before, for SOAK_SECONDS. Threads may share them."""
    end = time.monotonic() + SOAK_SECONDS
    return itertools.takewhile(
        lambda _: time.monotonic() < end, itertools.count(random.randrange(FIRST_NEW_SEED, 10**12))
    )
