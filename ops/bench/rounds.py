"""Measures a workload of etcd's Go client on several running clusters, which take turns.

The speed of a shared machine changes within minutes, so only neighboring turns can be compared. A turn begins and ends
with the cluster at rest, so that it is charged for the work that its requests cause later, and for no other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from ops.bench import loads
from ops.bench.figures import Goal, Row
from ops.bench.order import in_turn
from ops.bench.systems import BOTH, Cluster, cpu_seconds, running, written_bytes
from ops.bench.workloads import Plan, Workload

NODES = 3
QUOTA_GIB = 8
"""No workload reaches it."""


@dataclass(frozen=True)
class Turn:
    """The rate and the latencies are those of the window. The costs are those of all members from rest to rest, for
    each request of the turn, but `window_cpu_us` is that of the window alone."""

    per_second: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    written_kb: float
    window_cpu_us: float


@dataclass(frozen=True)
class Rounds:
    """The turns of each system, by the names in BOTH."""

    turns: dict[str, list[Turn]]

    def row(self, title: str, unit: str, number: Callable[[Turn], float], goal: float | None = None) -> Row:
        """More is better if the unit is "/s"."""
        etcd, kvorum = ([number(turn) for turn in self.turns[name]] for name in BOTH)
        return Row(title, unit, etcd, kvorum, more_is_better=unit == "/s", goal=None if goal is None else Goal(goal))


@contextmanager
def filled(plan: Plan, under: Path, systems: tuple[str, ...] = BOTH) -> Iterator[dict[str, Cluster]]:
    """Run a cluster of each system, with the plan's keys written in random order."""
    with ExitStack() as stack:
        clusters = {}
        for system in systems:
            cluster = clusters[system] = stack.enter_context(running(system, NODES, under, QUOTA_GIB))
            loads.fill(plan, cluster, replace(loads.FILL, shuffled=True))
            cluster.wait_quiet()
        yield clusters


def alternate(plan: Plan, workload: Workload, clusters: dict[str, Cluster]) -> Rounds:
    """Give each cluster a turn in each of the plan's rounds. The order changes from round to round."""
    turns: dict[str, list[Turn]] = {name: [] for name in clusters}
    for number in range(plan.rounds):
        for name in in_turn(clusters, number):
            result = turn(replace(plan, seed=plan.seed + 1000 * number), workload, clusters[name])
            turns[name].append(result)
            print(
                f"  {name:<6} {workload.title:<28} {result.per_second:>9,.1f}/s  p50 {result.p50_ms:7.2f} ms",
                f" p99 {result.p99_ms:7.2f} ms  CPU {result.cpu_us:7,.0f} µs  written {result.written_kb:7.1f} KB",
                flush=True,
            )
    return Rounds(turns)


def turn(plan: Plan, workload: Workload, cluster: Cluster) -> Turn:
    """Run the workload on a cluster that is at rest. Raises RuntimeError if a request fails or a write is lost."""
    pids = cluster.pids()
    cpu, written = cpu_seconds(pids), written_bytes(pids)
    m = loads.measure(plan, workload, cluster)
    cluster.wait_quiet()
    if not set(pids) <= set(cluster.pids()):
        raise RuntimeError(f"{cluster.system}, {workload.title}: a process has ended, so its costs are unknown")
    return Turn(
        m.operations_per_second,
        m.p50_ms,
        m.p99_ms,
        cpu_us=(cpu_seconds(pids) - cpu) / m.answered * 1e6,
        written_kb=(written_bytes(pids) - written) / m.answered / 1e3,
        window_cpu_us=m.server_cpu_us,
    )
