"""The section `sustained`: puts for minutes and puts at an equal rate, on three members."""

from __future__ import annotations

from dataclasses import replace

from ops.bench import rounds
from ops.bench.figures import Options, Table
from ops.bench.systems import Cluster
from ops.bench.workloads import IN_FLIGHT, Plan, Workload

METHOD = (
    "Three members, 100,000 keys of 256 bytes, up to 256 requests in flight. The sustained puts have one round, "
    "without a pause, for two minutes with two compactions."
)
PUT = Workload("put", IN_FLIGHT, "put")
KEYS, COMPACTION_SECONDS, RATE_GOAL = 100_000, 60.0, 1.7


def run(options: Options) -> list[Table]:
    keys, interval, seconds, turns = (5000, 1.0, 1.0, 1) if options.quick else (KEYS, COMPACTION_SECONDS, 2.0, 3)
    with rounds.filled(Plan(keys=keys), options.directory) as clusters:
        puts = _lasting(clusters, keys, interval)
        equal = _at_half_rate(clusters, Plan(rounds=turns, keys=keys, warmup_seconds=0.5, window_seconds=seconds))
    rows = [
        puts.row("puts/s for minutes, a compaction every 60 s", "/s", lambda turn: turn.per_second, RATE_GOAL),
        puts.row("the same, p99", "ms", lambda turn: turn.p99_ms),
        equal.row("put at half of etcd's maximum rate, p50", "ms", lambda turn: turn.p50_ms),
        equal.row("the same, server CPU time per put", "µs", lambda turn: turn.cpu_us),
    ]
    return [Table("sustained load", METHOD, rows)]


def _lasting(clusters: dict[str, Cluster], keys: int, interval: float) -> rounds.Rounds:
    """Put without a pause, with a compaction every `interval` seconds. The window is two intervals long, and ends a
    quarter of an interval after the second compaction, so it pays for discarding as much history as it writes."""
    plan = Plan(rounds=1, keys=keys, warmup_seconds=interval / 4, window_seconds=2 * interval)
    return rounds.alternate(plan, replace(PUT, compaction_seconds=interval), clusters)


def _at_half_rate(clusters: dict[str, Cluster], plan: Plan) -> rounds.Rounds:
    """Give both systems half as many puts a second as etcd can answer."""
    most = rounds.turn(plan, PUT, clusters["etcd"]).per_second
    return rounds.alternate(plan, replace(PUT, title="put at half rate", rate=most / 2), clusters)
