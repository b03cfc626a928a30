"""Searches for faults: `make fuzz` runs them on new seeds, and `make soak` repeats them on fixed ones."""

from __future__ import annotations

import itertools
import os
import random
import re
import time
from collections.abc import Callable, Iterable, Iterator

import pytest

_MINUTES = os.environ.get("FUZZ_MINUTES") or "10"
if not re.fullmatch(r"[0-9]{0,5}\.?[0-9]+", _MINUTES) or not float(_MINUTES):
    raise SystemExit(f"FUZZ_MINUTES is {_MINUTES!r}: expected a positive number, such as 10 or 0.5")
FUZZ_SECONDS = 60 * float(_MINUTES)
FIRST_NEW_SEED = 10**6
FUZZ = (pytest.mark.fuzz, pytest.mark.timeout(FUZZ_SECONDS + 900))
"""The marks of a test that searches for FUZZ_SECONDS."""


def open_ended(test: Callable) -> Callable:
    """Marks a test that only `make fuzz` runs."""
    for mark in FUZZ:
        test = mark(test)
    return test


def new_seeds() -> Iterator[int]:
    """Seeds that no run had before, for FUZZ_SECONDS. Threads may share them."""
    end = time.monotonic() + FUZZ_SECONDS
    return itertools.takewhile(
        lambda _: time.monotonic() < end, itertools.count(random.randrange(FIRST_NEW_SEED, 10**12))
    )


def fixed_or_new(fixed: Iterable[int]) -> pytest.MarkDecorator:
    """Gives a test the function `seeds`. It returns `fixed` in `make soak`, and new seeds in `make fuzz`."""
    cases = [
        pytest.param(lambda: fixed, id="fixed", marks=pytest.mark.soak),
        pytest.param(new_seeds, id="new", marks=FUZZ),
    ]
    return pytest.mark.parametrize("seeds", cases)
