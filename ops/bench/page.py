"""Renders tables as Markdown, and replaces the marked regions of docs/performance.md."""

from __future__ import annotations

import statistics
import textwrap
from collections.abc import Sequence
from pathlib import Path

from ops.bench.figures import Row, Table

WIDTH = 120


def number(value: float) -> str:
    """Three significant digits, without an exponent."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if abs(rounded) >= 100 else f"{rounded:.6f}".rstrip("0").rstrip(".")


def _quantity(value: float, unit: str) -> str:
    return number(value) if unit in ("", "/s") else f"{number(value)} {unit}"


def _ratio(ratio: float) -> str:
    return f"{ratio:.2f}" if 0.01 <= ratio < 10 else number(float(f"{ratio:.2g}"))


def _cells(row: Row, numbers: Sequence[float], beside_etcd: bool) -> list[str]:
    """The number and the ratio. If it is worse than etcd's, the ratio is bold, or the number if etcd has 0."""
    if not numbers:
        return ["", ""]
    median, ratio = statistics.median(numbers), row.ratio(numbers)
    shown = _quantity(median, row.unit)
    if ratio is None:
        worse = bool(row.etcd) and median > 0 and not row.more_is_better
        return [f"**{shown}**" if worse and beside_etcd else shown, ""]
    worse = round(ratio, 2) < 1 if row.more_is_better else round(ratio, 2) > 1
    return [shown, f"**{_ratio(ratio)}**" if worse and beside_etcd else _ratio(ratio)]


def _goal(row: Row) -> str:
    if row.goal is None:
        return ""
    sign = "≥" if row.more_is_better else "≤"
    bound = f"{sign} {_quantity(row.goal.bound, row.unit)}" if row.goal.absolute else f"ratio {sign} {row.goal.bound:g}"
    return f"{bound}: {'**missed**' if row.missed else 'met'}"


def paragraph(text: str) -> str:
    return textwrap.fill(text, WIDTH, break_long_words=False, break_on_hyphens=False)


def render(table: Table) -> str:
    baseline, kvorum, native = table.columns
    beside_etcd = baseline.startswith("etcd")
    body = [
        [
            row.title.replace("|", r"\|"),
            _quantity(statistics.median(row.etcd), row.unit) if row.etcd else "",
            *_cells(row, row.kvorum, beside_etcd),
            *_cells(row, row.native, beside_etcd),
            _goal(row),
        ]
        for row in table.rows
    ]
    head = [table.name, baseline, kvorum, "ratio", native, "ratio", "goal"]
    alignment = ["---", *["---:"] * 5, "---"]
    used = [column for column in range(len(head)) if any(cells[column] for cells in body)]
    lines = [
        "|" + "".join(f" {cells[column]} |" if cells[column] else " |" for column in used)
        for cells in (head, alignment, *body)
    ]
    return "\n\n".join(filter(None, [paragraph(table.method), "\n".join(lines)]))


def missed_goals(tables: Sequence[Table]) -> list[str]:
    return [
        ", ".join(filter(None, [table.name, row.title])) + f": {_goal(row).replace('*', '')}"
        for table in tables
        for row in table.rows
        if row.missed
    ]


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
    temporary = path.with_name(f".{path.name}.new")
    temporary.write_text(page, encoding="utf-8")
    temporary.replace(path)
