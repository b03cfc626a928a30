"""What `kvorumctl check health` finds about the links between members, from surveys made by hand."""

from __future__ import annotations

from itertools import combinations, permutations
from random import Random

import pytest

from kvorum._shared.overview.diagnosis import problems
from kvorum._shared.overview.links import broken_links, cannot_reach, with_silent_url
from kvorum._shared.overview.survey import Survey
from tests.support.surveys import links, seen


def member(id, ids=(1, 2, 3), *, blocked=(), more=None, **status):
    """A member of a network in which, for each pair (a, b) in `blocked`, a cannot dial b."""
    peers = [peer for peer in ids if peer != id]
    silent = [peer for peer in peers if (id, peer) in blocked]
    unreachable = [peer for peer in silent if (peer, id) in blocked]
    one = seen(id, metrics=links(peers, unreachable, silent) | (more or {}), **status)
    one.peer_urls = [f"http://n{id}:2380"]
    return one


def network(*blocked, ids=(1, 2, 3)):
    return [member(id, ids, blocked=blocked) for id in ids]


def found(members):
    return [(one.member, one.what) for one in problems(Survey(1, members))]


def test_a_link_that_works_in_one_direction_is_no_problem():
    assert found(network((2, 3))) == []
    assert found(network((3, 1), (3, 2))) == []


def test_a_broken_link_is_reported_once():
    what = "It has no link to n3 in either direction (n2 at http://n2:2380; n3 at http://n3:2380)."
    assert found(network((2, 3), (3, 2))) == [("n2", what)]


def test_a_url_that_nobody_reaches_is_reported_with_the_command_that_corrects_it():
    (problem,) = problems(Survey(1, network((1, 3), (2, 3))))
    assert problem[:2] == ("n3", "No other member reaches it at its peer URL http://n3:2380.")
    assert "`kvorumctl member update 3 --peer-urls=URL`" in problem.remedy


ISOLATED = (1, 3), (2, 3), (3, 1), (3, 2)


def test_an_isolated_member_gets_one_finding_for_its_links():
    ((name, what),) = found(network(*ISOLATED))
    assert name == "n3"
    assert what.startswith("It has no link to n1, n2 ")


@pytest.mark.parametrize(
    "state",
    [
        {"error": "late"},
        {"more": {"kvorum_member_waiting": 1}},
        {"more": {'kvorum_process_crash_looping{process="raft"}': 1}},
        {"more": {'kvorum_process_last_turn_timestamp_seconds{process="raft"}': 1}},
    ],
)
def test_a_member_that_does_not_run_raft_explains_its_missing_links(state):
    survey = Survey(1, [*network(*ISOLATED)[:2], member(3, **state)])
    assert [*broken_links(survey), *with_silent_url(survey)] == []
    assert cannot_reach(survey, survey.members[0]) == [survey.members[2]]


def test_only_two_learners_need_no_link():
    ids = 1, 2, 3, 4, 5
    blocked = (4, 5), (5, 4), (2, 5), (5, 2)
    survey = Survey(1, [member(id, ids, blocked=blocked, learner=id > 3) for id in ids])
    assert [(one.id, [other.id for other in others]) for one, others in broken_links(survey)] == [(2, [5])]


def test_a_member_that_reports_no_links_is_judged_by_its_peers():
    old = seen(2)
    first, _, third = network((1, 3))
    assert found([first, old, third]) == [], "it may reach the URL"
    assert cannot_reach(Survey(1, [first, old, third]), old) == []
    assert cannot_reach(Survey(1, [first, old, seen(3)]), old) is None
    first, _, third = network((2, 3), (3, 2))
    assert cannot_reach(Survey(1, [first, old, third]), old) == [third]
    first, _, third = network((1, 3), (2, 3), (3, 2))
    assert list(with_silent_url(Survey(1, [first, old, third]))) == [third]


def test_the_findings_match_random_networks():
    ids = 1, 2, 3, 4, 5
    for seed in range(100):
        rng = Random(seed)
        share = rng.random()
        blocked = {pair for pair in permutations(ids, 2) if rng.random() < share}
        survey = Survey(1, network(*blocked, ids=ids))
        reported = [tuple(sorted((one.id, other.id))) for one, others in broken_links(survey) for other in others]
        assert sorted(reported) == [(a, b) for a, b in combinations(ids, 2) if {(a, b), (b, a)} <= blocked], seed
        dialled = {b for a, b in permutations(ids, 2) if (a, b) not in blocked}
        dialling = {a for a, b in permutations(ids, 2) if (a, b) not in blocked}
        assert {one.id for one in with_silent_url(survey)} == dialling - dialled, seed
