"""Long tests run a part of their cases each day: the same part all day, the next part on the next day.

    from 0 to 2000, 200 a day:   0..199 | 200..399 | 400..599 | ...      from the beginning after ten days
                                  today   tomorrow

So a test that would take minutes takes seconds and still runs every case in time. To repeat a failure on another day,
set the day as the summary of the failed run says. `make soak` runs all tests that are marked `in_turn`, and new seeds
for SOAK_MINUTES.
"""

from __future__ import annotations

import itertools
import os
import random
import time
from collections.abc import Iterator
from datetime import date

TODAY = "TEST_DAY"
"""The environment variable with the day, as 2026-12-17. All processes of a run inherit it, also after midnight."""

os.environ.setdefault(TODAY, date.today().isoformat())

SOAK_SECONDS = 60 * float(os.environ.get("SOAK_MINUTES", "10"))
"""How long `make soak` runs a test that never has enough cases."""


def is_for_today(case: int, days: int) -> bool:
    """Whether this case is one of those for today, if each is run on one of so many days."""
    return (date.fromisoformat(os.environ[TODAY]).toordinal() + case) % days == 0


def part(whole: range, count: int) -> range:
    """The `count` cases of `whole` that are for today."""
    parts = len(whole) // count
    assert parts * count == len(whole), "`whole` must divide into equal parts"
    at = date.fromisoformat(os.environ[TODAY]).toordinal() % parts * count
    return whole[at : at + count]


def new_seeds() -> Iterator[int]:
    """Seeds that no run had before, for SOAK_SECONDS. Threads may share them."""
    end = time.monotonic() + SOAK_SECONDS
    return itertools.takewhile(lambda _: time.monotonic() < end, itertools.count(random.randrange(10**6, 10**12)))
