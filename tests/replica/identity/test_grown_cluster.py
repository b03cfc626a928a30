"""Members with an empty log in a cluster that has grown since it was founded: wiped founders, and added members."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from cluster.ipc.change_request import ChangeRequest
from cluster.ipc.message_types import FromOutsider, MembershipApplied
from cluster.ipc.peer_messages import Members, Verdict
from cluster.raft.core import Role
from cluster.raft.membership import Change, ChangeKind
from cluster.raft.message import Message, MessageType
from cluster.replica.identity.evidence import PATIENCE_ELECTIONS
from cluster.replica.identity.refusals import LogLost
from kvorum import etcd_pb2 as pb
from storage.log.configuration import Configuration, encode
from storage.log.entry import HardState
from tests.replica.raftd_harness import ELECTION, LISTEN, LISTEN_MAX, LOG, RaftdHarness, attach

PATIENCE = PATIENCE_ELECTIONS * ELECTION


def membership(voters: tuple[int, ...], learners: tuple[int, ...] = (), removed: Sequence[int] = ()) -> bytes:
    def named(ids: Sequence[int]) -> list[pb.Member]:
        return [pb.Member(ID=id, peerURLs=[f"http://m{id}:2380"], isLearner=id in learners) for id in sorted(ids)]

    who = pb.Membership(members=named(voters + learners), removed=named(removed))
    return encode(Configuration(voters, learners=learners), who.SerializeToString())


def founder(members: int = 1) -> RaftdHarness:
    """Its log is empty, and so are those of the other first members."""
    harness = RaftdHarness(members, listens=True)
    harness.attach(verdict=Verdict.EMPTY)
    harness.open_connections = members - 1
    return harness


def single_member(entries: int) -> tuple[RaftdHarness, int]:
    """The only member, which leads and has committed `entries` and one more, and the session of its apply process."""
    harness = RaftdHarness(1, [1] * entries, HardState(1, 1, entries))
    session = harness.make_leader()
    assert harness.core.commit == entries + 1
    return harness, session


# ---- listening


@pytest.mark.parametrize("members", [1, 2, 3])
def test_new_cluster_begins_after_the_short_wait_if_nobody_else_connects(members: int) -> None:
    harness = founder(members)
    harness.tick(LISTEN - 1)
    assert not harness.identity.participates
    harness.tick()
    assert harness.identity.participates


@pytest.mark.parametrize("members", [1, 3])
def test_unexplained_connection_extends_the_wait_up_to_a_limit(members: int) -> None:
    harness = founder(members)
    harness.open_connections += 1
    harness.tick(LISTEN_MAX - 1)
    assert not harness.identity.participates
    harness.tick()
    assert harness.identity.participates


def test_member_with_a_log_or_a_started_peer_does_not_listen() -> None:
    for harness in (RaftdHarness(1, [1], HardState(1), listens=True), RaftdHarness(3, listens=True)):
        harness.attach()
        assert harness.identity.participates


@pytest.mark.parametrize(
    "message",
    [FromOutsider(2), Members(2, 9, membership((1, 2, 3))), Members(2, 9, membership((1,), (2,)))],
    ids=["any message", "voters", "only a learner"],
)
def test_wiped_single_founder_stops_before_it_writes(message: object) -> None:
    harness = founder()
    harness.tick(LISTEN - 1)
    with pytest.raises(LogLost, match="member 1 has already been bootstrapped: member 2") as refused:
        harness.turn(message)
    assert refused.value.by_peers
    assert harness.wal.position == 0


@pytest.mark.parametrize("message", [FromOutsider(2), Members(2, 9, membership((1, 2, 3)))], ids=["any", "members"])
def test_wiped_founder_is_refused_until_its_first_write(message) -> None:
    harness = founder()
    while not harness.identity.participates:
        harness.tick()
    assert harness.wal.position == 0
    with pytest.raises(LogLost, match="member 1 has already been bootstrapped: member 2"):
        harness.turn(message)


def test_founder_with_a_log_is_not_refused_for_an_outsider_before_apply_attaches() -> None:
    harness = RaftdHarness(1, [1], HardState(1), listens=True)
    harness.turn(FromOutsider(2))
    harness.attach()
    assert harness.identity.participates


def test_wiped_founders_begin_no_cluster_once_they_have_heard_an_outsider() -> None:
    harness = founder(2)
    harness.turn(FromOutsider(7))
    harness.tick(5 * PATIENCE)
    assert not harness.identity.participates


def test_wiped_founders_do_not_admit_each_other_to_a_cluster_that_has_grown() -> None:
    """They are a majority of the voters, but only member 4 remembers anything."""
    harness = founder(3)
    harness.turn(Members(4, 9, membership((1, 2, 3, 4))))
    harness.tick(5 * PATIENCE)
    assert not harness.identity.participates
    with pytest.raises(LogLost, match="member 4 knows another log") as refused:
        harness.introduced(4, verdict=Verdict.REPLACED)
    assert refused.value.by_peers


# ---- members that appear after the wait


@pytest.mark.parametrize("base", [2, 6, 900], ids=["committed here", "the last entry", "after the log"])
def test_single_founder_stops_when_its_cluster_appears_later(base: int) -> None:
    harness, _ = single_member(5)
    with pytest.raises(LogLost, match="has begun a second history") as refused:
        harness.turn(Members(2, base, membership((1, 2, 3))))
    assert refused.value.by_peers


@pytest.mark.parametrize("base", [3, 7])
def test_founder_stops_although_its_second_history_has_grown_too(base: int) -> None:
    harness, session = single_member(5)
    index = harness.core.change([Change(ChangeKind.VOTER, 8)])
    harness.turn()
    harness.sync()
    harness.turn(MembershipApplied(session, index, membership((1, 8))))
    assert index == 7
    with pytest.raises(LogLost, match="has begun a second history"):
        harness.turn(Members(2, base, membership((1, 2, 3))))


@pytest.mark.parametrize("verdict", [Verdict.STARTED, Verdict.REPLACED])
def test_unknown_leader_is_followed_only_after_it_has_accepted_the_log(verdict: Verdict) -> None:
    """A founder that was merely down and one that has begun again look alike until then."""
    harness = RaftdHarness(2, [1, 1], HardState(1, 2, 2))
    harness.attach(2)
    probe = Message(MessageType.APPEND, 1, 4, 9, index=1, log_term=1)
    harness.turn(Members(4, 900, membership((1, 2, 4))), probe)
    harness.introductions.clear()
    harness.tick()
    assert (harness.sent_to_peers(), harness.introductions) == ([], [(4, LOG)])
    if verdict is Verdict.REPLACED:
        with pytest.raises(LogLost, match="has begun a second history"):
            harness.introduced(4, verdict=verdict)
        return
    harness.introduced(4, verdict=verdict)
    harness.turn(probe)
    assert harness.core.leader == 4


@pytest.mark.parametrize("applied", [False, True])
def test_forced_survivor_ignores_a_member_that_was_added_without_its_knowledge(applied: bool) -> None:
    harness, session = single_member(5)
    index = harness.core.change([Change(ChangeKind.REMOVED, 2)])
    harness.turn()
    harness.sync()
    if applied:
        harness.turn(MembershipApplied(session, index, membership((1,), removed=[2])))
    harness.turn(Members(4, 900, membership((1, 2, 4))))
    harness.tick()
    assert (harness.connected, harness.core.role) == (set(), Role.LEADER)
    if applied:
        assert harness.identity._changes.propose(ChangeRequest(index, None, 1, b"")) is None, (
            "changes are still possible"
        )


def test_member_that_lags_adopts_a_newer_membership() -> None:
    harness = RaftdHarness(3, [1, 1], HardState(1, 1, 2))
    harness.attach(2)
    harness.turn(Members(4, 3, membership((1, 2, 4), removed=[3])))
    assert harness.connected == {2, 3, 4}


@pytest.mark.parametrize("has_grown", [False, True])
def test_single_founder_without_its_store_gives_up_only_if_no_peer_appears(has_grown: bool) -> None:
    """An empty store names only the first members."""
    harness = RaftdHarness(1, [1, 1, 1], HardState(1, 1, 3), listens=True, members_unknown=True)
    harness.core.log.release(2)
    harness.turn(attach(harness, 0))
    harness.tick(LISTEN - 1)
    if has_grown:
        harness.turn(Members(2, 2, membership((1, 2, 3))))
        harness.tick(LISTEN_MAX)
        assert harness.connected == {2, 3}
        return
    with pytest.raises(LogLost, match="applied up to entry 0, the log holds 3 to 3"):
        harness.tick()


def test_single_founder_whose_damaged_store_had_other_voters_waits_for_them() -> None:
    """After a power loss they may start much later."""
    harness = RaftdHarness(1, [1, 1, 1], HardState(1, 1, 3), listens=True, members_unknown=True, has_damaged_store=True)
    harness.core.log.release(2)
    harness.turn(attach(harness, 0))
    harness.tick(3 * LISTEN_MAX)
    harness.turn(Members(2, 2, membership((1, 2, 3))))
    harness.tick()
    assert harness.connected == {2, 3}


# ---- only voters admit a member


@pytest.mark.parametrize(
    ("voters", "learners", "responding", "admitted"),
    [
        ((1, 2), (3,), (2,), True),
        ((1, 2), (3, 4, 5), (2,), True),
        ((2,), (1, 3), (2,), True),
        ((1, 2, 3, 4), (5,), (2, 3), True),
        ((1, 2), (3, 4), (3, 4), False),
        ((1, 2, 3), (4, 5), (2, 4, 5), False),
    ],
)
def test_learners_neither_block_nor_admit_an_added_member(
    voters: tuple[int, ...], learners: tuple[int, ...], responding: tuple[int, ...], admitted: bool
) -> None:
    harness = RaftdHarness(len(voters + learners), joins=True)
    harness.attach(verdict=None)
    harness.introduced(*responding, verdict=Verdict.STARTED)
    assert not harness.identity.participates, "it does not know yet who votes"
    harness.turn(Members(2, 9, membership(voters, learners)))
    harness.tick(2 * PATIENCE)
    assert harness.identity.participates == admitted


def test_added_member_that_all_peers_accept_does_not_wait_for_the_membership() -> None:
    harness = RaftdHarness(3, joins=True, listens=True)
    harness.attach(verdict=Verdict.STARTED)
    assert harness.identity.participates


def test_added_members_do_not_admit_each_other() -> None:
    harness = RaftdHarness(3, joins=True)
    harness.attach(verdict=None)
    harness.introduced(3, verdict=Verdict.EMPTY)
    harness.tick(2 * PATIENCE)
    assert not harness.identity.participates


def test_response_of_a_member_that_was_removed_since_does_not_count() -> None:
    harness = RaftdHarness(3)
    harness.attach(verdict=None)
    harness.introduced(3, verdict=Verdict.STARTED)
    harness.turn(Members(2, 9, membership((1, 2), removed=[3])))
    harness.tick(2 * PATIENCE)
    assert not harness.identity.participates
