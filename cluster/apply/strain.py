"""Detects that a member stays slow or overloaded, so that `check health` agrees with the alerts.

A limit must be exceeded in several intervals in a row, because a single stall is normal. An interval without
observations changes nothing, so a member with few writes is judged too. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from kvorum._shared.overview import thresholds

INTERVAL_SECONDS = 10.0
INTERVALS_MIN = 3
MEMORY_SECONDS = 300.0
"""How long a limit still counts as exceeded while its metric has no new observations.

It equals the time window of the alerts.
"""


class Limit(NamedTuple):
    """The highest healthy `value` for a quantile of a histogram or, if `quantile` is None, for a counter's rate."""

    metric: str
    quantile: float | None
    value: float


LIMITS = {
    "wal": Limit("etcd_disk_wal_fsync_duration_seconds", thresholds.DISK_QUANTILE, thresholds.WAL_FSYNC_SECONDS),
    "store": Limit(
        "etcd_disk_backend_commit_duration_seconds", thresholds.DISK_QUANTILE, thresholds.STORE_COMMIT_SECONDS
    ),
    "reads": Limit("kvorum_apply_read_delay_seconds", thresholds.READ_QUANTILE, thresholds.READ_DELAY_SECONDS),
    "rejections": Limit("kvorum_apply_too_many_requests_total", None, thresholds.REJECTIONS_PER_SECOND),
}


class Counts(NamedTuple):
    """A histogram's bounds and the count of each bucket, with one more for larger values. A counter has no bounds."""

    bounds: Sequence[float]
    counts: Sequence[float]


class _Excess(NamedTuple):
    intervals: int
    value: float
    at: float


def quantile(share: float, histogram: Counts) -> float | None:
    """Estimate the quantile `share` as Prometheus' histogram_quantile does. Returns None without observations."""
    rank = share * sum(histogram.counts)
    lower = 0.0
    if rank <= 0:
        return None
    for bound, count in zip(histogram.bounds, histogram.counts, strict=False):
        if rank <= count:
            return lower + (bound - lower) * rank / count
        rank = rank - count
        lower = bound
    return lower


class Strain:
    def __init__(self) -> None:
        self._before: Mapping[str, Counts] = {}
        self._sampled_at = float("-inf")
        self._excess: dict[str, _Excess] = {}

    def is_due(self, now: float) -> bool:
        return now - self._sampled_at >= INTERVAL_SECONDS

    def sample(self, now: float, totals: Mapping[str, Counts]) -> None:
        """End an interval, and note which limits it exceeded. `totals` has the available metrics of LIMITS, by name."""
        for cause, limit in LIMITS.items():
            value = self._measure(limit, now, totals)
            excess = self._excess.pop(cause, _Excess(0, 0.0, now))
            if value is None and now - excess.at < MEMORY_SECONDS:
                self._excess[cause] = excess
            elif value is not None and value > limit.value:
                self._excess[cause] = _Excess(excess.intervals + 1, value, now)
        self._before = totals
        self._sampled_at = now

    def _measure(self, limit: Limit, now: float, totals: Mapping[str, Counts]) -> float | None:
        before, after = self._before.get(limit.metric), totals.get(limit.metric)
        if before is None or after is None:
            return None
        gained = [new - old for old, new in zip(before.counts, after.counts, strict=True)]
        if limit.quantile is None:
            return gained[0] / (now - self._sampled_at)
        return quantile(limit.quantile, Counts(after.bounds, gained))

    def findings(self) -> Iterator[tuple[str, float]]:
        """The name and the latest value of each of LIMITS that was exceeded in INTERVALS_MIN intervals in a row."""
        return ((cause, excess.value) for cause, excess in self._excess.items() if excess.intervals >= INTERVALS_MIN)
