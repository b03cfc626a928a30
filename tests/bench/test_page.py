"""The benchmark's tables, and how they get into the manual."""

from __future__ import annotations

from pathlib import Path

import pytest

from ops.bench import page
from ops.bench.__main__ import PAGE, SECTIONS
from ops.bench.figures import Goal, Row, Table


def line(row: Row, baseline: str = "etcd") -> str:
    return page.render(Table("", "", [row], (baseline, "kvorum", "native"))).splitlines()[-1]


@pytest.mark.parametrize(
    ("value", "text"),
    [(0, "0"), (1, "1"), (20, "20"), (0.00004, "0.00004"), (1.314, "1.31"), (99.96, "100"), (1_076_400, "1,080,000")],
)
def test_number(value: float, text: str) -> None:
    assert page.number(value) == text


def test_table() -> None:
    rows = [
        Row("puts/s", "/s", [1000], [2000], [900], more_is_better=True, goal=Goal(1.8)),
        Row("restart", "s", kvorum=[2.5], goal=Goal(2, absolute=True)),
    ]
    assert page.render(Table("one member", "Method.", rows)).splitlines() == [
        "Method.",
        "",
        "| one member | etcd | kvorum | ratio | native | ratio | goal |",
        "| --- | ---: | ---: | ---: | ---: | ---: | --- |",
        "| puts/s | 1,000 | 2,000 | 2.00 | 900 | **0.90** | ratio ≥ 1.8: met |",
        "| restart | | 2.5 s | | | | ≤ 2 s: **missed** |",
    ]
    assert page.missed_goals([Table("one member", "", rows)]) == ["one member, restart: ≤ 2 s: missed"]


def test_ratio_is_the_median_of_the_rounds() -> None:
    assert line(Row("a", "ms", [1, 2, 10], [3, 1, 5])) == "| a | 2 ms | 3 ms | 0.50 |"


def test_only_what_is_worse_than_etcd_is_bold() -> None:
    assert line(Row("a", "", [10], [12])) == "| a | 10 | 12 | **1.20** |"
    assert line(Row("a", "", [10], [12], more_is_better=True)) == "| a | 10 | 12 | 1.20 |"
    assert line(Row("a", "", [10], [10.01])) == "| a | 10 | 10 | 1.00 |"
    assert line(Row("a", "", [10], [12]), baseline="without") == "| a | 10 | 12 | 1.20 |"
    assert line(Row("a", "", [0], [1])) == "| a | 0 | **1** |"
    assert line(Row("a", "", [0], [0])) == "| a | 0 | 0 |"


def test_a_goal_without_numbers_is_missed() -> None:
    assert Row("a", "", goal=Goal(1, absolute=True)).missed
    assert Row("a", "", kvorum=[1], goal=Goal(1)).missed
    assert not Row("a", "", [1], [1], goal=Goal(1)).missed


def test_write_replaces_only_its_region(tmp_path: Path) -> None:
    path = tmp_path / "page.md"
    other = "<!-- begin ab -->\nkept\n<!-- end ab -->\n"
    path.write_text(f"prose\n<!-- begin a -->\nold\n<!-- end a -->\n{other}")
    for _ in range(2):
        page.write(path, {"a": r"new \1"})
        assert path.read_text() == f"prose\n<!-- begin a -->\n\nnew \\1\n\n<!-- end a -->\n{other}"
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize(
    "broken",
    ["", "<!-- begin b -->\n", "<!-- end b -->\n<!-- begin b -->\n", 2 * "<!-- begin b -->\n<!-- end b -->\n"],
)
def test_broken_markers_leave_the_page_unchanged(tmp_path: Path, broken: str) -> None:
    path, text = tmp_path / "page.md", f"<!-- begin a -->\n<!-- end a -->\n{broken}"
    path.write_text(text)
    with pytest.raises(ValueError, match="begin b"):
        page.write(path, {"a": "new", "b": "new"})
    assert path.read_text() == text


def test_the_manual_has_a_region_for_each_section() -> None:
    text = PAGE.read_text(encoding="utf-8")
    for region in "setup", *SECTIONS:
        page.split(text, region)
    assert text.count("<!-- begin ") == 1 + len(SECTIONS)
