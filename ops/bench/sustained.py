"""The section `sustained`: puts for minutes, puts at an equal rate, and the leader's death, on three members."""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path

import grpc

from kvorum import etcd_pb2 as pb
from ops.bench import rounds
from ops.bench.figures import Options, Row, Table
from ops.bench.systems import BOTH, Cluster, Member, kill
from ops.bench.workloads import IN_FLIGHT, Plan, Workload

METHOD = (
    "Three members, 100,000 keys of 256 bytes, up to 256 requests in flight. The sustained puts have one round, "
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
    deaths = [[failover(options.directory, name) for name in BOTH] for _ in range(turns)]
    etcd, kvorum = map(list, zip(*deaths, strict=True))
    rows = [
        puts.row("puts/s for minutes, a compaction every 60 s", "/s", lambda turn: turn.per_second, RATE_GOAL),
        puts.row("the same, p99", "ms", lambda turn: turn.p99_ms),
        equal.row("put at half of etcd's maximum rate, p50", "ms", lambda turn: turn.p50_ms),
        equal.row("the same, server CPU time per put", "µs", lambda turn: turn.cpu_us),
        Row("from the leader's death to the next successful put", "s", etcd, kvorum),
    ]
    return [Table("sustained load and failover", METHOD, rows)]


def _lasting(clusters: dict[str, Cluster], keys: int, interval: float) -> rounds.Rounds:
    """Put without a pause, with a compaction every `interval` seconds. The window is two intervals long, and ends a
    quarter of an interval after the second compaction, so it pays for discarding as much history as it writes."""
    plan = Plan(rounds=1, keys=keys, warmup_seconds=interval / 4, window_seconds=2 * interval)
    return rounds.alternate(plan, replace(PUT, compaction_seconds=interval), clusters)


def _at_half_rate(clusters: dict[str, Cluster], plan: Plan) -> rounds.Rounds:
    """Give both systems half as many puts a second as etcd can answer."""
    most = rounds.turn(plan, PUT, clusters["etcd"]).per_second
    return rounds.alternate(plan, replace(PUT, title="put at half rate", rate=most / 2), clusters)


def failover(under: Path, system: str) -> float:
    """Kill the leader of a new cluster. Returns the seconds until another member answers a put."""
    with rounds.filled(Plan(keys=1000), under, (system,)) as clusters:
        cluster = clusters[system]
        leader = cluster.leader()
        kill(leader.pids())
        seconds = _first_answer(next(member for member in cluster.members if member is not leader))
        if system == "etcd":  # a stopping etcd would spend 7 s trying to make the dead member the leader
            kill(cluster.pids())
    print(f"  {system:<6} failover in {seconds:.2f} s", flush=True)
    return seconds


def _first_answer(member: Member) -> float:
    began = time.perf_counter()
    while time.perf_counter() < began + ANSWER_SECONDS_MAX:
        try:
            member.call("KV/Put", pb.PutRequest(key=b"after"), ANSWER_SECONDS_MAX)
            return time.perf_counter() - began
        except grpc.RpcError:  # it names no leader, or a time-out
            time.sleep(RETRY_SECONDS)
    raise RuntimeError(f"no put was answered within {ANSWER_SECONDS_MAX:.0f} s after the leader's death")
