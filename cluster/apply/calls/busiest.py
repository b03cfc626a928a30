"""Finds the names that have the highest counts (of calls, or of microseconds), in bounded memory. Pure.

This is the Misra-Gries summary. When there are more than 2 * `kept` names, the (kept + 1)th highest count is subtracted
from all of them, and at most `kept` remain. Each subtraction removes at least kept + 1 times that amount from the sum.
So a count is never too high, and too low by at most total / (kept + 1), in whatever order the amounts arrive.
"""

from __future__ import annotations

NAMES_KEPT = 1024


class Busiest:
    def __init__(self, kept: int = NAMES_KEPT) -> None:
        self._kept = kept
        self.counts: dict[str, int] = {}

    def add(self, name: str, amount: int) -> None:
        counts = self.counts
        counts[name] = counts.get(name, 0) + amount
        if len(counts) > 2 * self._kept:
            floor = sorted(counts.values(), reverse=True)[self._kept]
            self.counts = {each: count - floor for each, count in counts.items() if count > floor}
