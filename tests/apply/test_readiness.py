"""When a member is ready, and when it sends its clients to the others."""

import pytest

from cluster.apply.readiness import CATCHING_UP, GRACE_TICKS
from cluster.apply.reads.recovery import RECOVERY_ELECTIONS
from cluster.ipc.message_types import Propose, ReadIndex, ReadReady, Status, Tick
from cluster.ipc.transport import ClientFrame
from kvorum import errors
from tests.apply.harness import ELECTION, ApplydHarness, attached, get

IN_TOUCH = {"out_of_touch": 0, "leaderless": 0}


def run(member, ticks, **status):
    for _ in range(ticks):
        member.turn(Status(member.session, 1, 2, member.index, **status), Tick())
    return member.apply._readiness


def test_a_read_index_that_was_applied_late_does_not_count():
    member = ApplydHarness()
    member.attach()
    (request,) = member.sent_to_raft(ReadIndex)
    member.turn(ReadReady(member.session, request.context, 1))
    run(member, ELECTION + 1, **IN_TOUCH)
    member.commit(Propose(member.session, 0, b""))
    assert run(member, 1, **IN_TOUCH).problem == CATCHING_UP
    member.catch_up()
    assert not member.apply._readiness.redirects


def test_a_member_that_is_behind_refuses_reads_until_it_has_caught_up():
    member = attached()
    readiness = run(member, 3 * ELECTION + GRACE_TICKS, leaderless=0)
    member.turn(ClientFrame(b"c", get(1, b"k")))
    run(member, 1, leaderless=0)
    assert (readiness.redirects, member.answers()[1][0]) == (True, errors.Unavailable.code)
    for _ in range(2):
        member.catch_up()
        run(member, 1, **IN_TOUCH)
    assert (readiness.redirects, readiness.refuses) == (False, False)


@pytest.mark.parametrize("status", [{}, {"leaderless": 0, "others_can_serve": 0}])
def test_a_member_serves_what_it_can_if_no_other_could_do_more(status):
    member = ApplydHarness()
    member.tick(10 * ELECTION)
    assert member.apply._readiness.redirects, "raft has not started, so nothing is known about the others"
    member.attach()
    readiness = run(member, RECOVERY_ELECTIONS * ELECTION + 1, **status)
    assert (readiness.problem, readiness.redirects, readiness.refuses) == (CATCHING_UP, False, False)


def test_an_election_does_not_move_clients():
    member = attached()
    assert not any(run(member, 1, out_of_touch=tick, leaderless=tick).redirects for tick in range(5 * ELECTION))
