"""Who may be added, removed, changed and promoted: etcd's rules, and the way of a change through the apply process."""

from __future__ import annotations

import random

import pytest

from cluster.apply import membership as rules
from cluster.apply.membership import Plan
from cluster.ipc.change_request import Refusal, unpack
from cluster.ipc.message_types import ChangeMembership, ChangeRefused, Committed, MembershipApplied, Resend, Tick
from cluster.ipc.transport import ClientFrame
from cluster.raft.membership import ChangeKind
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage.log.configuration import MEMBERS_MAX, Configuration, encode
from storage.log.entry import Entry, EntryKind
from storage.state.membership import Membership, first
from tests.apply.harness import ApplydHarness, attached


def url(id: int) -> str:
    return f"http://m{id}:2380"


def cluster(voters: int, learners: int = 0, removed: int = 0) -> Membership:
    """Members 1, 2 ...; the last ones are learners."""
    before = first(
        pb.Member(ID=id, peerURLs=[url(id)], isLearner=id > voters) for id in range(1, voters + learners + 1)
    )
    before.roster.removed.extend(pb.Member(ID=90 + i, peerURLs=[url(90 + i)]) for i in range(removed))
    return before


def add(before: Membership, started: set[int], member_url: str = "http://new:2380", learner: bool = False) -> Plan:
    request = pb.MemberAddRequest(peerURLs=[member_url], isLearner=learner)
    return rules.add(before, request, started, random.Random(1), strict=True, learners_max=1)


def test_a_new_member_has_an_id_that_was_never_used() -> None:
    before = cluster(3, removed=1)
    rng = random.Random(1)
    taken = random.Random(1).getrandbits(64)
    before.roster.removed.append(pb.Member(ID=taken, peerURLs=[url(99)]))
    plan = rules.add(
        before, pb.MemberAddRequest(peerURLs=["http://new:2380"]), {1, 2, 3}, rng, strict=True, learners_max=1
    )
    assert plan.kind is ChangeKind.VOTER
    assert plan.member.ID not in (0, taken)
    assert [member.ID for member in plan.roster.members] == sorted([1, 2, 3, plan.member.ID])


@pytest.mark.parametrize(
    ("voters", "started", "allowed"),
    [
        (1, 1, True),
        (1, 0, False),
        (2, 2, True),
        (2, 1, False),
        (3, 3, True),
        (3, 2, False),
        (4, 3, True),
        (5, 3, False),
    ],
)
def test_a_voter_is_added_only_if_the_started_members_stay_a_majority(voters: int, started: int, allowed: bool) -> None:
    """etcd's IsReadyToAddVotingMember."""
    before = cluster(voters)
    if allowed:
        add(before, {*range(1, started + 1)})
    else:
        with pytest.raises(errors.NotEnoughStarted):
            add(before, {*range(1, started + 1)})
        add(before, {*range(1, started + 1)}, learner=True)  # a learner costs no majority


def test_two_members_never_have_the_same_url() -> None:
    before = cluster(3)
    with pytest.raises(errors.PeerURLExists):
        add(before, {1, 2, 3}, url(2))
    with pytest.raises(errors.PeerURLExists):
        rules.update(before, pb.MemberUpdateRequest(ID=1, peerURLs=[url(2)]))
    rules.update(before, pb.MemberUpdateRequest(ID=2, peerURLs=[url(2)]))  # its own
    add(cluster(3, removed=1), {1, 2, 3}, url(90))  # of a removed one


def test_a_member_may_have_several_urls() -> None:
    """They are sorted, as in etcd, and each counts as taken."""
    rules.check_urls([url(8), url(7)])
    plan = rules.update(cluster(3), pb.MemberUpdateRequest(ID=1, peerURLs=[url(8), url(7)]))
    assert [*plan.member.peerURLs] == [url(7), url(8)]
    with pytest.raises(errors.PeerURLExists):
        add(cluster(3)._replace(roster=plan.roster), {1, 2, 3}, url(8))
    long = f"http://{'m' * 300}"
    for urls in ([], [url(7), "m8"], ["http://a,b:1"], [url(id) for id in range(9)], [f"{long}:1", f"{long}:2"]):
        with pytest.raises(errors.MemberBadURLs):
            rules.check_urls(urls)


def test_there_are_not_more_learners_than_the_setting_allows() -> None:
    with pytest.raises(errors.TooManyLearners):
        add(cluster(3, learners=1), {1, 2, 3}, learner=True)


def test_a_cluster_has_no_more_members_than_there_are_sockets_for() -> None:
    add(cluster(MEMBERS_MAX - 1), {*range(1, MEMBERS_MAX)})
    for learner in (False, True):
        with pytest.raises(errors.TooManyMembers):
            add(cluster(MEMBERS_MAX), {*range(1, MEMBERS_MAX + 1)}, learner=learner)


