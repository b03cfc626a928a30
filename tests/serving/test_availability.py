"""When a member lets its clients go."""

import pytest

from cluster.ipc.message_types import BEHIND, DISK_FULL, NEVER_IN_TOUCH, NO_TROUBLE, WAITING, WAITING_LONG, Status
from cluster.ipc.shared_status import SharedStatus
from cluster.serving.availability import Availability
from tests.support.reports import Reports

ELECTION = 10
NO_CONTACT = {"leaderless": NEVER_IN_TOUCH, "out_of_touch": NEVER_IN_TOUCH}


class Member:
    def __init__(self):
        self.rule, self.reports, self.now = Availability(ELECTION), Reports(), 0

    def run(self, ticks, apply_trouble=NO_TROUBLE, **raft):
        """A letter for each tick: the member (s)erves, (r)edirects or has (l)eft."""
        self.reports.raft, self.reports.apply_trouble = raft, apply_trouble
        letters = ""
        for _ in range(ticks):
            self.now += 1
            self.rule.update(self.now, *self.reports())
            if self.rule.has_left:
                letters += "l"
            elif self.rule.redirects:
                letters += "r"
            else:
                letters += "s"
        return letters


@pytest.mark.parametrize("trouble", [{"apply_trouble": BEHIND}, {"trouble": BEHIND}, {"trouble": DISK_FULL}])
def test_only_lasting_trouble_ends_streams(trouble):
    member = Member()
    for _ in range(3):
        assert member.run(ELECTION - 1, **trouble) + member.run(1) == "r" * 9 + "s"
    assert member.run(ELECTION + 1, **trouble) + member.run(1) == "r" * 9 + "lls"


def test_a_full_disk_ends_them_at_once_and_a_restart_of_apply_does_not_bring_clients_back():
    member = Member()
    assert member.run(1, DISK_FULL) + member.run(1, BEHIND) + member.run(1) == "lls"


@pytest.mark.parametrize("others", [{"others_can_serve": 0}, {"leaderless": ELECTION}, {"is_leader": 1}])
def test_a_member_stays_if_no_other_serves(others):
    assert Member().run(50, DISK_FULL, **others) == "s" * 50


def test_commits_prove_that_others_serve_although_they_report_problems():
    assert Member().run(1, DISK_FULL, others_can_serve=0, is_overtaken=1) == "l"


def test_clients_come_back_when_the_quorum_is_lost_but_not_for_an_election():
    member = Member()
    assert "".join(member.run(1, DISK_FULL, leaderless=tick) for tick in range(32)) == "l" * 30 + "ss"


def test_a_starting_member_refuses_no_one_before_it_knows_that_others_serve():
    member = Member()
    assert member.run(100, BEHIND, **NO_CONTACT) == "r" * 100
    assert member.run(ELECTION, BEHIND) == "r" * 9 + "l"


@pytest.mark.parametrize("others", [{"age": 3 * ELECTION, **NO_CONTACT}, {"others_can_serve": 0}])
def test_a_waiting_member_does_not_serve_even_if_no_other_does(others):
    member = Member()
    assert member.run(50, WAITING, **others) == "r" * 50
    assert member.run(2, WAITING_LONG, **others) + member.run(1, BEHIND, **others) == "lls"


def test_a_waiting_member_leaves_once_the_others_serve():
    assert Member().run(ELECTION, WAITING) == "r" * 9 + "l"


def test_clients_do_not_wait_for_a_raft_process_that_hangs_at_its_start():
    member = Member()
    member.reports.is_raft_silent = True
    assert member.run(32, BEHIND) == "r" * 31 + "l"


def test_a_restart_of_raft_without_a_quorum_moves_no_client():
    member = Member()
    assert member.run(1, BEHIND, age=3 * ELECTION, **NO_CONTACT) + member.run(20, BEHIND, **NO_CONTACT) == "s" * 21


@pytest.mark.parametrize("last", [{}, {"is_leader": 1}, {"others_can_serve": 0}])
def test_a_silent_raft_process_is_trouble_and_no_partition(last):
    member = Member()
    member.run(1, **last)
    member.reports.is_raft_silent = True
    assert member.run(31) == "s" * 21 + "r" * 9 + "l"
    assert not member.rule.is_cut_off


@pytest.mark.parametrize("last", [{"alone": 1, "others_can_serve": 0}, {"leaderless": 3 * ELECTION}])
def test_without_others_a_silent_raft_process_moves_no_client(last):
    member = Member()
    member.run(1, **last)
    member.reports.is_raft_silent = True
    assert member.run(50) == "s" * 50


def test_a_partition_is_timed_from_the_last_contact():
    member = Member()
    for tick in range(40):
        assert member.run(1, BEHIND if tick > 22 else NO_TROUBLE, leaderless=tick, out_of_touch=tick) == "s"
        assert (member.rule.is_out_of_touch, member.rule.is_cut_off) == (tick >= 22, tick >= 30)


def test_reports_are_shared(tmp_path):
    writer, reader = SharedStatus(str(tmp_path)), SharedStatus(str(tmp_path))
    assert (reader.status(), reader.apply_trouble()) == (Status(0, 0, 0, 0), NO_TROUBLE)
    status = Status(1, 2, 2**64 - 1, 4, age=5)
    writer.set_status(status)
    writer.set_apply_trouble(DISK_FULL)
    assert (reader.status(), reader.apply_trouble()) == (status, DISK_FULL)
    assert reader.status() is reader.status()
