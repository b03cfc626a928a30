"""Calculates the size of machine on which etcd would draw level: it spreads its work over all cores, and kvorum
cannot."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence

from ops.bench import loads
from ops.bench.figures import Row, Table
from ops.bench.systems import Cluster, cpu_seconds, main_thread_seconds
from ops.bench.workloads import IN_FLIGHT, Plan, Workload

REQUESTS = (
    Workload("put", IN_FLIGHT, "put"),
    Workload("get", IN_FLIGHT, "linearizable get"),
    Workload("page", IN_FLIGHT, "page of 20 keys"),
    Workload("list", 2, "list of all keys"),
)


def table(plan: Plan, clusters: Mapping[str, Cluster]) -> Table:
    """The clusters have the plan's keys."""
    rows = []
    for workload in REQUESTS:
        etcd, totals, serial = [], [], []
        for _ in range(plan.rounds):
            etcd.append(_cpu_us(plan, workload, clusters["etcd"], ())[0])
            total, *threads = _cpu_us(plan, workload, clusters["kvorum"], ("raft", "apply"))
            totals.append(total)
            serial.append(max(threads))
        level = statistics.median(etcd) / statistics.median(serial)
        rows += [
            Row(f"{workload.title}: the leader's CPU time", "µs", etcd, totals),
            Row(f"{workload.title}: of that, in the busiest thread", "µs", kvorum=serial),
            Row(f"{workload.title}: calculated cores for a tie", "", kvorum=[level]),
        ]
    method = (
        f"The leader of three members gets all requests, for {plan.keys:,} keys of {plan.value_bytes} bytes. The cores "
        "are **calculated, not measured**: etcd's CPU time divided by that of kvorum's raft or apply thread, whichever "
        "is busier. This assumes that etcd gains fully from each core, and that kvorum has enough "
        "`--gateway-processes`."
    )
    return Table("larger machines", method, rows)


def _cpu_us(plan: Plan, workload: Workload, cluster: Cluster, processes: Sequence[str]) -> list[float]:
    """The leader's CPU time for each request: all of it, and then that of the main thread of each of these
    processes."""
    cluster.wait_quiet()
    leader, samples = cluster.leader(), list[list[float]]()
    pids = leader.pids()

    def sample() -> None:
        samples.append([cpu_seconds(pids), *(main_thread_seconds(leader.pid(name)) for name in processes)])

    found = loads.measure(plan, workload, Cluster(cluster.system, [leader]), False, sample, sample)
    if cluster.leader() is not leader:
        raise RuntimeError(f"the leader has changed during the load {workload.name}")
    requests = found.operations_per_second * plan.window_seconds
    return [(after - before) / requests * 1e6 for before, after in zip(*samples, strict=True)]
