"""The recorded runs, from which the tables of the manual are generated. runs.jsonl has one on each line, oldest first.

A run joins the earlier runs of its section, so that repeating a section cannot replace a bad result with a good one.
Runs on another kind of machine, or with another version of kvorum, Python or etcd, are not comparable and are dropped.
After any other change that makes a section's runs obsolete, delete their lines before you measure it again.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import NotRequired, TypedDict

from ops.bench.figures import Figure, Table

RUNS_MAX = 5
"""For each section."""


class Summary(TypedDict):
    """A table in one run, without its goals."""

    method: str
    columns: Sequence[str]
    rows: dict[str, Figure]


class Run(TypedDict):
    section: str
    date: str
    commit: str
    stolen: float
    setup: str
    sync_us: NotRequired[float]
    tables: dict[str, Summary]


def summarize(table: Table) -> Summary:
    return Summary(method=table.method, columns=table.columns, rows={row.title: row.figure for row in table.rows})


def read(path: Path) -> list[Run]:
    runs: list[Run] = [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines()]
    for run in runs:
        for table in run["tables"].values():
            table["rows"] = {title: Figure(*fields) for title, fields in table["rows"].items()}
    return runs


def add(path: Path, new: Run) -> None:
    """The file is replaced by a rename, so an interruption leaves the old runs."""
    runs = read(path)
    others = [run for run in runs if run["section"] != new["section"]]
    comparable = [run for run in (*runs, new) if (run["section"], run["setup"]) == (new["section"], new["setup"])]
    replace(path, "".join(json.dumps(run, ensure_ascii=False) + "\n" for run in others + comparable[-RUNS_MAX:]))


def replace(path: Path, text: str) -> None:
    temporary = path.with_name(f".{path.name}.new")
    temporary.write_text(text, encoding="utf-8")
    temporary.replace(path)
