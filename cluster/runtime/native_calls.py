"""The counters of native clients' calls, by method. native/call_meter.py writes them.

apply: calls and RangeStream ──┐
watch: watch streams         ──┴─▶ <metrics directory>/PROCESS.native ──▶ /metrics, and totals for Status
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from cluster.runtime.cells import Cells
from cluster.runtime.metric_set import MetricSet, exponential_buckets

METHODS = 64
"""The number of rows in a file, one for each method. Row 0 counts unknown methods and malformed batches."""
ROW = 38
"""The number of columns in a method's row."""
STARTED = 0
ENDED = slice(1, 18)
"""The columns that count completed calls, by gRPC status."""
LASTED = slice(18, 37)
"""The columns that count completed calls by duration: one for each of BOUNDS_SECONDS, and one for longer calls."""
SECONDS = 37
BOUNDS_SECONDS = exponential_buckets(0.0001, 18)


class _File(MetricSet):
    """A metric set that holds plain rows of counters, which saves declaring about a thousand series."""

    def __init__(self) -> None:
        super().__init__()
        self._size += METHODS * ROW

    def rows(self) -> Cells:
        return self._cells[-METHODS * ROW :]


def open_rows(beside: str | None) -> Cells:
    """Open this process's call counters for writing. After a restart, they continue from their old values.

    `beside` is the path of the process's metrics file, to which ".native" is appended. With None, the counters are in
    private memory.
    """
    file = _File()
    file.open(f"{beside}.native" if beside else None)
    return file.rows()


def read(metrics_directory: str) -> list[Sequence[float]]:
    """The row of counters of each method, summed over the apply and watch processes."""
    total = [0.0] * (METHODS * ROW)
    for process in ("apply", "watch"):
        if cells := _File().read(os.path.join(metrics_directory, f"{process}.native")):
            total = [a + b for a, b in zip(total, cells[-METHODS * ROW :], strict=True)]
    return [total[at : at + ROW] for at in range(0, len(total), ROW)]
