"""Calculates how many requests a member could serve if each of its threads had a core of its own.

The raft, apply and gateway processes each do their work in one thread, so the busiest of the three sets the limit.
"""

from __future__ import annotations

from collections.abc import Mapping

from ops.bench import loads
from ops.bench.figures import Row, Table
from ops.bench.systems import Cluster, Member, cpu_seconds, main_thread_seconds
from ops.bench.workloads import IN_FLIGHT, Plan, Workload

REQUESTS = {"put": "put", "get": "linearizable get", "txn": "transaction"}
PROCESSES = ("raft", "apply", "gateway")
REST = "all other threads"


def table(plan: Plan, cluster: Cluster) -> Table:
    """The cluster has the plan's keys."""
    rows = []
    for name, title in REQUESTS.items():
        grpc, native = (cpu_us(plan, Workload(name, IN_FLIGHT, name), cluster, native) for native in (False, True))
        rows += request_rows(title, grpc, native)
    method = (
        f"The leader of three members gets all requests, {IN_FLIGHT} in flight, with values of {plan.value_bytes} "
        "bytes. The CPU times are measured, for the main thread of each process; the other threads include RocksDB's "
        "and the WAL writer. A ceiling is **calculated, not measured**: one second divided by the time of the busiest "
        "main thread, with enough `--gateway-processes` or with one."
    )
    return Table("the leader's CPU time per request", method, rows, ("etcd", "gRPC", "native"))


def request_rows(title: str, grpc: Mapping[str, float], native: Mapping[str, float]) -> list[Row]:
    """From the microseconds per request of PROCESSES and REST. Native requests do not pass the gateway."""
    rows = [
        Row(f"{title}: {part}", "µs", kvorum=[grpc[part]], native=[] if part == "gateway" else [native[part]])
        for part in (*PROCESSES, REST)
    ]
    most = [[1e6 / max(times["raft"], times["apply"])] for times in (grpc, native)]
    with_one = [1e6 / max(grpc[name] for name in PROCESSES)]
    return [
        *rows,
        Row(f"{title}: calculated ceiling, requests/s", "/s", (), most[0], most[1], more_is_better=True),
        Row(f"{title}: the same with one gateway", "/s", kvorum=with_one, more_is_better=True),
    ]


def cpu_us(plan: Plan, workload: Workload, cluster: Cluster, native: bool) -> dict[str, float]:
    cluster.wait_quiet()
    leader, samples = cluster.leader(), list[dict[str, float]]()
    pids = leader.pids()

    def sample() -> None:
        samples.append(_cpu_seconds(leader, pids))

    found = loads.measure(plan, workload, Cluster(cluster.system, [leader]), native, sample, sample)
    if cluster.leader() is not leader:
        raise RuntimeError(f"the leader has changed during the load {workload.name}")
    (before, after), requests = samples, found.operations_per_second * plan.window_seconds
    return {part: (after[part] - before[part]) / requests * 1e6 for part in after}


def _cpu_seconds(member: Member, pids: list[int]) -> dict[str, float]:
    main = {name: main_thread_seconds(member.pid(name)) for name in PROCESSES}
    return main | {REST: cpu_seconds(pids) - sum(main.values())}
