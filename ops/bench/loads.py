"""Runs a load generator against a cluster, checks its result, and adds the CPU time of the servers from /proc.

The generator is a separate process. It prints a line when its window opens and another when it closes (etcdload/main.go
describes them). The CPU time is measured between the two.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ops.bench.programs import program
from ops.bench.systems import ROOT, Cluster, cpu_seconds
from ops.bench.workloads import Plan, Workload

FILL = Workload("fill", 16, "fill")
ETCD_CONNECTIONS_PER_NODE = 2
"""On a busy machine etcd was as fast with 1, 2 or 4, and slower with 8 or 16 on three nodes.
Measure again on a quiet machine before you quote a number. With one client there is one connection to each node."""


@dataclass(frozen=True)
class Measured:
    operations_per_second: float
    answered: int
    """Successful calls, also those outside the window. Only etcdload counts them."""
    p50_ms: float
    p99_ms: float
    server_cpu_us: float
    """CPU time of all nodes together, per operation."""
    mean_ms: float = 0.0
    """Only etcdload measures it."""


def fill(plan: Plan, cluster: Cluster, workload: Workload = FILL) -> None:
    """Write every key once, in transactions of 100, or run another workload that has no window."""
    _run(plan, workload, cluster, False, lambda _: None)


def measure(
    plan: Plan,
    workload: Workload,
    cluster: Cluster,
    native: bool = False,
    at_begin: Callable[[], None] = lambda: None,
    at_end: Callable[[], None] = lambda: None,
) -> Measured:
    """Run one workload with etcd's Go client or the native client. `at_begin` and `at_end` are called when the window
    opens and closes. Raises RuntimeError if a request fails, a write is lost, or no request completes in the window."""
    servers, cpu = cluster.pids(), {}

    def mark(event: str) -> None:
        cpu[event] = cpu_seconds(servers)
        if event == "begin":
            at_begin()
        elif event == "end":
            at_end()

    result = _run(plan, workload, cluster, native, mark)
    what, operations = f"{cluster.system}, {workload.title or workload.name}", result["operations"]
    if result["errors"] or result["lost"]:
        raise RuntimeError(f"{what}: {result['errors']} errors {result['first_errors']}, {result['lost']} lost writes")
    if workload.clients and not operations:
        raise RuntimeError(f"{what}: no request completed within the window")
    rate, cpu_us = operations / result["seconds"], (cpu["end"] - cpu["begin"]) / max(1, operations) * 1e6
    answered, mean_ms = result.get("answered", 0), result.get("mean_ms", 0.0)
    return Measured(rate, answered, result["p50_ms"], result["p99_ms"], cpu_us, mean_ms)


def _run(plan: Plan, workload: Workload, cluster: Cluster, native: bool, mark: Callable[[str], None]) -> dict[str, Any]:
    """Returns the generator's result. `mark` is called with the name of each event."""
    per_node = workload.connections_per_node or (1 if workload.clients == 1 else ETCD_CONNECTIONS_PER_NODE)
    specification = {
        "endpoints": cluster.native if native else [one.load_url or one.endpoint for one in cluster.members],
        "tls": str(cluster.certificates or ""),
        "broadcasts": workload.broadcasts,
        "workload": workload.name,
        "clients": workload.clients,
        "connections": len(cluster.members) * per_node,
        "keys": plan.keys,
        "value_bytes": plan.value_bytes,
        "warmup_seconds": plan.warmup_seconds,
        "window_seconds": plan.window_seconds,
        "timeout_seconds": plan.timeout_seconds,
        "seed": plan.seed,
        "watchers": workload.watchers,
        "rate": workload.rate,
        "compaction_seconds": workload.compaction_seconds,
        "pause_seconds": workload.pause_seconds,
        "shuffled": workload.shuffled,
        "revision": workload.revision,
    }
    generator = [sys.executable, "-m", "ops.bench.nativeload"] if native else [str(program("etcdload"))]
    command = [*generator, json.dumps(specification)]
    event: dict[str, Any] = {}
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, start_new_session=True) as process:
        assert process.stdout is not None
        try:
            for event in map(json.loads, process.stdout):
                mark(event["event"])
            if process.wait() != 0 or event.get("event") != "result":
                raise RuntimeError(f"the load generator of {cluster.system} failed in {workload.name}")
        finally:
            process.kill()
    return event
