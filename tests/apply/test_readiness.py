"""When a member is ready, and when it sends its clients to the others."""

import pytest

from cluster.apply.readiness import CATCHING_UP, GRACE_TICKS, UNPUBLISHED
from cluster.apply.reads.recovery import RECOVERY_ELECTIONS
from cluster.ipc.message_types import DISK_FULL, NO_TROUBLE, Propose, ReadIndex, ReadReady, Status, Tick
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from storage.sizes.disk import DiskSizes
from tests.apply.harness import ELECTION, ApplydHarness, attached, get

IN_TOUCH = {"out_of_touch": 0, "leaderless": 0}


def run(member, ticks, **status):
    for age in range(ticks):
        member.turn(Status(member.session, 1, 2, member.index, age=age, **status), Tick())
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
    assert not member.apply._readiness.availability.redirects


def test_a_member_that_is_behind_refuses_reads_until_it_has_caught_up():
    member = attached()
    readiness = run(member, 3 * ELECTION + GRACE_TICKS, leaderless=0)
    member.turn(ClientFrame(b"c", get(1, b"k")))
    run(member, 1, leaderless=0)
    assert (readiness.availability.redirects, member.answers()[1][0]) == (True, errors.Unavailable.code)
    for _ in range(2):
        member.catch_up()
        run(member, 1, **IN_TOUCH)
    assert (readiness.availability.redirects, readiness.refuses) == (False, False)


@pytest.mark.parametrize("status", [{}, {"leaderless": 0, "others_can_serve": 0}])
def test_a_member_serves_what_it_can_if_no_other_could_do_more(status):
    member = ApplydHarness()
    member.tick(10 * ELECTION)
    assert member.apply._readiness.availability.redirects, "raft has not started, so nothing is known about the others"
    member.attach()
    readiness = run(member, RECOVERY_ELECTIONS * ELECTION + 1, **status)
    assert (readiness.problem, readiness.availability.redirects, readiness.refuses) == (CATCHING_UP, False, False)


def test_an_election_does_not_move_clients():
    member = attached()
    assert not any(
        run(member, 1, out_of_touch=tick, leaderless=tick).availability.redirects for tick in range(5 * ELECTION)
    )


@pytest.mark.parametrize("free", [0, 50 << 20])
def test_a_member_with_little_disk_space_serves_until_its_wal_is_nearly_full(free):
    member = ApplydHarness(disk_free_bytes=lambda: free)
    member.attach()
    member.catch_up()
    run(member, 5 * ELECTION, **IN_TOUCH)
    assert (member.trouble, member.apply._readiness.problem) == (NO_TROUBLE, UNPUBLISHED)
    readiness = run(member, 1, trouble=DISK_FULL, is_voter=1, **IN_TOUCH)
    assert (member.trouble, readiness.availability.has_left) == (DISK_FULL, True)
    member.turn(ClientFrame(b"c", wire.encode(wire.Method.STATUS, wire.Kind.CALL, 0, 1, b"")))
    assert b"not ready: its disk is full" in member.answers()[1][1]


def test_clients_leave_before_a_flush_would_fail_and_return_with_the_space():
    free = 0
    member = ApplydHarness(disk_free_bytes=lambda: free)
    member.attach()
    member.catch_up()
    member.apply.space.flushes.applied(DiskSizes().memtable_bytes_max // 4)
    assert run(member, 1, **IN_TOUCH).availability.has_left
    free = 50 << 20
    assert not run(member, 1, **IN_TOUCH).availability.redirects
