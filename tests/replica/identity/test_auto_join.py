"""The conditions on which a member consents to an application, and on which an applicant approves one."""

import pytest

from cluster.config.node import resolve
from cluster.ipc.peer_messages import ApplicationRequest, DurableIndex, Introduction, Verdict
from cluster.replica.identity.auto_join.applicant import QUIET_TICKS, ROUND_TICKS, Applicant
from cluster.replica.identity.auto_join.messages import Application, Consent, Response, unpack_response
from cluster.replica.identity.auto_join.sponsor import Policy
from cluster.replica.identity.evidence import Evidence
from cluster.replica.loop.raftd import REACH_TICKS
from cluster.replica.peers import read_membership
from kvorum import etcd_pb2 as pb
from storage.log.entry import HardState
from storage.state.membership import first
from tests.replica.raftd_harness import RaftdHarness

BEGUN = HardState(1, 0, 0)
ON = Policy(is_enabled=True, token=5, cluster_id=9)
OF_MEMBER_3 = Application(77, 5, ("http://m3:2380",))


def ask(harness, application):
    harness.turn(ApplicationRequest(b"connection", application.pack()))
    return unpack_response(harness.joining.pop()[1]).consent


def running(policy=ON):
    harness = RaftdHarness(auto_join=policy, hard_state=BEGUN)
    harness.attach()
    harness.tick(REACH_TICKS + 1)
    return harness


@pytest.mark.parametrize(
    ("policy", "application", "consent"),
    [
        (ON, OF_MEMBER_3, Consent.GIVEN),
        (ON._replace(token=0), OF_MEMBER_3, Consent.GIVEN),
        (ON, OF_MEMBER_3._replace(token=0), Consent.OTHER_TOKEN),
        (ON, OF_MEMBER_3._replace(token=6), Consent.OTHER_TOKEN),
        (ON, OF_MEMBER_3._replace(urls=("no url",)), Consent.BAD_URLS),
        (ON, OF_MEMBER_3._replace(urls=("https://M1:2380",)), Consent.NOT_SILENT),
        (ON, OF_MEMBER_3._replace(urls=("http://alias-of-m3:2380",)), Consent.VOTER_IS_MISSING),
        (ON._replace(learners_max=0), OF_MEMBER_3, Consent.TOO_MANY_LEARNERS),
        (None, OF_MEMBER_3, Consent.SETTING_IS_OFF),
    ],
)
def test_consent(policy, application, consent):
    assert ask(running(policy), application) is consent


def test_a_member_is_silent_only_after_this_process_has_listened_for_it():
    harness = RaftdHarness(auto_join=ON, hard_state=BEGUN)
    harness.attach()
    assert ask(harness, OF_MEMBER_3) is Consent.NOT_SILENT
    harness.tick(REACH_TICKS + 1)
    assert ask(harness, OF_MEMBER_3) is Consent.GIVEN
    harness.turn(DurableIndex(3, 0, True))
    assert ask(harness, OF_MEMBER_3) is Consent.NOT_SILENT


@pytest.mark.parametrize("data", [b"", bytes(40), OF_MEMBER_3.pack() + b"\xff"])
def test_a_malformed_message_is_dropped(data):
    harness = running()
    harness.turn(ApplicationRequest(b"connection", data))
    assert harness.joining == []
    assert unpack_response(data) is None


@pytest.mark.parametrize("policy", [ON, None])
def test_a_single_member_with_the_setting_does_not_let_apply_skip_the_read_index(policy):
    """apply would learn too late that raft has added an applicant."""
    harness = RaftdHarness(members=1, auto_join=policy)
    harness.make_leader()
    harness.tick()
    assert harness.shared_status.alone == (policy is None)


class Surroundings:
    """Of an applicant that gets the same responses at each tick."""

    def __init__(self, responses):
        self.responses = lambda: responses
        self.events, self.lines = [], []
        self.warn = self.lines.append

    def ask(self, addresses, application):
        self.events.append(application.approved)

    def close(self):
        self.events.append("closed")

    def record_refusal(self, reason):
        self.events.append("barred")

    def record_target(self, target):
        self.events.append(f"target {target.history_id}")


def test_a_founder_closes_its_calls_before_the_first_election():
    around = Surroundings([])
    evidence = Evidence()
    applicant = Applicant(resolve({"auto-join": "true"}), evidence, around, around, around, new_id=77)
    harness = RaftdHarness(evidence=evidence, applicant=applicant)
    harness.attach(verdict=None)
    harness.tick(ROUND_TICKS)
    assert around.events == [None]
    harness.introduced(2, 3, verdict=Verdict.EMPTY)
    harness.tick(QUIET_TICKS)
    assert harness.identity.participates
    assert not harness.identity.has_begun
    assert around.events == [None, "closed"]


@pytest.mark.parametrize(
    ("conflict", "joined", "responds"), [("", False, True), ("differs", False, False), ("differs", True, True)]
)
def test_a_founder_at_an_unlisted_address_does_not_count_as_an_empty_one(conflict, joined, responds):
    around = Surroundings([])
    evidence = Evidence()
    config = resolve({"auto-join": "true"})._replace(address_conflict=conflict, joined=joined)
    harness = RaftdHarness(evidence=evidence, applicant=Applicant(config, evidence, around, around, around, new_id=77))
    harness.attach(verdict=None)
    harness.turn(Introduction(2, 5))
    assert ((2, 5, Verdict.EMPTY) in harness.introductions) == responds


def response(sender, *, leads=False, consent=Consent.GIVEN, cluster_id=9):
    members = first([pb.Member(ID=id, peerURLs=[f"http://m{id}:2380"]) for id in range(1, 6)])
    return Response(77, sender, cluster_id, 0, consent, leads, read_membership(4, members.data))


@pytest.mark.parametrize(
    ("responses", "reason"),
    [
        ([response(1, leads=True), response(2), response(3)], None),
        ([response(1, leads=True), response(2), response(6)], "has no quorum: 2 of its 5 voters"),
        ([response(1), response(2), response(3)], "no leader of cluster 9"),
        ([response(1, leads=True), response(2), response(3, consent=Consent.SETTING_IS_OFF)], "3 does not have"),
        ([response(1, leads=True, consent=Consent.NOT_SILENT), *map(response, (2, 3, 4))], "1 has recently had"),
        ([response(1, leads=True), response(2), response(3), response(4, cluster_id=8)], "different clusters"),
    ],
)
def test_an_approval_needs_the_leader_and_a_majority_and_follows_the_durable_bar(responses, reason):
    around = Surroundings(responses)
    evidence = Evidence()
    applicant = Applicant(resolve({"auto-join": "true"}), evidence, around, around, around, new_id=77)
    for _ in range(QUIET_TICKS + 1):
        applicant.tick(must_apply=evidence.is_barred)
    assert evidence.is_barred == (reason != "different clusters")
    if reason is None:
        assert around.events[:4] == ["barred", "target 9", (9, 4), (9, 4)]
    else:
        assert set(around.events) - {"barred"} == {None}
        assert reason in around.lines[-1]
