"""What a section of the benchmark returns. A section is a module with `def run(options: Options) -> list[Table]`.

    Table("three members", "20,000 keys, 64 requests in flight.", [
        Row("puts, 4 KB", "/s", etcd=[2100, 2300], kvorum=[4400, 4500], more_is_better=True, goal=Goal(1.8)),
        Row("restart", "s", kvorum=[0.7], goal=Goal(2, absolute=True)),
    ])

A section raises RuntimeError if a request fails or a write is lost. Goals are only printed to the terminal.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

NOISE = 1.1
"""Ratios vary by about this factor between runs of the same code."""


def is_tie(ratio: float) -> bool:
    """Decided on the ratio as it is printed."""
    return 1 / NOISE < round(ratio, 2) < NOISE


@dataclass(frozen=True)
class Options:
    directory: Path
    """An existing directory for the clusters' data."""
    quick: bool = False
    """Run for seconds, with few keys, only to see that the section works."""


@dataclass(frozen=True)
class Goal:
    """A lower bound if more is better, otherwise an upper bound."""

    bound: float
    absolute: bool = False
    """The bound is for kvorum's number, in the row's unit, and not for the ratio."""


class Figure(NamedTuple):
    """A row in one run: the medians of its rounds. None: not measured. A ratio is None also if etcd has 0."""

    unit: str
    more_is_better: bool
    etcd: float | None
    kvorum: float | None
    native: float | None

    @property
    def ratio(self) -> float | None:
        return self.kvorum / self.etcd if self.etcd and self.kvorum is not None else None

    @property
    def native_ratio(self) -> float | None:
        return self.native / self.etcd if self.etcd and self.native is not None else None


@dataclass(frozen=True)
class Row:
    """One figure. Each system has one number per round, or none if it was not measured."""

    title: str
    unit: str
    """Printed after each number, such as "ms" or "MB". "/s" and "" print nothing: the title says what is counted."""
    etcd: Sequence[float] = ()
    kvorum: Sequence[float] = ()
    """kvorum through the same client as etcd, or kvorum alone."""
    native: Sequence[float] = ()
    """kvorum through its Python client, beside the other two."""
    more_is_better: bool = False
    goal: Goal | None = None

    @property
    def figure(self) -> Figure:
        series = (statistics.median(each) if each else None for each in (self.etcd, self.kvorum, self.native))
        return Figure(self.unit, self.more_is_better, *series)

    @property
    def missed(self) -> bool:
        """The row has a goal, and its numbers do not show that it is met."""
        if self.goal is None:
            return False
        found = self.figure.kvorum if self.goal.absolute else self.figure.ratio
        if found is None:
            return True
        return found < self.goal.bound if self.more_is_better else found > self.goal.bound


@dataclass(frozen=True)
class Table:
    """Columns in which no row has a number are left out."""

    name: str
    """The heading of the first column."""
    method: str
    """One or two sentences of Markdown above the table. May be empty."""
    rows: Sequence[Row]
    columns: tuple[str, str, str] = ("etcd", "kvorum", "native")
    """The headings of the rows' three series."""
