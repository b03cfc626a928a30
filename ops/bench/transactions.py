"""The section `transactions`: the transactions that real programs send (etcdload/transactions.go), on three members."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from ops.bench import rounds
from ops.bench.figures import Options, Row, Table
from ops.bench.workloads import IN_FLIGHT, Plan, Workload

METHOD = (
    "Three members; the first four rows have 100,000 keys of 256 bytes and 256 requests in flight, the others 64. "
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
    cpu_goal: float | None = None


CASES = {
    "txn-version": Case("compare, put, get", "transactions", IN_FLIGHT, seconds=5.0, rate_goal=2.0, cpu_goal=0.5),
    "txn-previous": Case(
        "compare, put with `prev_kv`, get", "transactions", IN_FLIGHT, seconds=5.0, rate_goal=2.0, cpu_goal=0.5
    ),
    "mutex": Case("Mutex", "locks and unlocks", keys=1000),
    "stm": Case("STM", "transfers", keys=10_000),
    "kubernetes": Case("Kubernetes", "transactions"),
    "patroni": Case("Patroni", "requests"),
}
"""By their names in etcdload. Only `prev_kv` keeps the second one off kvorum's fast path."""


def run(options: Options) -> list[Table]:
    if options.quick:
        found = measure(options.directory, list(CASES), seconds=0.7, keys=5000)
    else:
        found = measure(options.directory, list(CASES), turns=3)
    rows: list[Row] = []
    for name, case in CASES.items():
        rows += [
            found[name].row(f"{case.title}: {case.counted}/s", "/s", lambda turn: turn.per_second, case.rate_goal),
            found[name].row(f"{case.title}: server CPU time for each", "µs", lambda turn: turn.cpu_us, case.cpu_goal),
        ]
    return [Table("transactions", METHOD, rows)]


def measure(
    under: Path,
    workloads: Sequence[str] = ("txn-version",),
    *,
    seconds: float | None = None,
    turns: int = 1,
    systems: Sequence[str] = rounds.BOTH,
    keys: int = KEYS,
    nodes: int = rounds.NODES,
) -> dict[str, rounds.Rounds]:
    """Run workloads of CASES in this order on new clusters."""
    plan = Plan(rounds=turns, keys=keys, warmup_seconds=0.5)
    found = {}
    with rounds.filled(plan, under, systems, nodes) as clusters:
        for name in workloads:
            case = CASES[name]
            sized = replace(plan, keys=case.keys or keys, window_seconds=seconds or case.seconds)
            found[name] = rounds.alternate(sized, Workload(name, case.in_flight, name), clusters)
    return found
