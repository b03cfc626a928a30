"""The Node and Java clients beside etcd's usual clients.

    ops/bindings.sh bench
    python -m ops.bench.bindings [--rounds 6] [--warmup 1] [--seconds 1] [--only node]

All run against a three-member kvorum cluster; etcd's clients use its gRPC ports. The two sides of a comparison run one
after the other, in alternating order, because the speed of a shared machine drifts. Each side has a new cluster,
or the second would pay for compacting the writes of the first.

A load program takes the arguments that `rate` passes. With one client object, it keeps that many calls in flight on
10,000 keys, and checks every result. It prints one JSON line with the `calls` that completed in the `seconds` after the
warm-up, or exits with 1.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import time
from pathlib import Path
from typing import NamedTuple

from cluster.cli.local import STEP_GATEWAY, STEP_NATIVE
from ops.bench.systems import REPORTS, ROOT, Cluster, Kvorum, running
from ops.bench.workloads import IN_FLIGHT

VALUE_BYTES = 256
GOAL = 2.0
"""The lowest acceptable ratio."""
_CLASSPATH = ("ops/bench/java/target/classes", "ops/bench/java/target/lib/*", "bindings/java/target/classes")


class Language(NamedTuple):
    command: list[str]
    etcd_client: str
    warmup: float
    """Seconds, for the JIT compiler."""


LANGUAGES = {
    "node": Language(["node", "ops/bench/node/load.mjs"], "npm `etcd3`", 3.0),
    "java": Language(["java", "-cp", os.pathsep.join(_CLASSPATH), "io.kvorum.bench.Load"], "jetcd", 15.0),
}
Rates = dict[tuple[str, str], list[tuple[float, float]]]
"""For a language and an operation, the calls a second of kvorum's client and of etcd's in each round."""


def endpoints(cluster: Cluster, client: str, first: int) -> str:
    shift = STEP_GATEWAY - STEP_NATIVE if client == "etcd" else 0
    found = [f"127.0.0.1:{int(endpoint.rpartition(':')[2]) + shift}" for endpoint in cluster.endpoints]
    return ",".join(found[first:] + found[:first])


def rate(language: Language, client: str, operation: str, where: str, options: argparse.Namespace) -> float:
    warmup = language.warmup if options.warmup is None else options.warmup
    arguments = {
        "--client": client,
        "--operation": operation,
        "--endpoints": where,
        "--in-flight": IN_FLIGHT,
        "--warmup": warmup,
        "--seconds": options.seconds,
        "--value-bytes": VALUE_BYTES,
    }
    command = [*language.command, *(str(part) for pair in arguments.items() for part in pair)]
    result = json.loads(subprocess.check_output(command, cwd=ROOT, timeout=warmup + options.seconds + 300))
    if not result["calls"]:
        raise RuntimeError(f"no call completed: {' '.join(command)}")
    return float(result["calls"] / result["seconds"])


def measure(options: argparse.Namespace) -> Rates:
    rates: Rates = {(name, op): [] for name in options.only or LANGUAGES for op in ("put", "get")}
    for number in range(options.rounds):
        for (name, operation), rounds in rates.items():
            language, found = LANGUAGES[name], {}
            for client in ("kvorum", "etcd")[:: -1 if number % 2 else 1]:
                with running(Kvorum(), 3, options.dir) as cluster:
                    found[client] = rate(language, client, operation, endpoints(cluster, client, number % 3), options)
                print(f"round {number + 1}, {name}, {operation}, {client}: {found[client]:,.0f}/s", flush=True)
            rounds.append((found["kvorum"], found["etcd"]))
    return rates


def page(rates: Rates, version: str) -> str:
    """The report, in Markdown."""
    lines = [
        "# Client libraries",
        "",
        f"kvorum {version} with three members, on {time.strftime('%Y-%m-%d')}, by `python -m ops.bench.bindings`. "
        f"Calls a second with {IN_FLIGHT} in flight and values of {VALUE_BYTES} bytes. Each figure is the median of "
        "the rounds, and the ratio also has their range.",
        "",
        "| | kvorum's client | compared with | its rate | ratio | goal |",
        "| --- | ---: | --- | ---: | ---: | --- |",
    ]
    for (name, operation), rounds in rates.items():
        language = LANGUAGES[name]
        own, baseline = (statistics.median(side) for side in zip(*rounds, strict=True))
        ratios = [one / other for one, other in rounds]
        ratio = statistics.median(ratios)
        lines.append(
            f"| {name.title()}, {operation} | {own:,.0f} | {language.etcd_client} | {baseline:,.0f} "
            f"| {ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f}) "
            f"| {GOAL:g}: {'met' if ratio >= GOAL else 'missed'} |"
        )
    return "\n".join([*lines, ""])


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m ops.bench.bindings", description="the client libraries")
    parser.add_argument("--only", action="append", choices=LANGUAGES, help="only this language; can be repeated")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--seconds", type=float, default=5.0, help="of each measurement")
    parser.add_argument("--warmup", type=float, help="seconds before each measurement (default: by language)")
    parser.add_argument("--dir", type=Path, default=REPORTS, help="where the data is kept during a round")
    parser.add_argument("--out", type=Path, default=REPORTS, help="directory of the report (default build/bench)")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    for directory in options.dir, options.out:
        directory.mkdir(parents=True, exist_ok=True)
    text = page(measure(options), Kvorum().version())
    (options.out / "bindings.md").write_text(text)
    print(text)


if __name__ == "__main__":
    main()
