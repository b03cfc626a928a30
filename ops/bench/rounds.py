"""Measures a workload of etcd's Go client on several running clusters, which take turns.

The speed of a shared machine changes within minutes, so only neighboring turns can be compared. A turn begins and ends
with the cluster at rest, so that it is charged for the work that its requests cause later, and for no other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from ops.bench import loads
from ops.bench.figures import Goal, Row
from ops.bench.systems import LARGE_QUOTA, Cluster, Etcd, Gateway, System, cpu_seconds, running, written_bytes
from ops.bench.workloads import Plan, Workload

NODES = 3
BOTH = ("etcd", "kvorum")
SHUFFLED_FILL = Workload("fill", 16, "fill", shuffled=True)

Clusters = dict[str, tuple[System, Cluster]]
"""By the names in BOTH."""


@dataclass(frozen=True)
class Turn:
    """The rate and the latencies are those of the window. The costs are those of all members from rest to rest, for
    each request of the turn."""

    per_second: float
    p50_ms: float
    p99_ms: float
    cpu_us: float
    written_kb: float


@dataclass(frozen=True)
class Rounds:
    """The turns of each system, by the names in BOTH."""

    turns: dict[str, list[Turn]]

    def row(self, title: str, unit: str, number: Callable[[Turn], float], goal: float | None = None) -> Row:
        """More is better if the unit is "/s"."""
        etcd, kvorum = ([number(turn) for turn in self.turns.get(name, [])] for name in BOTH)
        return Row(title, unit, etcd, kvorum, more_is_better=unit == "/s", goal=None if goal is None else Goal(goal))


def system(name: str) -> System:
    """The system with a quota that no workload reaches."""
    return Etcd(settings=LARGE_QUOTA) if name == "etcd" else Gateway(settings=LARGE_QUOTA)


@contextmanager
def filled(plan: Plan, under: Path, names: Sequence[str] = BOTH, nodes: int = NODES) -> Iterator[Clusters]:
    """Run a cluster of each system, with the plan's keys written in random order."""
    with ExitStack() as stack:
        clusters: Clusters = {}
        for name in names:
            one = system(name)
            cluster = stack.enter_context(running(one, nodes, under))
            loads.fill(plan, one, cluster, SHUFFLED_FILL)
            cluster.wait_quiet()
            clusters[name] = one, cluster
        yield clusters


def alternate(plan: Plan, workload: Workload, clusters: Clusters) -> Rounds:
    """Give each cluster a turn in each of the plan's rounds. The order changes from round to round."""
    turns: dict[str, list[Turn]] = {name: [] for name in clusters}
    for number in range(plan.rounds):
        for name in list(clusters)[:: -1 if number % 2 else 1]:
            one = turn(plan, workload, *clusters[name], seed=plan.seed + 1000 * number)
            turns[name].append(one)
            print(
                f"  {name:<6} {workload.title:<28} {one.per_second:>9,.1f}/s  p50 {one.p50_ms:7.2f} ms",
                f" p99 {one.p99_ms:7.2f} ms  CPU {one.cpu_us:7,.0f} µs  written {one.written_kb:7.1f} KB",
                flush=True,
            )
    return Rounds(turns)


def turn(plan: Plan, workload: Workload, system: System, cluster: Cluster, seed: int) -> Turn:
    """Run the workload on a cluster that is at rest. Raises RuntimeError if a request fails or a write is lost."""
    pids = [pid for node in cluster.processes() for pid in node]
    cpu, written = cpu_seconds(pids), written_bytes(pids)
    m = loads.measure(plan, workload, system, cluster, seed)
    what = f"{system.name}, {workload.title}"
    if m.errors or m.lost:
        raise RuntimeError(f"{what}: {m.errors} errors {m.first_errors[:1]}, {m.lost} lost writes")
    if not m.operations_per_second:
        raise RuntimeError(f"{what}: no request was answered within the window")
    cluster.wait_quiet()
    if not set(pids) <= {pid for node in cluster.processes() for pid in node}:
        raise RuntimeError(f"{what}: a process has ended, so its costs are unknown")
    return Turn(
        m.operations_per_second,
        m.p50_ms,
        m.p99_ms,
        cpu_us=(cpu_seconds(pids) - cpu) / m.answered * 1e6,
        written_kb=(written_bytes(pids) - written) / m.answered / 1e3,
    )
