"""The benchmark's tables, and how they get into the manual."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from ops.bench import page, runs
from ops.bench.__main__ import SECTIONS
from ops.bench.figures import Goal, Row, Table
from ops.bench.plots import plots


def line(row: Row, baseline: str = "etcd") -> str:
    return page.render("", [runs.summarize(Table("", "", [row], (baseline, "kvorum", "native")))]).splitlines()[-1]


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
    table = Table("one member", "Method.", rows)
    assert page.render(table.name, [runs.summarize(table)]).splitlines() == [
        "Method.",
        "",
        "| one member | etcd | kvorum | ratio | native | ratio |",
        "| --- | ---: | ---: | ---: | ---: | ---: |",
        "| puts/s | 1,000 | 2,000 | 2.00 | 900 | **0.90** |",
        "| restart | | 2.5 s | | | |",
    ]
    assert page.goals(table) == ["one member, puts/s: ratio ≥ 1.8: met", "one member, restart: ≤ 2 s: MISSED"]


def test_ratio_is_the_quotient_of_its_columns() -> None:
    assert line(Row("a", "ms", [1, 2, 10], [3, 1, 5])) == "| a | 2 ms | 3 ms | **1.50** |"


def test_the_ratios_of_several_runs_enclose_the_quotient_of_the_columns() -> None:
    each = [
        runs.summarize(Table("", "", [Row("a", "", [etcd], [kvorum])])) for etcd, kvorum in ((10, 2), (4, 3), (5, 1))
    ]
    assert page.render("", each).splitlines()[-1] == "| a | 5 | 2 | 0.20 to 0.75 |"


def test_only_what_is_worse_than_etcd_is_bold() -> None:
    assert line(Row("a", "", [10], [12])) == "| a | 10 | 12 | **1.20** |"
    assert line(Row("a", "", [10], [12], more_is_better=True)) == "| a | 10 | 12 | 1.20 |"
    assert line(Row("a", "", [10], [10.01])) == "| a | 10 | 10 | 1.00 |"
    assert line(Row("a", "", [10], [12]), baseline="without") == "| a | 10 | 12 | 1.20 |"
    assert line(Row("a", "", [0], [1])) == "| a | 0 | **1** |"
    assert line(Row("a", "", [0], [0])) == "| a | 0 | 0 |"


def test_a_difference_within_the_noise_is_not_bold() -> None:
    assert line(Row("a", "", [100], [109])) == "| a | 100 | 109 | 1.09 |"
    assert line(Row("a", "", [100], [110])) == "| a | 100 | 110 | **1.10** |"
    assert line(Row("a", "", [100], [91], more_is_better=True)) == "| a | 100 | 91 | 0.91 |"
    assert line(Row("a", "", [100], [90], more_is_better=True)) == "| a | 100 | 90 | **0.90** |"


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
    text = page.PAGE.read_text(encoding="utf-8")
    for region in "setup", *SECTIONS:
        page.split(text, region)
    assert text.count("<!-- begin ") == 1 + len(SECTIONS)
    assert not re.search(r"\b(goals?|met|missed)\b", text, re.I)


def test_the_plots_show_the_recorded_runs() -> None:
    for file, plot in plots(runs.read(page.RUNS)).items():
        assert plot.checksum in (page.PLOTS / file).read_text(), "run `make site`"


def test_the_manual_shows_the_recorded_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    committed = page.PAGE.read_text()
    monkeypatch.setattr(page, "PAGE", Path(shutil.copy(page.PAGE, tmp_path)))
    page.publish()
    assert page.PAGE.read_text() == committed, "run `python -m ops.bench.page`"
    latest = {run["section"]: run for run in runs.read(page.RUNS)}
    assert latest.keys() == set(SECTIONS)
    for section, table, row in page.HEADLINES.values():
        assert row in latest[section]["tables"][table]["rows"]
