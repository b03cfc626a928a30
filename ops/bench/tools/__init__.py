"""The section `tools`: each command of kvorumctl, page of the console and recipe, at a usual size and at ten times it.

    cases      the table of cases; `kinds` measures them, and `scene` has their data
    programs   runs a tool through `usage`, which reports its CPU time and memory
    recipes    a program for the recipes

`python -m ops.bench.tools [NAME ...]` runs some cases, and records nothing.
"""

from __future__ import annotations

import compileall
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.systems import ROOT
from ops.bench.tools.cases import CASES, Case
from ops.bench.tools.programs import Usage
from ops.bench.tools.scene import VALUE_BYTES, Scene

KEYS, QUICK_KEYS, FACTOR = 5000, 100, 10
GROWTH_GOAL = Goal(FACTOR * 1.2)
"""No cost should grow faster than its job, apart from the noise."""


def run(options: Options) -> list[Table]:
    if options.quick:
        return tables(CASES, [QUICK_KEYS], options.directory)
    return tables(CASES, [KEYS, KEYS * FACTOR], options.directory)


def _measure(cases: Sequence[Case], system: str, keys: int, under: Path) -> dict[Case, Usage]:
    found: dict[Case, Usage] = {}
    if not cases:
        return found
    with tempfile.TemporaryDirectory(dir=under) as directory, ExitStack() as stack:
        scene = Scene(system, keys, Path(directory), stack)
        for case in cases:
            seconds, memory = found[case] = case.measure(scene)
            print(f"  {system:<6} {keys:>7,} keys  {case.title:<24} {seconds:6.2f} s {memory:5.0f} MB", flush=True)
    return found


def tables(cases: Sequence[Case], sizes: Sequence[int], under: Path) -> list[Table]:
    """Measure kvorum with each of these numbers of keys, and etcd with the last."""
    for package in "kvorum", "cluster", "storage", "native":  # an installation has its bytecode
        compileall.compile_dir(ROOT / package, quiet=1)
    by_size = [_measure(cases, "kvorum", keys, under) for keys in sizes]
    usual, large = by_size[0], by_size[-1]
    etcd = _measure([case for case in cases if case.etcd], "etcd", sizes[-1], under)

    def rows(first: dict[Case, Usage], field: str, unit: str, goal: Goal | None = None) -> list[Row]:
        return [
            Row(case.title, unit, [getattr(usage, field)], [getattr(large[case], field)], goal=goal)
            for case, usage in first.items()
        ]

    method = (
        f"One member has {sizes[0]:,} or {sizes[-1]:,} keys, each with two versions of {VALUE_BYTES} bytes. For each "
        "100 keys, there are ten leases, a user, a participant of a recipe, and 2 KB of one large value. The time is "
        "that of the tool, with its start, and of the member. Each case runs once, and the ratio is its growth."
    )
    memory = "The tool's resident memory, without the member's."
    growth = (f"{sizes[0]:,} keys", f"{sizes[-1]:,} keys", "")
    pairs = "Each tool with its own server. `make-mirror` copies a tenth of the keys."
    beside = ("etcd's tool", "`kvorumctl`", "")
    found = [
        Table("CPU time", method, rows(usual, "cpu_seconds", "s", GROWTH_GOAL), growth),
        Table("peak memory", memory, rows(usual, "memory_mb", "MB", GROWTH_GOAL), growth),
        Table(f"CPU time, {growth[1]}", pairs, rows(etcd, "cpu_seconds", "s"), beside),
        Table(f"peak memory, {growth[1]}", "", rows(etcd, "memory_mb", "MB"), beside),
    ]
    return [table for table in found if table.rows]
