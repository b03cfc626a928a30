"""The section `transactions`: the transactions that real programs send (etcdload/transactions.go), on three members."""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from ops.bench import rounds
from ops.bench.figures import Options, Row, Table
from ops.bench.workloads import IN_FLIGHT, Plan, Workload

METHOD = (
    "Three members; the first row has 100,000 keys of 256 bytes and 256 requests in flight, the others 64. "
    "Mutex (1,000 locks) and STM (transfers between 10,000 accounts) are clientv3's; the Kubernetes rows create, "
    "update and delete objects of 2 to 10 KB, and the Patroni rows write leader and member keys with leases, both with "
    "one conflict in six requests."
)
KEYS, PROGRAMS = 100_000, 64


class Case(NamedTuple):
    title: str
    counted: str
    in_flight: int = PROGRAMS
    keys: int | None = None
    """Locks or accounts. None: the keys that were written before."""
    seconds: float = 2.0
    rate_goal: float | None = None


CASES = {
    "txn-previous": Case("compare, put with `prev_kv`, get", "transactions", IN_FLIGHT, seconds=5.0, rate_goal=2.0),
    "mutex": Case("Mutex", "locks and unlocks", keys=1000),
    "stm": Case("STM", "transfers", keys=10_000),
    "kubernetes": Case("Kubernetes", "transactions"),
    "patroni": Case("Patroni", "requests"),
}
"""By their names in etcdload."""


def run(options: Options) -> list[Table]:
    plan = Plan(rounds=1 if options.quick else 3, keys=5000 if options.quick else KEYS, warmup_seconds=0.5)
    rows: list[Row] = []
    with rounds.filled(plan, options.directory) as clusters:
        for name, case in CASES.items():
            sized = replace(plan, keys=case.keys or plan.keys, window_seconds=0.7 if options.quick else case.seconds)
            found = rounds.alternate(sized, Workload(name, case.in_flight, name), clusters)
            rows.append(
                found.row(f"{case.title}: {case.counted}/s", "/s", lambda turn: turn.per_second, case.rate_goal)
            )
    return [Table("transactions", METHOD, rows)]
