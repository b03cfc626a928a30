"""The section `sustained`: puts for minutes, puts at an equal rate, and the leader's death, on three members."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import grpc

from kvorum import etcd_pb2 as pb
from ops.bench import rounds
from ops.bench.figures import Options, Row, Table
from ops.bench.keyspace import connected
from ops.bench.systems import Cluster
from ops.bench.workloads import IN_FLIGHT, Plan, Workload

METHOD = (
    "Three members, 100,000 keys of 256 bytes, up to 256 requests in flight. The sustained puts are measured once, "
    "without a pause, for two minutes with two compactions; for the last row, all processes of the leader are killed."
)
PUT = Workload("put", IN_FLIGHT, "put")
KEYS, COMPACTION_SECONDS, RATE_GOAL = 100_000, 60.0, 1.7
ANSWER_SECONDS_MAX, RETRY_SECONDS = 60.0, 0.01


def run(options: Options) -> list[Table]:
    keys, interval, seconds, turns = (5000, 1.0, 1.0, 1) if options.quick else (KEYS, COMPACTION_SECONDS, 2.0, 3)
    with rounds.filled(Plan(keys=keys), options.directory) as clusters:
        puts = _lasting(clusters, keys, interval)
        equal = _at_half_rate(clusters, Plan(rounds=turns, keys=keys, warmup_seconds=0.5, window_seconds=seconds))
    deaths = [[failover(options.directory, name) for name in rounds.BOTH] for _ in range(turns)]
    etcd, kvorum = map(list, zip(*deaths, strict=True))
    rows = [
        puts.row("puts/s for minutes, a compaction every 60 s", "/s", lambda turn: turn.per_second, RATE_GOAL),
        puts.row("the same, p99", "ms", lambda turn: turn.p99_ms),
        equal.row("put at half of etcd's maximum rate, p50", "ms", lambda turn: turn.p50_ms),
        equal.row("the same, server CPU time per put", "µs", lambda turn: turn.cpu_us),
        Row("from the leader's death to the next successful put", "s", etcd, kvorum),
    ]
    return [Table("sustained load and failover", METHOD, rows)]


def lasting(
    under: Path, interval: float = COMPACTION_SECONDS, *, systems: Sequence[str] = rounds.BOTH, keys: int = KEYS
) -> rounds.Rounds:
    """Only the sustained puts, on new clusters."""
    with rounds.filled(Plan(keys=keys), under, systems) as clusters:
        return _lasting(clusters, keys, interval)


def _lasting(clusters: rounds.Clusters, keys: int, interval: float) -> rounds.Rounds:
    """Put without a pause, with a compaction every `interval` seconds. The window is two intervals long, and ends a
    quarter of an interval after the second compaction, so it pays for discarding as much history as it writes."""
    plan = Plan(rounds=1, keys=keys, warmup_seconds=interval / 4, window_seconds=2 * interval)
    return rounds.alternate(plan, replace(PUT, compaction_seconds=interval), clusters)


def _at_half_rate(clusters: rounds.Clusters, plan: Plan) -> rounds.Rounds:
    """Give both systems half as many puts a second as etcd can answer."""
    most = rounds.turn(plan, PUT, *clusters["etcd"], seed=plan.seed).per_second
    return rounds.alternate(plan, replace(PUT, title="put at half rate", rate=most / 2), clusters)


def failover(under: Path, system: str) -> float:
    """Kill the leader of a new cluster. Returns the seconds until another member answers a put."""
    with rounds.filled(Plan(keys=1000), under, [system]) as clusters:
        _, cluster = clusters[system]
        leader = [_leads(endpoint) for endpoint in cluster.endpoints].index(True)
        with connected(cluster.endpoints[leader - 1]) as channel, _killed(cluster, leader):
            seconds = _first_answer(channel)
        if cluster.per_node:  # a stopping etcd would spend 7 s trying to make the dead member the leader
            for root in cluster.roots:
                root.kill()
    print(f"  {system:<6} failover in {seconds:.2f} s", flush=True)
    return seconds


def _leads(endpoint: str) -> bool:
    with connected(endpoint) as channel:
        ask = channel.unary_unary(
            "/etcdserverpb.Maintenance/Status", pb.StatusRequest.SerializeToString, pb.StatusResponse.FromString
        )
        status = ask(pb.StatusRequest(), timeout=10)
    return bool(status.leader == status.header.member_id)


@contextmanager
def _killed(cluster: Cluster, node: int) -> Iterator[None]:
    """Kill all processes of a node, as if its machine had lost its power. `kvorum local` must not start it again."""
    root = None if cluster.per_node else cluster.roots[0].pid
    pids = cluster.processes()[node]
    if root:
        os.kill(root, signal.SIGSTOP)
    try:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):  # a process may end with the one before it
                os.kill(pid, signal.SIGKILL)
        yield
    finally:
        if root:
            os.kill(root, signal.SIGCONT)


def _first_answer(channel: grpc.Channel) -> float:
    put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString, bytes)
    began = time.perf_counter()
    while time.perf_counter() < began + ANSWER_SECONDS_MAX:
        try:
            put(pb.PutRequest(key=b"after"), timeout=ANSWER_SECONDS_MAX)
            return time.perf_counter() - began
        except grpc.RpcError:  # it names no leader, or a time-out
            time.sleep(RETRY_SECONDS)
    raise RuntimeError(f"no put was answered within {ANSWER_SECONDS_MAX:.0f} s after the leader's death")
