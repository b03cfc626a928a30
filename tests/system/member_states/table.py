"""Compares the grades of one state with etcd's, and renders both as Markdown."""

from __future__ import annotations

from typing import NamedTuple

from tests.system.member_states import routes
from tests.system.member_states.grades import LEGEND, UNGRANTED, Grade

BEFORE, DURING = "before", "during"


class Row(NamedTuple):
    library: str
    route: str
    connects: str


Table = dict[Row, dict[str, Grade]]


def worse(ours: Table, etcds: Table, *, is_choice_random: bool = False) -> dict[tuple[Row, str], str]:
    """Describes the cells that are worse than etcd's, by row and column.

    `is_choice_random`: etcd's member accepts connections that it cannot serve. A client that has a choice avoids it
    only by luck, so the measure is the less lucky of the two clients with the same library and route. Its grant
    is a single write, which may fare like etcd's puts.
    """
    found = {}
    for row, grades in sorted(ours.items()):
        has_choice = is_choice_random and row.route != routes.ONLY
        peers = [row._replace(connects=when) for when in (BEFORE, DURING)] if has_choice else [row]
        for column, grade in grades.items():
            measure = "puts" if has_choice and grade.word == UNGRANTED else column
            if all(grade.rank > etcds[peer][measure].rank for peer in peers):
                words = f"{grade.word} (etcd: {etcds[row][column].word})"
                found[row, column] = f"{', '.join(row)}, {column}: {words} {grade.evidence}"
    return found


def markdown(title: str, ours: Table, etcds: Table, marked: dict[tuple[Row, str], str]) -> str:
    def cell(row: Row, column: str) -> str:
        word, etcd = ours[row][column].word, etcds[row][column].word
        text = word if word == etcd else f"{word} (etcd: {etcd})"
        return f"**{text}**" if (row, column) in marked else text

    columns = list(next(iter(ours.values())))
    heading = [*Row._fields, *columns]
    rows = [[*row, *(cell(row, column) for column in columns)] for row in sorted(ours)]
    lines = "".join(f"| {' | '.join(cells)} |\n" for cells in [heading, ["---"] * len(heading), *rows])
    return f"# {title}\n\netcd's grade is shown where it differs. Cells that are worse are bold.\n\n{lines}\n{LEGEND}"
