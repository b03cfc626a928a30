"""The section `values`: puts, gets and lists of large values on three members."""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from ops.bench import rounds
from ops.bench.figures import Options, Row, Table
from ops.bench.workloads import Plan, Workload

METHOD = (
    "Three members: 20,000 keys of 4 KB with 64 puts in flight and a compaction every 8 s, and 1,000 keys of 100 KB "
    "with 32 in flight and a compaction every 5 s. Keys are written in random order and overwritten before they are "
    "read, with 64 gets in flight, and one client lists them. CPU time and bytes (`write_bytes` minus "
    "`cancelled_write_bytes` in `/proc/PID/io`) are those of all members' processes, from before the puts until the "
    "members are at rest again."
)


class Size(NamedTuple):
    value_bytes: int
    keys: int
    in_flight: int
    compaction_seconds: float
    rate_goal: float
    p99_goal: float | None
    listed: bool


SIZES = {
    "4 KB": Size(4096, 20_000, 64, 8.0, rate_goal=1.8, p99_goal=None, listed=True),
    "100 KB": Size(102_400, 1000, 32, 5.0, rate_goal=1.3, p99_goal=1.0, listed=False),
}
GETS_IN_FLIGHT = 64
BYTES_GOAL, READ_GOAL = 1.2, 1.0
LISTS = {"list": "in one response", "list-pages": "in pages of 500"}


def run(options: Options) -> list[Table]:
    return [Table("large values", METHOD, [row for name in SIZES for row in _rows(name, options)])]


def _rows(size: str, options: Options) -> list[Row]:
    """In a full run, the window of the puts has two compactions."""
    sized = SIZES[size]
    lists = LISTS if sized.listed else {}
    keys, seconds, turns = (sized.keys // 10, 1.0, 1) if options.quick else (sized.keys, None, 3)
    plan = Plan(rounds=turns, keys=keys, value_bytes=sized.value_bytes, timeout_seconds=60.0)
    found = {}
    with rounds.filled(plan, options.directory) as clusters:
        for name in "put", "get", *lists:
            in_flight = {"put": sized.in_flight, "get": GETS_IN_FLIGHT}.get(name, 1)
            workload = Workload(name, in_flight, f"{name}, {size}")
            warmup, window = 0.3, seconds or (5.0 if name in LISTS else 1.5)
            if name == "put":
                window = seconds or 2 * sized.compaction_seconds
                warmup = min(1.5, window / 2)
                workload = replace(workload, compaction_seconds=min(sized.compaction_seconds, window))
            timed = replace(plan, warmup_seconds=warmup, window_seconds=window)
            found[name] = rounds.alternate(timed, workload, clusters)
    puts = found["put"]
    return [
        puts.row(f"puts/s, {size}", "/s", lambda turn: turn.per_second, sized.rate_goal),
        puts.row(f"put, {size}, p99", "ms", lambda turn: turn.p99_ms, sized.p99_goal),
        puts.row(f"put, {size}, server CPU time", "µs", lambda turn: turn.cpu_us),
        puts.row(f"put, {size}, written to disk", "KB", lambda turn: turn.written_kb, BYTES_GOAL),
        found["get"].row(f"gets/s, {size}", "/s", lambda turn: turn.per_second, READ_GOAL),
        *(
            found[name].row(f"list {keys:,} keys of {size} {how}", "ms", lambda turn: turn.p50_ms, READ_GOAL)
            for name, how in lists.items()
        ),
    ]
