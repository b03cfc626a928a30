"""The Node and Java clients beside etcd's usual clients.

All run against one kvorum cluster; etcd's clients use its gRPC ports. The two sides of a comparison run one after the
other, in alternating order, because the speed of a shared machine drifts. Each waits until the cluster is idle,
or it would pay for compacting the writes of the other.

A load program takes the arguments that `rate` passes. With one client object, it keeps that many calls in flight on
10,000 keys, and checks every result. It prints one JSON line with the `calls` that completed in the `seconds` after the
warm-up, or exits with 1.
"""

from __future__ import annotations

import json
import os
import subprocess
from typing import NamedTuple

from ops.bench.figures import Row, Table
from ops.bench.order import in_turn
from ops.bench.systems import ROOT, Cluster
from ops.bench.workloads import IN_FLIGHT

VALUE_BYTES = 256
ROUNDS, SECONDS = 2, 1.5
_CLASSPATH = ("ops/bench/java/target/classes", "ops/bench/java/target/lib/*", "bindings/java/target/classes")


class Language(NamedTuple):
    command: list[str]
    etcd_client: str
    warmup: float
    """Seconds, for the JIT compiler."""


LANGUAGES = {
    "node": Language(["node", "ops/bench/node/load.mjs"], "npm `etcd3`", 1.0),
    "java": Language(["java", "-cp", os.pathsep.join(_CLASSPATH), "io.kvorum.bench.Load"], "jetcd", 6.0),
}


def check_built() -> None:
    for path in "ops/bench/node/node_modules", "ops/bench/java/target":
        if not (ROOT / path).exists():
            raise SystemExit(f"{path} is missing: run `ops/bindings.sh bench`, as `make bench` does")


def endpoints(cluster: Cluster, client: str, first: int) -> str:
    found = [member.address["client" if client == "etcd" else "native"] for member in cluster.members]
    return ",".join(found[first:] + found[:first])


def rate(language: Language, client: str, operation: str, where: str, quick: bool) -> float:
    warmup, seconds = (language.warmup / 3, 0.5) if quick else (language.warmup, SECONDS)
    arguments = {
        "--client": client,
        "--operation": operation,
        "--endpoints": where,
        "--in-flight": IN_FLIGHT,
        "--warmup": warmup,
        "--seconds": seconds,
        "--value-bytes": VALUE_BYTES,
    }
    command = [*language.command, *(str(part) for pair in arguments.items() for part in pair)]
    result = json.loads(subprocess.check_output(command, cwd=ROOT, timeout=warmup + seconds + 300))
    if not result["calls"]:
        raise RuntimeError(f"no call completed: {' '.join(command)}")
    return float(result["calls"] / result["seconds"])


def table(cluster: Cluster, quick: bool) -> Table:
    rounds = 1 if quick else ROUNDS
    rows = []
    for name, language in LANGUAGES.items():
        for operation in "put", "get":
            rates: dict[str, list[float]] = {"kvorum": [], "etcd": []}
            for number in range(rounds):
                for client in in_turn(rates, number):
                    cluster.wait_quiet()
                    rates[client].append(rate(language, client, operation, endpoints(cluster, client, number), quick))
                    print(f"{name}, {operation}, {client}: {rates[client][-1]:,.0f}/s")
            title = f"{name.title()} ({language.etcd_client}), {operation}s/s"
            rows.append(Row(title, "/s", rates["etcd"], rates["kvorum"], more_is_better=True))
    method = (
        f"Both clients call the same kvorum cluster of three members, with {IN_FLIGHT} calls in flight and values of "
        f"{VALUE_BYTES} bytes."
    )
    return Table("", method, rows, ("etcd's client", "kvorum's client", ""))
