"""What the raft process knows of the other members, and the changes of the membership that it takes."""

from __future__ import annotations

import pytest

from cluster.ipc.change_request import ChangeRequest, Refusal, is_request, unpack
from cluster.ipc.message_types import ChangeMembership, ChangeRefused, FromRemoved, MembershipApplied, Tick
from cluster.ipc.peer_messages import JoinRequest, PeerChange, PeerRefusal, Removed
from cluster.raft.membership import ChangeKind
from cluster.raft.message import Message, MessageType
from cluster.replica.identity.member_changes import LEADERLESS_ELECTIONS, MemberRemoved
from cluster.replica.links.link_limits import LINKS_MAX
from cluster.replica.peers import Peers, read_membership
from kvorum import etcd_pb2 as pb
from storage.log.configuration import MEMBERS_MAX, Configuration, encode
from storage.state.membership import first
from tests.replica.raftd_harness import ELECTION, RaftdHarness


def member(id: int) -> pb.Member:
    return pb.Member(ID=id, peerURLs=[f"http://m{id}:2380"])


def membership(voters: tuple[int, ...], removed: tuple[int, ...] = ()) -> bytes:
    who = pb.Membership(members=map(member, voters), removed=map(member, removed))
    return encode(Configuration(voters), who.SerializeToString())


def peers(voters: int, heard: set[int]) -> Peers:
    made = Peers(1, 0, first(map(member, range(1, voters + 1))).data, reach_ticks=30)
    for id in heard:
        made.record_contact(id, 100)
    return made


def test_members_that_have_left_yield_their_links_to_the_present_ones() -> None:
    """All other members of the largest cluster were replaced while this one was down."""
    made, present = peers(MEMBERS_MAX, set()), range(101, 100 + MEMBERS_MAX)
    made.learn(read_membership(500, membership((1, *present))))
    assert made.urls.keys() >= {*present}
    assert len(made.urls) == LINKS_MAX - 1


@pytest.mark.parametrize(("voters", "needed"), [(1, 1), (2, 2), (3, 3), (4, 3), (5, 4), (6, 4), (7, 5)])
def test_a_voter_is_added_if_the_quorum_does_not_depend_on_it(voters: int, needed: int) -> None:
    request = ChangeRequest(0, ChangeKind.VOTER, 9, b"")
    for up in range(1, voters + 1):
        made = peers(voters, {*range(2, up + 1)})
        assert made.check_strict_reconfig(request, 120) is (Refusal.UNHEALTHY if up < needed else None)
        assert made.check_strict_reconfig(request, 200) is (Refusal.UNHEALTHY if voters > 1 else None), "long ago"


def test_a_member_that_is_down_may_always_be_removed() -> None:
    """It is not part of the majority that works."""
    assert peers(3, {2}).check_strict_reconfig(ChangeRequest(0, ChangeKind.REMOVED, 3, b""), 120) is None
    assert peers(3, {2}).check_strict_reconfig(ChangeRequest(0, ChangeKind.REMOVED, 2, b""), 120) is Refusal.UNHEALTHY
    assert peers(3, {2, 3}).check_strict_reconfig(ChangeRequest(0, ChangeKind.REMOVED, 2, b""), 120) is None


def test_a_leader_takes_a_change_once_and_only_of_the_membership_in_force() -> None:
    harness = RaftdHarness()
    harness.make_leader()
    wrong = ChangeRequest(5, ChangeKind.REMOVED, 3, b"x")
    harness.turn(PeerChange(2, 9, wrong._replace(base=0).pack()))
    assert harness.aside.pop() == ("refusal", 2, 9, bytes([Refusal.BUSY])), "its first entry is not committed"
    commit(harness)
    harness.turn(PeerChange(2, 9, wrong.pack()))
    assert harness.aside.pop() == ("refusal", 2, 9, bytes([Refusal.OUTDATED]))
    change = ChangeRequest(0, ChangeKind.REMOVED, 3, membership((1, 2), (3,))[11:])
    before = harness.core.log.last_index
    for _ in range(2):
        harness.turn(PeerChange(2, 9, change.pack()))
    assert harness.core.log.last_index == before + 1
    assert harness.aside.pop() == ("refusal", 2, 9, bytes([Refusal.BUSY]))


