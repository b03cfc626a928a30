"""Three members with slow disks, and three that are far apart: elections, rate and latency under ten minutes of puts.

ops/bench/delay adds the delays, from outside and in the same way for both systems. The loads wait for these delays and
not for the CPUs, so all four clusters run at the same time.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.members import PORTS, Member, run_load
from ops.bench.programs import program
from ops.bench.systems import Cluster, free_block, machine_cpu_seconds, spawn

MEMBERS, KEYS, VALUE_BYTES = 3, 10_000, 256
SECONDS, QUICK_SECONDS, WARMUP_SECONDS = 600, 15, 2
SYSTEMS = ("etcd", "kvorum")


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
    cases = [(condition, system) for condition in CONDITIONS for system in SYSTEMS]
    program("etcdload")
    with ExitStack() as stack:
        data = Path(tempfile.mkdtemp(prefix="bench-slow-", dir=options.directory))
        stack.callback(shutil.rmtree, data)
        base = free_block(len(cases) * MEMBERS * PORTS)
        clusters = [
            _start(stack, condition, system, data / str(i), base + i * MEMBERS * PORTS)
            for i, (condition, system) in enumerate(cases)
        ]
        for (condition, system), cluster in zip(cases, clusters, strict=True):
            _check_delay(condition, system, cluster)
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


def _start(stack: ExitStack, condition: Condition, system: str, data: Path, base: int) -> Cluster:
    data.mkdir()
    relayed = condition.round_trip_ms > 0
    members = [Member(system, f"n{i}", data / f"n{i}", base + i * PORTS, relayed) for i in range(MEMBERS)]
    cluster = Cluster([one.endpoint for one in members], [one.health for one in members], [], data / "log", True)
    stack.callback(cluster.stop)
    delay = str(program("delay"))
    commands = [member.command(members) for member in members]
    if relayed:
        commands.append([delay, "relay", f"{condition.round_trip_ms / 2}ms", *(member.route for member in members)])
    else:
        commands = [[delay, "syncs", f"{condition.sync_ms}ms", *command] for command in commands]
    for command in commands:
        cluster.roots.append(spawn(command, cluster.log))
    return cluster


def _check_delay(condition: Condition, system: str, cluster: Cluster) -> None:
    """Wait for the cluster. Raises RuntimeError if any member completes a put in less than the delay."""
    try:
        cluster.wait_ready()
    except RuntimeError as error:
        raise RuntimeError(f"{system}, {condition.title}: {error}\n{cluster.log_end()}") from error
    took = []
    for endpoint in cluster.endpoints * 2:
        began = time.monotonic()
        _call(endpoint, "kv/put", {"key": "cHJvYmU="})
        took.append(1000 * (time.monotonic() - began))
    print(f"  {system}, {condition.title}: single puts take {' '.join(f'{ms:.0f}' for ms in took)} ms", flush=True)
    if min(took) < condition.sync_ms + condition.round_trip_ms:
        raise RuntimeError(f"{system}, {condition.title}: the delay is not in effect")


def _measure(seconds: float, condition: Condition, cluster: Cluster) -> Found:
    before = _term(cluster)
    result = run_load(
        cluster.endpoints,
        "put",
        seconds,
        clients=condition.in_flight,
        keys=KEYS,
        value_bytes=VALUE_BYTES,
        warmup_seconds=WARMUP_SECONDS,
    )
    if result["errors"]:
        raise RuntimeError(f"{condition.title}: {result['errors']} puts failed: {result['first_errors']}")
    rate = result["operations"] / result["seconds"]
    return Found(_term(cluster) - before, rate, result["p50_ms"], result["p99_ms"])


def _term(cluster: Cluster) -> int:
    """Every leader change raises the term."""
    return max(int(_call(endpoint, "maintenance/status", {})["raftTerm"]) for endpoint in cluster.endpoints)


def _call(endpoint: str, path: str, request: dict[str, str]) -> Any:
    with urllib.request.urlopen(f"http://{endpoint}/v3/{path}", json.dumps(request).encode(), timeout=30) as response:
        return json.load(response)


def _rows(condition: Condition, etcd: Found, kvorum: Found) -> list[Row]:
    title = condition.title
    return [
        Row(f"{title}: leader changes", "", [etcd.elections], [kvorum.elections], goal=Goal(0, absolute=True)),
        Row(
            f"{title}: puts a second, {condition.in_flight} in flight",
            "/s",
            [etcd.rate],
            [kvorum.rate],
            more_is_better=True,
            goal=Goal(1),
        ),
        Row(f"{title}: median latency", "ms", [etcd.p50_ms], [kvorum.p50_ms]),
        Row(f"{title}: p99", "ms", [etcd.p99_ms], [kvorum.p99_ms], goal=Goal(1)),
    ]
