"""What broadcasts save, beside one stream for each native client."""

from __future__ import annotations

from dataclasses import replace

from ops.bench import loads
from ops.bench.figures import Row, Table
from ops.bench.systems import Cluster, machine_cpu_seconds
from ops.bench.workloads import Plan, Workload

RATE = 20


def table(plan: Plan, cluster: Cluster, clients: int) -> Table:
    shared = Workload("put", 3, "broadcasts", watchers=clients, rate=RATE)
    loads_in_turn = (replace(shared, title="streams", broadcasts=False), shared)
    found = [[_measure(plan, load, cluster) for load in loads_in_turn] for _ in range(plan.rounds)]
    rows = [
        Row(title, unit, [streams[column] for streams, _ in found], [published[column] for _, published in found])
        for column, (title, unit) in enumerate(
            (("server CPU time per event", "µs"), ("the same with the clients", "µs"), ("response to event, p50", "ms"))
        )
    ]
    method = (
        f"{clients:,} Python clients in one process, each with its own connections to one of three members, watch the "
        f"same prefix, which gets {RATE} puts a second."
    )
    return Table(f"{clients:,} watching clients", method, rows, ("streams", "broadcasts", "native"))


def _measure(plan: Plan, workload: Workload, cluster: Cluster) -> tuple[float, float, float]:
    cluster.wait_quiet()
    machine: list[float] = []

    def sample() -> None:
        machine.append(machine_cpu_seconds())

    found = loads.measure(plan, workload, cluster, True, sample, sample)
    events = found.operations_per_second * plan.window_seconds
    return found.server_cpu_us, (machine[1] - machine[0]) / events * 1e6, found.p50_ms
