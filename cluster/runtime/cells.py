"""Counters, gauges and histograms, stored in the cells of a metric set (cluster/runtime/metric_set.py).

This module is compiled, because every loop turn updates metrics.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import MutableSequence
from typing import Final

Cells = MutableSequence[float]
"""The doubles of a metric set: a writable memoryview in format "d", which the type checker cannot express."""
_time: Final = time.time


class Counter:
    """A number that only increases."""

    __slots__ = ("_at", "_cells")

    def __init__(self, cells: Cells, at: int) -> None:
        self._cells = cells
        self._at = at

    @property
    def value(self) -> float:
        return self._cells[self._at]

    def add(self, amount: float = 1.0) -> None:
        self._cells[self._at] += amount

    def clear(self) -> None:
        """Reset to 0. This is for a per-member counter whose member has left, so that another member can reuse it."""
        self._cells[self._at] = 0.0


class Gauge:
    """A number that can be set to any value."""

    __slots__ = ("_at", "_cells")

    def __init__(self, cells: Cells, at: int) -> None:
        self._cells = cells
        self._at = at

    @property
    def value(self) -> float:
        return self._cells[self._at]

    def set(self, value: float) -> None:
        self._cells[self._at] = value

    def add(self, amount: float) -> None:
        self._cells[self._at] += amount

    def set_to_current_time(self) -> None:
        self._cells[self._at] = _time()

    def clear(self) -> None:
        self._cells[self._at] = 0.0


class Histogram:
    """A Prometheus histogram. From index `at` on, `cells` holds the count for each of the upper `bounds`, the count of
    larger values, and the sum of all values."""

    __slots__ = ("_at", "_bounds", "_cells", "_least")

    def __init__(self, cells: Cells, at: int, bounds: tuple[float, ...]) -> None:
        self._cells = cells
        self._at = at
        self._bounds = bounds
        self._least = float(bounds[0])

    def observe(self, value: float) -> None:
        self.add(value, 1, value)

    def add(self, value: float, count: float, total: float) -> None:
        """Add `count` observations, whose sum is `total`, to the bucket that `value` falls into."""
        bucket = 0 if value <= self._least else bisect_left(self._bounds, value)
        self._cells[self._at + bucket] += count
        self._cells[self._at + len(self._bounds) + 1] += total

    def clear(self) -> None:
        for at in range(self._at, self._at + len(self._bounds) + 2):
            self._cells[at] = 0.0
