"""The driver: `python -m ops.bench [SECTION ...] [--quick]`, which `make bench` calls.

As soon as a section ends, it is added to the recorded runs, the pages are rewritten, and the numbers of its rounds go
to build/bench/SECTION.json. A section that fails, or that other processes disturb, records nothing; the others still
run, and the exit status is 1. Goals are only printed, and a missed one is no failure.
"""

from __future__ import annotations

import argparse
import datetime
import json
import os
import platform
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

import kvorum
from native import compile
from ops.bench import busy, page, runs, section
from ops.bench.figures import Options, Table
from ops.bench.programs import program
from ops.bench.systems import ROOT

SECTIONS = (
    "everyday", "values", "transactions", "sustained", "keyspace", "disk", "bulk", "throughput", "slow", "large",
    "kubernetes", "clients", "python", "maintenance", "noisy", "coordination", "failover", "age", "files", "sites",
    "tools",
)  # fmt: skip
REPORTS = ROOT / "build" / "bench"
SAMPLES_AT_START, SAMPLES_BETWEEN = 3, 40
"""How long to wait for a quiet machine. At the start somebody watches; later, waiting saves the rest of the run."""


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m ops.bench", description="Compare kvorum with etcd, and write docs/internals/benchmarks.md."
    )
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"default: all ({', '.join(SECTIONS)})")
    parser.add_argument("--quick", action="store_true", help="only see that the sections work; record nothing")
    parser.add_argument("--dir", type=Path, default=REPORTS, help="directory for the data (default: build/bench)")
    arguments = parser.parse_args()
    names = arguments.sections or SECTIONS
    if unknown := [name for name in names if name not in SECTIONS]:
        parser.error(f"no such section: {', '.join(unknown)}; choose from {', '.join(SECTIONS)}")
    if os.environ.get(compile.INTERPRETED):
        parser.error(f"kvorum would run interpreted: unset {compile.INTERPRETED}, and run `make compile`")
    if not (compile.BUILDS / compile.checksum()).is_dir():
        parser.error("kvorum would run interpreted, because these sources are not compiled: run `make compile`")
    try:
        arguments.dir.mkdir(parents=True, exist_ok=True)
        for region in "setup", *names:
            page.split(page.PAGE.read_text(encoding="utf-8"), region)
        runs.read(page.RUNS)
    except (OSError, ValueError) as error:
        parser.error(str(error))
    section.interrupt_on_signals()
    return run(names, Options(arguments.dir.resolve(), arguments.quick))


def run(names: Sequence[str], options: Options) -> int:
    problems: list[str] = []
    goals: list[str] = []
    for position, name in enumerate(names):
        if not options.quick:
            usage = busy.wait_for_quiet(SAMPLES_BETWEEN if position else SAMPLES_AT_START)
            if usage.busy:
                problems.append(
                    f"The machine is busy: {usage}.\nStop them, or use --quick, which records nothing. "
                    f"Not run: {' '.join(names[position:])}"
                )
                break
        print(f"\n== {name} ({position + 1} of {len(names)})", flush=True)
        began, commit = time.monotonic(), describe_commit()
        setup, sync = ("", 0.0) if options.quick else (describe_setup(options.directory), sync_us(options.directory))
        monitor = busy.Monitor()
        monitor.start()
        try:
            tables = section.run(f"ops.bench.{name}", options)
        except section.Failed as error:
            problems.append(f"{name} failed with {error}; its error is above.")
            continue
        finally:
            usage, stolen = monitor.stop()
        print(f"\n{name} took {time.monotonic() - began:.0f} s; in its busiest period, {usage}", flush=True)
        if not options.quick and not usage.busy:
            record(name, tables, commit, setup, sync, stolen)
            goals += [f"Goal in {name}: {goal}" for table in tables for goal in page.goals(table)]
        elif not options.quick:
            problems.append(f"{name} is not recorded, because the machine was busy: {usage}.")
        print("", *(page.render(table.name, [runs.summarize(table)]) for table in tables), sep="\n\n", flush=True)
    print("", *goals, sep="\n", flush=True)
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0


def record(name: str, tables: Sequence[Table], commit: str, setup: str, sync: float, stolen: float) -> None:
    date, summaries = datetime.date.today().isoformat(), {table.name: runs.summarize(table) for table in tables}
    new = runs.Run(section=name, date=date, commit=commit, stolen=stolen, setup=setup, sync_us=sync, tables=summaries)
    REPORTS.mkdir(parents=True, exist_ok=True)
    (REPORTS / f"{name}.json").write_text(json.dumps({**new, "tables": list(map(asdict, tables))}) + "\n")
    runs.add(page.RUNS, new)
    page.publish()


def describe_commit() -> str:
    commit = subprocess.check_output(["git", "rev-parse", "--short=12", "HEAD"], cwd=ROOT, text=True).strip()
    recorded = f":!{page.RUNS.relative_to(ROOT)}"  # git ignores an absolute path here
    changed = subprocess.check_output(["git", "status", "--porcelain", "--", ".", ":!*.md", recorded], cwd=ROOT)
    return commit + (" with uncommitted changes" if changed else "")


def describe_setup(directory: Path) -> str:
    cpu = next((line.partition(":")[2].strip() for line in _lines("/proc/cpuinfo") if "model name" in line), "unknown")
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 1e9
    mounts = [line.split() for line in _lines("/proc/mounts")]
    mount = max((each for each in reversed(mounts) if directory.is_relative_to(each[1])), key=lambda each: len(each[1]))
    etcd = subprocess.check_output([program("etcd"), "--version"], text=True).splitlines()[0].split()[-1]
    return (
        f"kvorum {kvorum.__version__}, compiled, on Python {platform.python_version()}, and etcd {etcd}. One machine "
        f"with {os.cpu_count()} CPUs ({cpu}), {memory:.0f} GB of memory and {mount[2]} ran all members and the load "
        "generator."
    )


def _lines(path: str) -> list[str]:
    return Path(path).read_text().splitlines()


def sync_us(under: Path, times: int = 200) -> float:
    """The median time that the disk takes to make 512 appended bytes durable."""
    took = []
    with tempfile.TemporaryFile(dir=under) as f:
        os.posix_fallocate(f.fileno(), 0, 512 * times)
        for i in range(times):
            os.pwrite(f.fileno(), b"x" * 512, 512 * i)
            started = time.perf_counter()
            os.fdatasync(f.fileno())
            took.append(time.perf_counter() - started)
    return statistics.median(took) * 1e6


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        print("interrupted; all processes are stopped", file=sys.stderr)
        sys.exit(130)
