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


@dataclass(frozen=True)
class Row:
    """One figure. Each system has one number per round, in the order of the rounds, or none if it was not measured."""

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

    def ratio(self, numbers: Sequence[float]) -> float | None:
        """The median of the rounds' ratios of `numbers` to etcd's. Rounds in which etcd has 0 are left out."""
        if not numbers or not self.etcd:
            return None
        ratios = [ours / theirs for ours, theirs in zip(numbers, self.etcd, strict=True) if theirs]
        return statistics.median(ratios) if ratios else None

    @property
    def missed(self) -> bool:
        """The row has a goal, and its numbers do not show that it is met."""
        if self.goal is None:
            return False
        found = statistics.median(self.kvorum) if self.goal.absolute and self.kvorum else self.ratio(self.kvorum)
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