def commit(harness: RaftdHarness) -> None:
    """The other members acknowledge the log."""
    harness.sync()
    last = harness.core.log.last_index
    for id in (2, 3):
        harness.turn(Message(MessageType.APPEND_REPLY, 1, id, harness.core.term, index=last))


def test_a_follower_passes_a_change_on_and_the_refusal_back() -> None:
    harness = RaftdHarness(terms=[1])
    session = harness.attach(1)
    request = ChangeRequest(0, None, 2, b"x").pack()
    harness.turn(ChangeMembership(session, 4, request))
    assert harness.sent_to_apply(ChangeRefused) == [ChangeRefused(session, 4, Refusal.BUSY)], "there is no leader"
    harness.core.leader = 2
    harness.turn(ChangeMembership(session, 5, request))
    what, to, request_id, sent = harness.aside.pop()
    assert (what, to, sent) == ("change", 2, request)
    harness.turn(PeerRefusal(2, request_id, Refusal.OUTDATED))
    assert harness.sent_to_apply(ChangeRefused) == [ChangeRefused(session, 5, Refusal.OUTDATED)]


def test_a_new_member_is_connected_and_a_removed_one_is_told_so() -> None:
    harness = RaftdHarness(terms=[1])
    session = harness.attach(1)
    assert harness.connected == {2, 3}
    harness.turn(MembershipApplied(session, 7, membership((1, 2, 4), (3,))))
    assert harness.connected == {2, 4}
    harness.turn(FromRemoved(3))
    assert harness.aside.pop() == ("removed", 3, 7, b"")
    harness.turn(JoinRequest(b"new"))
    assert harness.joining == [(b"new", membership((1, 2, 4), (3,)))]


def test_a_new_member_leaves_join_requests_to_others_until_it_knows_the_voters() -> None:
    harness = RaftdHarness(terms=[1], joins=True)
    session = harness.attach(1)
    assert harness.identity.has_begun
    harness.turn(JoinRequest(b"early"))
    harness.turn(MembershipApplied(session, 7, membership((1, 2, 3), ())), JoinRequest(b"late"))
    assert [identity for identity, _ in harness.joining] == [b"late"]


def test_a_removed_member_stops_when_a_remaining_one_knows() -> None:
    """Until then the others may need its word that the removal is committed."""
    harness = RaftdHarness(terms=[1])
    session = harness.attach(1)
    harness.turn(MembershipApplied(session, 7, membership((2, 3), (1,))))
    harness.tick(3 * ELECTION)
    with pytest.raises(MemberRemoved):
        harness.turn(Removed(2, 7), Tick())


def test_a_member_that_was_removed_while_it_was_down_learns_it_from_a_peer() -> None:
    harness = RaftdHarness(terms=[1])
    harness.attach(1)
    harness.turn(Removed(2, 7))
    harness.tick(LEADERLESS_ELECTIONS * ELECTION + 1)
    harness.turn(Removed(2, 7))
    harness.tick(ELECTION)
    with pytest.raises(MemberRemoved):
        harness.turn(Tick(), Tick())


def test_replayed_membership_without_this_member_is_no_removal() -> None:
    """--force-new-cluster has reverted the removal with the next entry."""
    harness = RaftdHarness(terms=[1])
    session = harness.attach(1)
    harness.turn(MembershipApplied(session, 7, membership((2, 3), (1,))))
    harness.turn(MembershipApplied(session, 8, membership((1,), (2, 3))), Removed(2, 7))
    harness.tick(3 * ELECTION)
    assert harness.connected == set()


def test_a_peer_with_an_older_store_removes_nobody() -> None:
    """A member whose store is from before this member was added, or that repeats old news."""
    harness = RaftdHarness(terms=[1])
    session = harness.attach(1)
    harness.turn(MembershipApplied(session, 7, membership((1, 2, 3))))
    harness.turn(Removed(2, 7))
    harness.tick(3 * ELECTION)


def test_requests_survive_their_encoding_and_others_are_refused() -> None:
    for kind in (None, *ChangeKind):
        request = ChangeRequest(5, kind, (1 << 64) - 1, b"context")
        assert is_request(request.pack())
        assert unpack(request.pack()) == request
    for data in (b"", b"x" * 16, bytes(16) + b"\x09"):
        assert not is_request(data)
