"""When a member counts as slow or overloaded."""

import pytest

from cluster.apply.strain import INTERVAL_SECONDS, LIMITS, Counts, Strain, quantile
from cluster.runtime.metrics import ApplyMetrics, RaftMetrics
from tests.monitoring.asked import RULES

BOUNDS = (0.128, 0.256, 0.512)
INTERVALS = {".": (0, 0, 0, 0), "f": (500, 0, 0, 1), "S": (5, 0, 0, 1)}
"""No fsync; fast ones with an outlier; too many slow ones."""


def findings(intervals, cause="wal"):
    strain, totals = Strain(), [0] * 4
    for number, letter in enumerate("." + intervals):
        totals = [total + more for total, more in zip(totals, INTERVALS[letter], strict=True)]
        counts = Counts(BOUNDS, totals) if LIMITS[cause].quantile else Counts((), totals[:1])
        assert strain.is_due(number * INTERVAL_SECONDS)
        strain.sample(number * INTERVAL_SECONDS, {LIMITS[cause].metric: counts})
        assert not strain.is_due(number * INTERVAL_SECONDS + 1)
    return dict(strain.findings())


@pytest.mark.parametrize("intervals", ["SSS", "fSSSS", "S..S..S..", "SSS" + "." * 29])
def test_a_disk_that_stays_slow_is_found(intervals):
    assert findings(intervals) == {"wal": 0.512}


@pytest.mark.parametrize("intervals", ["", "fff", "SS", "SSfSS", "SSSf", "S......", "SSS" + "." * 30])
def test_a_stall_or_a_recovered_disk_is_not(intervals):
    assert findings(intervals) == {}


def test_rejections_count_until_an_interval_has_none():
    assert findings("SSS", "rejections") == {"rejections": 0.5}
    assert findings("SSS.", "rejections") == {}


def test_the_quantile_is_interpolated_as_in_prometheus():
    assert quantile(0.99, Counts(BOUNDS, (0, 0, 100, 0))) == pytest.approx(0.50944)
    assert quantile(0.5, Counts(BOUNDS, (10, 0, 0, 0))) == pytest.approx(0.064)


def test_the_limits_are_those_of_the_alerts_on_existing_metrics():
    declared = {series.name for metrics in (ApplyMetrics(), RaftMetrics()) for series in metrics.series}
    for metric, share, value in LIMITS.values():
        assert metric in declared
        lines = [line.split(" > ") for line in RULES.read_text().splitlines() if metric in line and " > " in line]
        ((query, limit),) = lines
        assert float(limit) == value
        assert share is None or f":p{100 * share:.0f}_" in query
