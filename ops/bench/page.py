"""Renders the recorded runs into the marked regions of docs/internals/benchmarks.md.

A number is the median of a section's runs, and a ratio their range. `python -m ops.bench.page` rewrites the page
without measuring.
"""

from __future__ import annotations

import re
import statistics
import textwrap
from collections.abc import Sequence
from pathlib import Path

from ops.bench import runs
from ops.bench.figures import Figure, Table, is_tie
from ops.bench.runs import Run, Summary
from ops.bench.systems import ROOT

PAGE = ROOT / "docs/internals/benchmarks.md"
PLOTS = ROOT / "docs/reference"
RUNS = ROOT / "ops/bench/runs.jsonl"
WIDTH = 120
_THREE, _ONE = ("throughput", "three members"), ("throughput", "one member")
_EVERYDAY, _KEYS = ("everyday", "everyday load"), ("keyspace", "many keys")
_DISK = ("disk", "disk space")
_SITES = ("sites", "3 members, round trips of 40 ms")
HEADLINES = {
    "Puts per second, 256 in flight": (*_THREE, "puts/s"),
    "Transactions per second, 256 in flight": (*_THREE, "transactions/s (compare, put, get)"),
    "Gets per second, 256 in flight": (*_THREE, "linearizable gets/s"),
    "Watch events per second to 100 watchers": (*_THREE, "events/s to 100 watchers"),
    "Read-modify-writes per second with TLS, 8 callers": (*_EVERYDAY, "updates/s, 8 callers"),
    "Read-modify-writes per second with TLS, 1 caller": (*_EVERYDAY, "updates/s, 1 caller"),
    "Latency of a put at a follower, members 40 ms apart": (*_SITES, "put at a follower"),
    "Latency of 16 callers' gets at a follower, 40 ms apart": (*_SITES, "get at a follower, 16 callers"),
    "CPU time when idle": (*_EVERYDAY, "idle: the three members' share of one CPU"),
    "CPU time of one kvorumctl or etcdctl command": (*_EVERYDAY, "CPU time of one command"),
    "Memory with 100,000 keys": (*_THREE, "memory per member after the run (PSS)"),
    "Memory with 1,000,000 keys, one member": (*_KEYS, "memory (PSS)"),
    "Time to load 1,000,000 keys, one member": (*_KEYS, "load all keys"),
    "Disk space for small random values, one member": (*_DISK, "1,000,000 random values of 192 bytes: the store"),
    "Disk space for Kubernetes-like Pods, one member": (*_DISK, "12,000 Pods: the store"),
    "Objects created per second by one Kubernetes client": ("kubernetes", "three members", "objects created/s"),
    "Delay from a put's response to its watch event, one member": (
        *_ONE,
        "response to event, p50 (1,000 puts/s, 100 watchers)",
    ),
    "Latency while another client runs 32 lists, p99": ("noisy", "the well-behaved client's p99", "32 lists"),
}
"""The rows of the README's plot, each with its section, table and row."""