def test_a_removed_member_is_remembered_and_not_found_again() -> None:
    plan = rules.remove(cluster(3), pb.MemberRemoveRequest(ID=2), {1, 2, 3}, strict=True)
    assert [member.ID for member in plan.roster.members] == [1, 3]
    assert [member.ID for member in plan.roster.removed] == [2]
    after = Membership(5, Configuration((1, 3)), plan.roster)
    for request in (pb.MemberRemoveRequest(ID=2), pb.MemberRemoveRequest(ID=77)):
        with pytest.raises(errors.MemberNotFound):
            rules.remove(after, request, {1, 3}, strict=True)


def test_the_started_members_that_remain_must_be_a_majority() -> None:
    """etcd's IsReadyToRemoveVotingMember."""
    with pytest.raises(errors.NotEnoughStarted):
        rules.remove(cluster(3), pb.MemberRemoveRequest(ID=1), {1, 2}, strict=True)
    rules.remove(cluster(3), pb.MemberRemoveRequest(ID=3), {1, 2}, strict=True)
    with pytest.raises(errors.NotEnoughStarted):
        rules.remove(cluster(1, learners=1), pb.MemberRemoveRequest(ID=1), {1, 2}, strict=False)


def test_only_a_learner_is_promoted() -> None:
    with pytest.raises(errors.MemberNotLearner):
        rules.promote(cluster(3), pb.MemberPromoteRequest(ID=1), {1, 2, 3}, strict=True)
    plan = rules.promote(cluster(3, learners=1), pb.MemberPromoteRequest(ID=4), {1, 2, 3}, strict=True)
    assert plan.kind is ChangeKind.VOTER
    assert not any(member.isLearner for member in plan.roster.members)


@pytest.mark.parametrize("long", [f"http://{'m' * 100_000}:2380", f"http://m4:{'0' * 5000}1"], ids=["host", "port"])
def test_a_url_has_a_limited_length(long: str) -> None:
    """Every later membership contains it, even after the member's removal, and members send these to each other."""
    harness = attached()
    harness.turn(call(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[long])))
    assert harness.answers() == {1: (Code.INVALID_ARGUMENT, b"kvorum: a peer URL has at most 512 bytes")}


@pytest.mark.parametrize("urls", [[], [""], ["m4:2380"], ["ftp://m4:2380"], ["http://m4"], ["http://m4:2380/path"]])
def test_a_malformed_url_is_refused_at_once(urls: list[str]) -> None:
    harness = attached()
    harness.turn(call(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=urls)))
    assert harness.answers() == {1: (Code.INVALID_ARGUMENT, b"etcdserver: given member URLs are invalid")}


@pytest.mark.parametrize(
    ("versions", "expected"),
    [
        ({}, ""),
        ({1: "3.7.4"}, "3.7.0"),
        ({1: "3.10.1", 2: "3.9.2", 3: "3.10.0"}, "3.9.0"),
        ({1: "3.7.0", 2: ""}, "3.6.0"),  # an early release, which did not say it
        ({1: "3.7.0", 2: "3.7.1", 9: "3.6.0"}, "3.7.0"),  # 9 was removed
    ],
)
def test_the_cluster_has_the_version_of_its_oldest_member(versions: dict[int, str], expected: str) -> None:
    published = [pb.MemberPublish(member=pb.Member(ID=id), etcd_version=text) for id, text in versions.items()]
    assert rules.lowest_version(cluster(3), published) == expected


def test_the_log_says_when_all_members_have_another_version(capfd: pytest.CaptureFixture[str]) -> None:
    harness = attached()
    members = [pb.MemberPublish(member=pb.Member(ID=id), etcd_version="3.6.0") for id in (1, 2, 3)]
    for version in ("3.6.0", "3.7.2"):
        for member in members:
            member.etcd_version = version
            harness.keyspace.members = list(members)
            harness.turn(Tick())
    lines = [line for line in capfd.readouterr().err.splitlines() if "version" in line]
    assert len(lines) == 1
    assert lines[0].endswith("the cluster's version is 3.7.0 now, the lowest of its members; it was 3.6.0")


# ---- the way of a change


def call(method: Method, request: pb.MemberAddRequest | pb.MemberRemoveRequest, id: int = 1) -> ClientFrame:
    return ClientFrame(b"c", wire.encode(method, Kind.CALL, 0, id, request.SerializeToString()))


def begin(harness: ApplydHarness, *frames: ClientFrame) -> ChangeMembership:
    """Members 1 to 3 have started, and the calls have their read index."""
    keyspace = harness.keyspace
    for id in keyspace.membership.members:
        keyspace._published[id] = pb.MemberPublish(member=pb.Member(ID=id, name=f"m{id}"))
    keyspace.members = keyspace._present_members()
    harness.turn(*frames)
    harness.catch_up()
    (change,) = harness.sent_to_raft(ChangeMembership)
    assert isinstance(change, ChangeMembership)
    return change


