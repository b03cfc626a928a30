"""The grades and their comparison, on invented records."""

import pytest

from tests.system.member_states import grades, routes, table
from tests.system.member_states.clients import Call, Record, WatchReport
from tests.system.member_states.grades import Grade

TIMES = grades.Times(began=10, settled=14, released=24, ended=40)
GOOD = [Call("get", 15, 15.1), Call("put", 16, 16.1)]


@pytest.mark.parametrize(
    ("call", "word"),
    [
        (Call("put", 1, 2, "while connecting"), grades.OK),
        (Call("put", 39), grades.OK),
        (Call("put", 9.9, 10.1, "reset"), grades.BRIEFLY),
        (Call("put", 15, 15.1, "refused"), grades.FAIL),
        (Call("put", 15, 22, "timed out"), grades.HANG),
        (Call("put", 15, 25), grades.HANG),
        (Call("put", 15), grades.HANG),
    ],
)
def test_the_worst_call_decides(call, word):
    found = grades.of(Record([*GOOD, call]), TIMES)
    assert (found["gets"].word, found["puts"].word) == (grades.OK, word)


@pytest.mark.parametrize(
    ("reports", "word"),
    [
        ([(11, "ended", ""), (23, "event", "23")], grades.DELIVERS),
        ([(11, "interrupted", "")], grades.ENDS),
        ([(22, "ended", ""), (23, "created", "")], grades.ENDS),
        ([(11, "ended", ""), (12, "created", "")], grades.SILENT),
        ([(23, "event", "12")], grades.SILENT),
        ([(25, "event", "23")], grades.SILENT),
    ],
)
def test_a_watch_is_graded_at_the_end_of_the_state(reports, word):
    assert grades.of(Record(GOOD, [WatchReport(*report) for report in reports]), TIMES)["watch"].word == word


@pytest.mark.parametrize(
    ("kinds", "word"),
    [
        (None, grades.UNTESTED),
        (["created", "interrupted", "created", "event"], grades.DELIVERS),
        (["created", "interrupted", "ended"], grades.ENDS),
        (["created", "interrupted"], grades.SILENT),
        ([], grades.SILENT),
    ],
)
def test_a_quiet_watch_must_deliver_an_event(kinds, word):
    reports = kinds and [WatchReport(30, kind, "") for kind in kinds]
    assert grades.of(Record(GOOD, quiet=reports), TIMES)["quiet watch"].word == word


@pytest.mark.parametrize(
    ("route", "is_choice_random", "is_worse"),
    [(routes.ALL, False, True), (routes.ALL, True, False), (routes.ONLY, True, True)],
)
def test_only_a_random_choice_excuses_a_worse_cell(route, is_choice_random, is_worse):
    before, during = (table.Row("Go", route, when) for when in (table.BEFORE, table.DURING))
    lost, kept = {"lease": Grade(grades.LOST)}, {"lease": Grade(grades.KEPT)}
    worse = table.worse({before: lost, during: lost}, {before: lost, during: kept}, is_choice_random=is_choice_random)
    assert list(worse) == [(during, "lease")] * is_worse
