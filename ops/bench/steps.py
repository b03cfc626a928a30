"""Where the time of a lone put on one node goes, from the system calls of the node. Needs `perf`, and root.

    python -m ops.bench.steps [--beside CLONE]

etcd's Go client makes one put after the other. A step of a process lasts from its wake-up until it passes the put on.
The rest is the way to the next one: the system call that sends, and the time until the receiver runs. `--beside` names
a clone with another version, which `make up` has built. Both run, and are measured in turn.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

from ops.bench import loads
from ops.bench.systems import ROOT, Cluster, Gateway, running
from ops.bench.workloads import Plan, Workload

TURNS, TURN_SECONDS = 5, 1.0
WAY = "between processes and threads"
STEPS = [
    ("gateway", "exit_poll", "gateway: receives the call and passes it on"),
    ("gateway", "enter_sendmsg", WAY),
    ("apply", "exit_poll", "apply: checks it and proposes it"),
    ("apply", "enter_sendmsg", WAY),
    ("raft", "exit_poll", "raft: appends it to the log"),
    ("raft", "enter_futex", WAY),
    ("raft's thread", "enter_pwrite64", "the disk"),
    ("raft's thread", "exit_fdatasync", WAY),
    ("raft", "exit_poll", "raft: finds it committed, and passes it on"),
    ("raft", "enter_sendmsg", WAY),
    ("apply", "exit_poll", "apply: applies it and answers"),
    ("apply", "enter_sendmsg", WAY),
    ("gateway", "exit_poll", "gateway: passes the answer on"),
    ("gateway", "enter_sendto", ""),
]
"""Who does what, and the step that begins with it."""

Event = tuple[str, str, float]
"""Who, what, and when in microseconds."""


def puts(events: Iterable[Event]) -> Iterator[dict[str, float]]:
    """The microseconds of each step, for each put."""
    times: list[float] = []
    for who, what, when in events:
        if len(times) == 1 and (who, what) == STEPS[0][:2]:  # the earlier wake-up brought no call
            times.clear()
        if (who, what) == STEPS[len(times)][:2]:
            times.append(when)
        if len(times) == len(STEPS):
            took = {title: 0.0 for _, _, title in STEPS if title not in (WAY, "")} | {WAY: 0.0}
            for (_, _, title), (began, ended) in zip(STEPS[:-1], pairwise(times), strict=True):
                took[title] += ended - began
            yield took | {"all": times[-1] - times[0]}
            times.clear()


def traced(plan: Plan, system: Gateway, cluster: Cluster) -> Iterator[Event]:
    """Put for a turn, and return what the node has done meanwhile."""
    (pids,) = cluster.log.parent.glob("nodes/*/pids.json")
    names = {pid: name for name, pid in json.loads(pids.read_text()).items() if name in ("gateway", "apply", "raft")}
    trace = cluster.log.with_name("perf.data")
    record = ["perf", "record", "--quiet", "-o", str(trace), "-p", ",".join(map(str, names))]
    record += [f"--event=syscalls:sys_{what}" for what in {what for _, what, _ in STEPS}]
    with subprocess.Popen([*record, "sleep", str(TURN_SECONDS)]) as perf:
        loads.measure(plan, Workload("put", 1, "put"), system, cluster, plan.seed)
    if perf.returncode:
        raise SystemExit("perf has failed; its error is above")
    script = ["perf", "script", "--ns", "-i", str(trace), "-F", "pid,tid,time,event"]
    for line in subprocess.run(script, capture_output=True, text=True, check=True).stdout.splitlines():
        ids, seconds, event = line.split()
        pid, thread = map(int, ids.split("/"))
        who = names[pid] if pid == thread else f"{names[pid]}'s thread"
        yield who, event.removeprefix("syscalls:sys_").rstrip(":"), float(seconds.rstrip(":")) * 1e6


def main() -> int:
    p = argparse.ArgumentParser(prog="python -m ops.bench.steps", description="the steps of a lone put")
    p.add_argument("--beside", type=Path, metavar="CLONE", help="another version")
    p.add_argument("--dir", type=Path, default=ROOT / "build" / "bench", help="where the data is kept until the end")
    arguments = p.parse_args()
    arguments.dir.mkdir(parents=True, exist_ok=True)
    plan = replace(Plan(), keys=1000, warmup_seconds=0.2, window_seconds=TURN_SECONDS)
    systems = [Gateway(root) for root in (arguments.beside, ROOT) if root]
    found: list[list[dict[str, float]]] = [[] for _ in systems]
    with ExitStack() as stack:
        clusters = [stack.enter_context(running(system, 1, arguments.dir)) for system in systems]
        for _ in range(TURNS):
            for system, cluster, took in zip(systems, clusters, found, strict=True):
                took += puts(traced(plan, system, cluster))
    if not all(found):
        raise SystemExit("no put has made the expected system calls")
    heads = [f"{system.version()}, {len(took):,} puts" for system, took in zip(systems, found, strict=True)]
    print(f"| medians | {' | '.join(heads)} |\n| --- |{' ---: |' * len(heads)}")
    for title in found[0][0]:
        cells = [f"{statistics.median(one[title] for one in took):.0f} µs" for took in found]
        print(f"| {title} | {' | '.join(cells)} |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