def number(value: float) -> str:
    """Three significant digits, without an exponent."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if abs(rounded) >= 100 else f"{rounded:.6f}".rstrip("0").rstrip(".")


def _quantity(value: float, unit: str) -> str:
    return number(value) if unit in ("", "/s") else f"{number(value)} {unit}"


def _ratio(ratio: float) -> str:
    return f"{ratio:.2f}" if 0.01 <= ratio < 10 else number(float(f"{ratio:.2g}"))


def _range(low: str, high: str) -> str:
    return low if low == high else f"{low} to {high}"


def _cells(figures: Sequence[Figure], beside_etcd: bool) -> list[str]:
    """The numbers and ratios of a row's runs. A ratio worse than etcd's is bold, or the number if etcd has 0."""
    unit, more_is_better = figures[-1][:2]
    etcd, kvorum, kvorum_ratios, native, native_ratios = (
        [value for figure in figures if (value := getattr(figure, field)) is not None]
        for field in ("etcd", "kvorum", "ratio", "native", "native_ratio")
    )

    def median(numbers: list[float]) -> str:
        return _quantity(statistics.median(numbers), unit) if numbers else ""

    def bold(text: str, worse: bool) -> str:
        return f"**{text}**" if worse and beside_etcd else text

    def ratio(value: float) -> str:
        is_worse = value < 1 if more_is_better else value > 1
        return bold(_ratio(value), is_worse and not is_tie(value))

    cells = [median(etcd)]
    for numbers, ratios in (kvorum, kvorum_ratios), (native, native_ratios):
        if ratios:
            cells += [median(numbers), _range(ratio(min(ratios)), ratio(max(ratios)))]
        else:
            cells += [bold(median(numbers), bool(etcd) and any(numbers) and not more_is_better), ""]
    return cells


def paragraph(text: str) -> str:
    return textwrap.fill(text, WIDTH, break_long_words=False, break_on_hyphens=False)


def _markdown(head: list[str], body: list[list[str]]) -> str:
    """A table without its empty columns."""
    alignment = ["---", *["---:"] * (len(head) - 1)]
    used = [column for column in range(len(head)) if any(cells[column] for cells in body)]
    lines = [
        "|" + "".join(f" {cells[column]} |" if cells[column] else " |" for column in used)
        for cells in (head, alignment, *body)
    ]
    return "\n".join(lines)


def _figures(tables: Sequence[Summary], title: str) -> list[Figure]:
    return [table["rows"][title] for table in tables if title in table["rows"]]


def _tables(recorded: Sequence[Run], section: str, name: str) -> list[Summary]:
    return [run["tables"][name] for run in recorded if run["section"] == section and name in run["tables"]]


def figures(recorded: Sequence[Run], section: str, table: str, row: str) -> list[Figure]:
    """The row in each run that has it."""
    return _figures(_tables(recorded, section, table), row)


def render(name: str, tables: Sequence[Summary]) -> str:
    """The runs of one table. The last decides its method, rows and columns."""
    baseline, kvorum, native = tables[-1]["columns"]
    body = [
        [title.replace("|", r"\|"), *_cells(_figures(tables, title), baseline.startswith("etcd"))]
        for title in tables[-1]["rows"]
    ]
    text = _markdown([name, baseline, kvorum, "ratio", native, "ratio"], body)
    return f"{paragraph(tables[-1]['method'])}\n\n{text}".lstrip()


def goals(table: Table) -> list[str]:
    """Each goal with its verdict, for the terminal."""
    lines = []
    for row in table.rows:
        if goal := row.goal:
            sign = "≥" if row.more_is_better else "≤"
            bound = f"{sign} {_quantity(goal.bound, row.unit)}" if goal.absolute else f"ratio {sign} {goal.bound:g}"
            lines.append(f"{table.name}, {row.title}: {bound}: {'MISSED' if row.missed else 'met'}")
    return lines


def _section(section: str, recorded: Sequence[Run]) -> str:
    own = [run for run in recorded if run["section"] == section]
    count, dates = f"{len(own)} runs" if own[1:] else "one run", _range(own[0]["date"], own[-1]["date"])
    commits = ", ".join(dict.fromkeys(run["commit"] for run in own))
    stolen = _range(*(f"{100 * pick(run['stolen'] for run in own):.0f}" for pick in (min, max)))
    setup = re.search(r"(kvorum \S+),.* CPUs \((.+)\), \d+ GB", own[-1]["setup"])
    measured = f" of {setup[1]} on {setup[2]}" if setup else ""
    stamp = paragraph(f"Section `{section}`: {count}{measured}, {dates}, at {commits}; steal time {stolen} %.")
    return "\n\n".join([*(render(name, _tables(own, section, name)) for name in own[-1]["tables"]), stamp])


def publish() -> None:
    """Rewrite the page from RUNS. A section without a run keeps its text."""
    recorded = runs.read(RUNS)
    regions = {run["section"]: _section(run["section"], recorded) for run in recorded}
    latest = recorded[-1]
    sync = f" An `fdatasync` took {latest['sync_us']:.0f} µs." if "sync_us" in latest else ""
    write(PAGE, {"setup": paragraph(f"**Setup of the latest run.** {latest['setup']}{sync}"), **regions})


def split(page: str, region: str) -> tuple[str, str]:
    """The text before and after a region, each with its marker. Raises ValueError unless the region occurs once."""
    begin, end = f"<!-- begin {region} -->\n", f"<!-- end {region} -->"
    if page.count(begin) != 1 or page.count(end) != 1 or page.index(end) < page.index(begin):
        raise ValueError(f"the page needs one line {begin.strip()} and after it one line {end}")
    return page[: page.index(begin) + len(begin)], page[page.index(end) :]


def write(path: Path, regions: dict[str, str]) -> None:
    """Replace the text of these regions, all or none."""
    page = path.read_text(encoding="utf-8")
    for region, text in regions.items():
        before, after = split(page, region)
        page = f"{before}\n{text}\n\n{after}"
    runs.replace(path, page)


if __name__ == "__main__":
    publish()
