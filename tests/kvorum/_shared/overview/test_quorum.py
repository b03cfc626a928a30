"""Whether a member can stop, from surveys made by hand."""

from __future__ import annotations

import itertools
import random

import pytest

from kvorum._shared.overview.quorum import Answer, can_stop, spare_voters
from kvorum._shared.overview.survey import Survey
from tests.support.surveys import links, seen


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


def linked(size, *cuts, old=(), closed=(), behind=0):
    """n1 leads. A cut "23" is the link between n2 and n3. `old` members report no links, and `closed` ones nothing."""
    members = []
    for id in range(1, size + 1):
        peers = set(range(1, size + 1)) - {id}
        lost = {peer for peer in peers if f"{min(id, peer)}{max(id, peer)}" in cuts}
        metrics = {} if id in old else links(peers, lost)
        status = {"leader": 0, "raftAppliedIndex": 100_000 - behind} if 1 in lost else {}
        members.append(seen(id, metrics=metrics, error="closed" * (id in closed), **status))
    return Survey(1, members, committed=100_000)


@pytest.mark.parametrize(
    ("found", "answers"),
    [
        (linked(3, "23"), "NYY"),
        (linked(3, "13"), "YNY"),
        (linked(3, "13", behind=5001), "NNY"),
        (linked(3, "23", old=[3]), "NYY"),
        (linked(3, old=[2, 3]), "YYY"),
        (linked(5, "23", "24", "25", "34"), "YYYYY"),
        (linked(5, "23", "24", "35", "45"), "NYYYY"),
        (linked(5, "15", "23", "24", "34"), "NYYYY"),  # n5 reaches all that remain, but its log is behind
    ],
)
def test_the_remaining_voters_must_reach_each_other(found, answers):
    assert "".join(can_stop(found, one.id).answer.name[0] for one in found.members) == answers


def test_a_verdict_names_the_links_that_are_broken_or_unknown():
    refusal = can_stop(linked(3, "23"), 1).text
    assert refusal.endswith("2 would remain, but they could not elect a leader; n2 and n3 cannot reach each other.")
    assert can_stop(linked(3, old=[2, 3]), 1).text.endswith("would remain. The links between n2 and n3 are unknown.")
    assert can_stop(linked(3, old=[3]), 1).text.endswith("2 would remain.")


def test_a_member_in_contact_has_the_links_that_the_others_report():
    assert can_stop(linked(3, closed=[3]), 1, {3}).answer is Answer.YES
    assert can_stop(linked(3, "23", closed=[3]), 1, {3}).answer is Answer.NO


def test_a_member_that_takes_no_part_does_not_count_as_merely_cut_off():
    found = linked(3, "13")
    found.members[2].metrics["kvorum_raft_takes_part"] = 0
    assert can_stop(found, 1).answer is Answer.NO


@pytest.mark.parametrize("size", [3, 5, 7])
def test_the_failure_tolerance_is_that_of_the_worst_case(size):
    rng = random.Random(size)
    pairs = [f"{one}{other}" for one, other in itertools.combinations(range(1, size + 1), 2)]
    for _ in range(30):
        cuts = rng.sample(pairs, rng.randrange(len(pairs) // 2 + 1))
        fatal = (
            count
            for count in range(size + 1)
            for rest in itertools.combinations(range(1, size + 1), size - count)
            if not any(
                f"1{one}" not in cuts and 2 * sum(f"{min(one, to)}{max(one, to)}" not in cuts for to in rest) > size
                for one in rest
            )
        )
        assert spare_voters(linked(size, *cuts)) == next(fatal) - 1, cuts


def test_the_failure_tolerance_of_a_large_cluster_needs_no_search():
    assert spare_voters(linked(39)) == 19


@pytest.mark.parametrize("leader", [1, 4])
@pytest.mark.parametrize(
    ("state", "cut", "answer"),
    [
        ("hangs", [3], Answer.NO),
        ("hangs", [], Answer.YES),
        ("silent", [3], Answer.NO),
        ("silent", [], Answer.YES),
        ("down", [3], Answer.YES),  # n1 has no majority, and so gives way to n5
    ],
)
def test_no_voter_stops_if_a_hanging_disk_could_keep_a_useless_leader_in_office(leader, state, cut, answer):
    """n4 wants to stop. n1 cannot reach the members `cut`, and n2 stores nothing. Unless it is down, n2 answers
    heartbeats."""

    def member(id):
        others = [other for other in range(1, 6) if other != id]
        unreachable = []
        if id == 1:
            unreachable += cut
        if state == "down":
            unreachable.append(2)
        metrics = links(others, unreachable) | {"kvorum_raft_can_lead": int(id != 2)}
        return seen(id, error="timeout" if id == 2 and state != "hangs" else "", metrics=metrics, leader=leader)

    assert can_stop(Survey(1, [member(id) for id in range(1, 6)]), 4).answer is answer
