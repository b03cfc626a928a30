"""Whether a member can stop, from surveys made by hand."""

from __future__ import annotations

import itertools

import pytest

from kvorum._shared.overview.quorum import Answer, can_stop
from kvorum._shared.overview.survey import Survey
from tests.support.surveys import seen


def member(id, state):
    one = seen(
        id,
        learner=state == "learner",
        error="no answer" if state in ("down", "hidden") else "",
        metrics={"kvorum_raft_can_lead": state != "full"},
        leader=int(state != "cut off"),
    )
    one.misdirected = state == "hidden"
    one.read_error = "timeout" if state == "behind" else ""
    return one


def survey(*states):
    return Survey(1, [member(id, state) for id, state in enumerate(states, 1)])


@pytest.mark.parametrize(
    ("states", "answer", "said"),
    [
        (("well", "well", "well"), Answer.YES, "2 would remain"),
        (("well", "well", "down"), Answer.NO, "n3 was not reached"),
        (("well", "well", "behind"), Answer.NO, "n3 serves no reads"),
        (("well", "well", "cut off"), Answer.NO, "n3 has no leader"),
        (("well", "well", "full"), Answer.NO, "n3 cannot lead"),
        (("well", "well", "down", "learner"), Answer.NO, "2 of 3 voters"),
        (("well", "well", "well", "well", "down"), Answer.YES, "3 of 5"),
        (("well", "well", "well", "down"), Answer.NO, "3 of 4"),
        (("well", "well"), Answer.NO, "2 of 2"),
        (("well", "learner"), Answer.ONLY_VOTER, "only voter"),
        (("learner", "cut off", "down"), Answer.YES, "learner"),
        (("down", "well", "well"), Answer.YES, "2 would remain"),
        (("down", "cut off", "down"), Answer.YES, "down already"),
        (("down", "well", "down"), Answer.UNKNOWN, "it was not reached"),  # n2 has a quorum with one of them
        (("well", "hidden", "hidden"), Answer.UNKNOWN, "n2 was not reached"),
        (("cut off", "down", "down"), Answer.NO, "0 would remain"),
    ],
)
def test_whether_the_first_member_can_stop(states, answer, said):
    verdict = can_stop(survey(*states), 1)
    assert (verdict.answer, said in verdict.text) == (answer, True), verdict


def test_a_running_voter_gets_a_yes_exactly_if_a_healthy_majority_remains():
    for count in range(5):
        for others in itertools.product(("well", "down", "behind", "hidden", "learner"), repeat=count):
            voters = 1 + count - others.count("learner")
            is_yes = can_stop(survey("well", *others), 1).answer is Answer.YES
            assert is_yes == (2 * others.count("well") > voters), others


def test_contact_counts_only_for_unreached_members_of_a_cluster_that_serves():
    assert can_stop(survey("well", "hidden", "hidden"), 1, {2, 3}).answer is Answer.YES
    assert can_stop(survey("well", "hidden", "hidden"), 1, {2}).answer is Answer.UNKNOWN
    assert can_stop(survey("well", "well", "behind"), 1, {2, 3}).answer is Answer.NO
    assert can_stop(survey("cut off", "hidden", "hidden"), 1, {2, 3}).answer is Answer.NO


def test_doubts_about_the_members_leave_the_answer_unknown():
    healthy = survey("well", "well", "well")
    assert can_stop(healthy, 9).answer is Answer.UNKNOWN
    healthy.members[1].disagreement = "lists other members"
    assert can_stop(healthy, 1).answer is Answer.UNKNOWN


@pytest.mark.parametrize(("takes_part", "answer"), [(0, Answer.YES), (1, Answer.NO)])
def test_a_waiting_member_can_stop_unless_it_votes_already(takes_part, answer):
    waiting = seen(1, leader=0, metrics={"kvorum_member_waiting": 1, "kvorum_raft_takes_part": takes_part})
    assert can_stop(Survey(1, [waiting, member(2, "cut off"), member(3, "down")]), 1).answer is answer
