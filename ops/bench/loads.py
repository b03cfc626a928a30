"""Runs a load generator against a cluster and adds the CPU time of the servers and of the generator, from /proc.

For both systems the generator is a separate process, so that its CPU time is measured in the same way. It prints a line
when its window opens and another when it closes (etcdload/main.go describes them). The CPU time is measured between the
two.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from ops.bench.programs import program
from ops.bench.systems import ROOT, Cluster, System, cpu_seconds, descendants, machine_cpu_seconds
from ops.bench.workloads import Plan, Workload

ETCD_CONNECTIONS_PER_NODE = 2
"""On a busy machine etcd was as fast with 1, 2 or 4, and slower with 8 or 16 on three nodes.
Measure again on a quiet machine before you quote a number. With one client there is one connection to each node."""


@dataclass(frozen=True)
class Measured:
    operations_per_second: float
    answered: int
    """Successful calls, also those outside the window. Only etcdload counts them."""
    p50_ms: float
    p90_ms: float
    p99_ms: float
    max_ms: float
    per_endpoint: list[int]
    errors: int
    first_errors: list[str]
    read_back: int
    lost: int
    server_cpu_us: float
    """CPU time of all nodes together, per operation."""
    client_cpu_us: float
    cpus_used: float
    """CPUs kept busy by servers and generator together. If it is close to the number of CPUs, the machine is the
    limit."""
    cpus_foreign: float
    """CPUs kept busy by everything else, with the time stolen by the host of a virtual machine."""


def generator(system: System) -> list[str]:
    if system.name == "kvorum":
        return [sys.executable, "-m", "ops.bench.nativeload"]
    return [str(program("etcdload"))]


def specification(
    plan: Plan, workload: Workload, cluster: Cluster, seed: int, per_node: int = ETCD_CONNECTIONS_PER_NODE
) -> dict[str, Any]:
    return {
        "endpoints": cluster.endpoints,
        "workload": workload.name,
        "clients": workload.clients,
        "connections": len(cluster.endpoints) * (1 if workload.clients == 1 else per_node),
        "keys": plan.keys,
        "value_bytes": plan.value_bytes,
        "warmup_seconds": plan.warmup_seconds,
        "window_seconds": plan.window_seconds,
        "timeout_seconds": plan.timeout_seconds,
        "seed": seed,
        "watchers": workload.watchers,
        "rate": workload.rate,
        "compaction_seconds": workload.compaction_seconds,
        "shuffled": workload.shuffled,
    }


FILL = Workload("fill", 16, "fill")


def fill(plan: Plan, system: System, cluster: Cluster, workload: Workload = FILL) -> None:
    """Write every key once, in transactions of 100, or run another workload that has no window."""
    _run(system, specification(plan, workload, cluster, plan.seed), [])


def measure(
    plan: Plan,
    workload: Workload,
    system: System,
    cluster: Cluster,
    seed: int,
    per_node: int = ETCD_CONNECTIONS_PER_NODE,
    at_begin: Callable[[int], None] = lambda _: None,
) -> Measured:
    """Run one workload. `at_begin` is called with the generator's process id when the window opens."""
    servers = [pid for node in cluster.processes() for pid in node]
    spec = specification(plan, workload, cluster, seed, per_node)
    result, used = _run(system, spec, servers, at_begin)
    operations, seconds = max(1, result["operations"]), result["seconds"]
    same = ("p50_ms", "p90_ms", "p99_ms", "max_ms", "per_endpoint", "errors", "read_back", "lost")
    return Measured(
        operations_per_second=result["operations"] / seconds,
        answered=result.get("answered", 0),
        server_cpu_us=used.servers / operations * 1e6,
        client_cpu_us=used.generator / operations * 1e6,
        cpus_used=(used.servers + used.generator) / seconds,
        cpus_foreign=max(0.0, used.machine - used.servers - used.generator) / seconds,
        first_errors=result["first_errors"] or [],
        **{name: result[name] for name in same},
    )


class _Used(NamedTuple):
    """CPU seconds."""

    servers: float
    generator: float
    machine: float

    def since(self, earlier: _Used) -> _Used:
        return _Used(*(now - then for now, then in zip(self, earlier, strict=True)))


def _run(
    system: System, spec: dict[str, Any], servers: list[int], at_begin: Callable[[int], None] = lambda _: None
) -> tuple[dict[str, Any], _Used]:
    """The generator's result, and the CPU time used while its window was open."""
    process = subprocess.Popen(
        [*generator(system), json.dumps(spec)], cwd=ROOT, stdout=subprocess.PIPE, text=True, start_new_session=True
    )
    assert process.stdout is not None
    marks: dict[str, _Used] = {}
    result: dict[str, Any] | None = None
    try:
        for line in process.stdout:
            event = json.loads(line)
            generators = [process.pid, *descendants(process.pid)]
            marks[event["event"]] = _Used(cpu_seconds(servers), cpu_seconds(generators), machine_cpu_seconds())
            if event["event"] == "begin":
                at_begin(process.pid)
            if event["event"] == "result":
                result = event
        if process.wait() != 0 or result is None:
            raise RuntimeError(f"the load generator of {system.name} failed in {spec['workload']}")
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()
    if "begin" not in marks:
        return result, _Used(0.0, 0.0, 0.0)
    return result, marks["end"].since(marks["begin"])