def commit(harness: ApplydHarness, context: bytes, voters: tuple[int, ...]) -> None:
    harness.index += 1
    entry = Entry(1, harness.index, EntryKind.CONFIG, encode(Configuration(voters), context))
    harness.turn(Committed(harness.session, [entry]))


def test_a_change_is_answered_when_its_entry_is_applied() -> None:
    harness = attached()
    change = begin(harness, call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=3)))
    request = unpack(change.request)
    assert (request.base, request.kind, request.member) == (0, ChangeKind.REMOVED, 3)
    assert harness.answers() == {}
    commit(harness, request.context, (1, 2))
    status, answer = harness.answers()[1]
    assert status == 0
    assert [member.ID for member in pb.MemberRemoveResponse.FromString(answer).members] == [1, 2]
    (told,) = harness.sent_to_raft(MembershipApplied)
    assert isinstance(told, MembershipApplied)
    assert told.base == harness.index


def test_a_change_is_answered_even_if_the_next_one_is_applied_in_the_same_turn() -> None:
    harness = attached()
    change = begin(harness, call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=3)))
    next_one = pb.Membership(members=[pb.Member(ID=1, peerURLs=[url(1)])])
    entries = [
        Entry(1, harness.index + 1, EntryKind.CONFIG, encode(Configuration((1, 2)), unpack(change.request).context)),
        Entry(1, harness.index + 2, EntryKind.CONFIG, encode(Configuration((1,)), next_one.SerializeToString())),
    ]
    harness.turn(Committed(harness.session, entries))
    status, answer = harness.answers()[1]
    assert status == 0
    assert [member.ID for member in pb.MemberRemoveResponse.FromString(answer).members] == [1, 2]


def test_a_change_that_another_one_has_overtaken_is_checked_again() -> None:
    harness = attached()
    change = begin(harness, call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=3)))
    others = pb.Membership(members=[pb.Member(ID=id, peerURLs=[url(id)]) for id in (1, 2, 4)])
    commit(harness, others.SerializeToString(), (1, 2, 4))
    assert harness.answers() == {1: (Code.NOT_FOUND, b"etcdserver: member not found")}
    assert unpack(change.request).base == 0


def test_a_change_of_a_forgotten_process_with_the_same_epoch_is_another_change() -> None:
    forgotten = begin(attached(nonce=1000), call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=3)))
    harness = attached(nonce=2000)
    begin(harness, call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=2)))
    commit(harness, unpack(forgotten.request).context, (1, 2))
    assert harness.answers() == {}
    commit(harness, unpack(begin(harness).request).context, (1,))
    assert harness.answers()[1][0] == Code.OK


def test_a_second_change_waits_for_the_first_and_names_its_outcome() -> None:
    harness = attached()
    first_change = begin(
        harness,
        call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=3), 1),
        call(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[url(3)]), 2),
    )
    commit(harness, unpack(first_change.request).context, (1, 2))
    (second,) = harness.sent_to_raft(ChangeMembership)
    assert isinstance(second, ChangeMembership)
    assert unpack(second.request).base == harness.index
    assert {*harness.answers()} == {1}


def test_a_change_is_repeated_once_on_a_new_connection() -> None:
    harness = attached()
    change = begin(harness, call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=3)))
    harness.turn(Resend(harness.session), Resend(harness.session))
    assert harness.sent_to_raft(ChangeMembership) == [change]


def test_a_busy_leader_is_asked_again_and_a_final_refusal_is_told() -> None:
    harness = attached()
    change = begin(harness, call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=3)))
    harness.turn(ChangeRefused(harness.session, change.number, Refusal.BUSY))
    harness.tick(11)
    (again,) = harness.sent_to_raft(ChangeMembership)
    assert again == change
    harness.turn(ChangeRefused(harness.session, change.number, Refusal.UNHEALTHY))
    assert harness.answers() == {1: (Code.UNAVAILABLE, b"etcdserver: unhealthy cluster")}


def test_a_refusal_is_not_told_while_an_earlier_copy_may_have_been_taken() -> None:
    """The leader that got the first copy is dead, which makes the cluster unhealthy."""
    harness = attached()
    change = begin(harness, call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=3)))
    harness.tick(11)
    assert harness.sent_to_raft(ChangeMembership) == [change]
    harness.turn(ChangeRefused(harness.session, change.number, Refusal.UNHEALTHY))
    assert harness.answers() == {}
    commit(harness, unpack(change.request).context, (1, 2))
    assert harness.answers()[1][0] == 0


def test_a_change_without_an_answer_times_out() -> None:
    harness = attached()
    begin(harness, call(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=3)))
    harness.tick(80)
    assert harness.answers() == {1: (Code.UNAVAILABLE, b"etcdserver: request timed out")}
