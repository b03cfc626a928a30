"""Three members with slow disks, and three that are far apart: elections, rate and latency under ten minutes of puts.

ops/bench/delay adds the delays, from outside and in the same way for both systems. The loads wait for these delays and
not for the CPUs, so all four clusters run at the same time.
"""

from __future__ import annotations

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from ops.bench import loads
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.programs import program
from ops.bench.relays import relayed
from ops.bench.systems import BOTH, Cluster, created, machine_cpu_seconds
from ops.bench.workloads import Plan, Workload

MEMBERS, KEYS, VALUE_BYTES = 3, 10_000, 256
SECONDS, QUICK_SECONDS, WARMUP_SECONDS = 600, 15, 2


class Condition(NamedTuple):
    """One of the two delays is 0."""

    title: str
    sync_ms: int
    round_trip_ms: int
    in_flight: int
    """Few enough to leave the CPUs mostly idle."""


CONDITIONS = (Condition("100 ms for each sync", 100, 0, 48), Condition("50 ms between members", 0, 50, 18))


class Found(NamedTuple):
    elections: int
    rate: float
    p50_ms: float
    p99_ms: float


def run(options: Options) -> list[Table]:
    seconds = QUICK_SECONDS if options.quick else SECONDS
    cases = [(condition, system) for condition in CONDITIONS for system in BOTH]
    program("etcdload")
    with ExitStack() as stack:
        clusters = [_start(stack, condition, system, options.directory) for condition, system in cases]
        print(f"  puts for {seconds} s", flush=True)
        began, cpu = time.monotonic(), machine_cpu_seconds()
        conditions = [condition for condition, _ in cases]
        pool = ThreadPoolExecutor(len(cases))
        stack.callback(pool.shutdown, wait=False)
        found = dict(zip(cases, pool.map(partial(_measure, seconds), conditions, clusters), strict=True))
        cpus = (machine_cpu_seconds() - cpu) / (time.monotonic() - began)
    method = (
        f"Three members with default settings take puts of {VALUE_BYTES} bytes for {seconds} s, from nearby "
        "clients at all members. A seccomp filter delays each `fsync` and `fdatasync`, or a TCP relay the "
        f"peer traffic; the four clusters ran at the same time, on {cpus:.1f} of {os.cpu_count()} CPUs."
    )
    rows = [row for each in CONDITIONS for row in _rows(each, found[each, "etcd"], found[each, "kvorum"])]
    return [Table("slow disks and distant members", method, rows)]


def _start(stack: ExitStack, condition: Condition, system: str, under: Path) -> Cluster:
    delay = str(program("delay"))
    after_members = stack.enter_context(ExitStack())
    cluster = stack.enter_context(created(system, MEMBERS, under))
    if condition.round_trip_ms:
        after_members.enter_context(relayed(cluster.members, condition.round_trip_ms / 2))
    cluster.start([delay, "syncs", f"{condition.sync_ms}ms"] if condition.sync_ms else [])
    _check_delay(condition, system, cluster)
    return cluster


def _check_delay(condition: Condition, system: str, cluster: Cluster) -> None:
    """Raises RuntimeError if any member completes a put in less than the delay."""
    took = []
    for member in cluster.members * 2:
        began = time.monotonic()
        member.call("KV/Put", pb.PutRequest(key=b"probe"))
        took.append(1000 * (time.monotonic() - began))
    print(f"  {system}, {condition.title}: single puts take {' '.join(f'{ms:.0f}' for ms in took)} ms", flush=True)
    if min(took) < condition.sync_ms + condition.round_trip_ms:
        raise RuntimeError(f"{system}, {condition.title}: the delay is not in effect")


def _measure(seconds: float, condition: Condition, cluster: Cluster) -> Found:
    before = _term(cluster)
    plan = Plan(1, WARMUP_SECONDS, seconds, KEYS, VALUE_BYTES, timeout_seconds=30)
    puts = loads.measure(plan, Workload("put", condition.in_flight, condition.title), cluster)
    return Found(_term(cluster) - before, puts.operations_per_second, puts.p50_ms, puts.p99_ms)


def _term(cluster: Cluster) -> int:
    """Every leader change raises the term."""
    return max(member.status().raftTerm for member in cluster.members)


def _rows(condition: Condition, etcd: Found, kvorum: Found) -> list[Row]:
    title = condition.title
    elections = Row(f"{title}: leader changes", "", [etcd.elections], [kvorum.elections], goal=Goal(0, absolute=True))
    p99 = Row(f"{title}: p99", "ms", [etcd.p99_ms], [kvorum.p99_ms], goal=Goal(1))
    if condition.round_trip_ms:  # the section `sites` has the medians, which also decide the rate
        return [elections, p99]
    rate = f"{title}: puts a second, {condition.in_flight} in flight"
    return [
        elections,
        Row(rate, "/s", [etcd.rate], [kvorum.rate], more_is_better=True, goal=Goal(1)),
        Row(f"{title}: median latency", "ms", [etcd.p50_ms], [kvorum.p50_ms]),
        p99,
    ]
