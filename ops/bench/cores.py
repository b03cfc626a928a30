"""Calculates the size of machine on which etcd would draw level: it spreads its work over all cores, and kvorum
cannot."""

from __future__ import annotations

from collections.abc import Mapping

from ops.bench import ceiling, loads
from ops.bench.figures import Row, Table
from ops.bench.systems import Cluster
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
        pairs = [
            (
                _leader_cpu_us(plan, workload, clusters["etcd"]),
                ceiling.cpu_us(plan, workload, clusters["kvorum"], False),
            )
            for _ in range(plan.rounds)
        ]
        etcd, totals = [theirs for theirs, _ in pairs], [sum(ours.values()) for _, ours in pairs]
        serial = [max(ours["raft"], ours["apply"]) for _, ours in pairs]
        level = [theirs / ours for theirs, ours in zip(etcd, serial, strict=True)]
        rows += [
            Row(f"{workload.title}: the leader's CPU time", "µs", etcd, totals),
            Row(f"{workload.title}: of that, in the busiest thread", "µs", kvorum=serial),
            Row(f"{workload.title}: calculated cores for a tie", "", kvorum=level),
        ]
    method = (
        f"The leader of three members gets all requests, for {plan.keys:,} keys of {plan.value_bytes} bytes. The cores "
        "are **calculated, not measured**: etcd's CPU time divided by that of kvorum's raft or apply thread, whichever "
        "is busier. This assumes that etcd gains fully from each core, and that kvorum has enough "
        "`--gateway-processes`."
    )
    return Table("larger machines", method, rows)


def _leader_cpu_us(plan: Plan, workload: Workload, cluster: Cluster) -> float:
    cluster.wait_quiet()
    return loads.measure(plan, workload, Cluster(cluster.system, [cluster.leader()])).server_cpu_us
