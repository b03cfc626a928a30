"""Which cluster an empty founder takes for its own, and what it remembers of a contact."""

import pytest

from cluster.config.initial_cluster import Member, member_id
from cluster.config.node import resolve
from cluster.ipc.message_types import FromOutsider, Introduced, Members, Removed
from cluster.ipc.sighting import Sighting, is_own_cluster, token_fingerprint
from cluster.raft.bootstrap import Verdict
from cluster.raft.message import Message, MessageType
from cluster.replica.auto_join.applicant import Applicant
from cluster.replica.auto_join.messages import Consent, Response
from cluster.replica.lookout import QUIET_TICKS, Lookout
from cluster.replica.participation import PATIENCE_ELECTIONS, LogLost
from cluster.replica.peers import read_membership
from kvorum import etcd_pb2 as pb
from storage.state.membership import first
from tests.replica.raftd_harness import ELECTION, LOG, RaftdHarness

PATIENCE = PATIENCE_ELECTIONS * ELECTION
MEMBERS = tuple(Member(id, f"m{id}", f"tcp://m{id}:2380") for id in (1, 2, 3))
CONFIG = resolve({"initial-cluster-token": "ours"})._replace(name="m1", member_id=1, members=MEMBERS, cluster_id=9)
URL = "http://m7:2380"
UNRELATED = Sighting(7, 8, 6, {6: "http://m1:2380", 7: URL}, {})
"""Member 7 of history 8, which has this node's address as member 6."""


def roster(*ids):
    return first([pb.Member(ID=id, peerURLs=[f"http://m{id}:2380"]) for id in ids]).data


class Node:
    """An empty member 1 of three. It keeps its records across `start`."""

    def __init__(self):
        self.contacts, self.lines, self.asked, self.responses = {}, [], [], []
        self.warn = self.lines.append
        self.record = self.contacts.setdefault
        self.start()

    def start(self):
        lookout = Lookout(CONFIG, self, self, self, silence_ticks=PATIENCE, is_provisional=True)
        self.harness = RaftdHarness(lookout=lookout)
        self.harness.attach(verdict=None)

    def founds(self):
        """Whether it founds a cluster with member 2, which is empty, too."""
        self.harness.introduced(2, verdict=Verdict.EMPTY)
        self.harness.tick(2 * PATIENCE)
        return self.harness.raft.participates

    def __contains__(self, member):
        return member in self.contacts

    def inquire(self, addresses):
        self.asked = addresses

    def sightings(self):
        return self.responses


@pytest.mark.parametrize(
    ("settings", "details", "is_own"),
    [
        ({}, {}, False),
        ({}, {"token": token_fingerprint("theirs")}, False),
        ({}, {"urls": {member_id([URL], "theirs"): URL}}, False),
        ({"snapshot_id": 1}, {"history_id": 8}, False),
        ({}, {"token": token_fingerprint("ours")}, True),
        ({}, {"history_id": 9}, True),
        ({}, {"receiver": 1}, True),
        ({}, {"removed": {3: "http://moved:2380"}}, True),
        ({}, {"urls": {member_id([URL], "ours"): URL}}, True),
        ({}, {"removed": {member_id([URL], "ours"): URL}}, True),
        ({"initial_cluster_token": "etcd-cluster"}, {"token": token_fingerprint("theirs")}, True),
        ({"initial_cluster_token": "etcd-cluster"}, {"urls": {6: "http://elsewhere:2380", 7: URL}}, False),
        ({"initial_cluster_token": "etcd-cluster"}, {"urls": {7: URL}, "receiver": 0}, True),
        ({"initial_cluster_state": "existing"}, {}, True),
    ],
)
def test_the_token_decides_whose_cluster_it_is(settings, details, is_own):
    assert is_own_cluster(CONFIG._replace(**settings), UNRELATED._replace(**details)) == is_own


@pytest.mark.parametrize(
    "contact",
    [
        FromOutsider(7),
        Members(3, 9, roster(1, 2, 3, 4)),
        Removed(3, 9),
        Introduced(3, LOG, Verdict.STARTED),
        Message(MessageType.HEARTBEAT, 1, 3, 1),
        Message(MessageType.PRE_VOTE, 1, 3, 2),
    ],
    ids=["outsider", "grown", "removed", "verdict", "leader", "survivor"],
)
def test_a_contact_outlasts_a_restart_and_still_allows_the_admission(contact):
    node = Node()
    node.harness.turn(contact)
    node.start()
    assert not node.founds()
    assert "a member of its cluster has contacted it" in node.lines[-1]
    node.harness.introduced(3, verdict=Verdict.STARTED)
    assert node.harness.raft.participates


@pytest.mark.parametrize("message", [Message(MessageType.PRE_VOTE, 1, 3, 1), Members(3, 0, roster(1, 2, 3))])
def test_a_founder_that_was_admitted_first_is_no_running_cluster(message):
    node = Node()
    node.harness.turn(message)
    assert node.founds()


def test_another_cluster_is_asked_for_its_token_and_awaited():
    node = Node()
    node.harness.introduced(2, verdict=Verdict.EMPTY)
    for _ in range(2 * PATIENCE + QUIET_TICKS):
        node.harness.turn(UNRELATED)
        node.harness.tick()
    assert not node.harness.raft.participates
    assert node.asked == ["tcp://m3:2380", "tcp://m7:2380"]
    assert f"another cluster still runs ({URL})" in node.lines[-1]
    assert node.founds()
    assert node.contacts == {}


@pytest.mark.parametrize(
    ("urls", "remedy"),
    [(UNRELATED.urls, "`kvorumctl member remove 6` and then `kvorumctl member add m1"), ({7: URL}, "To join it, run")],
)
def test_a_member_without_a_place_in_its_cluster_is_refused(urls, remedy):
    node = Node()
    node.responses = [Sighting(7, 8, 0, urls, {}, token_fingerprint("ours"))]
    with pytest.raises(LogLost, match=remedy) as refused:
        node.harness.tick()
    assert refused.value.by_peers


class Surroundings:
    """Of an applicant, to which the only member of a cluster without a token consents."""

    def __init__(self):
        self.approvals, self.refusals = set(), []
        self.record_refusal = self.refusals.append

    def ask(self, addresses, application):
        self.approvals.add(application.approved)

    def responses(self):
        return [Response(77, 7, 8, 0, Consent.GIVEN, True, read_membership(4, roster(7)))]

    def warn(self, text):
        """The log is not examined."""


@pytest.mark.parametrize("is_recognized", [False, True])
def test_an_applicant_replaces_no_member_of_another_cluster(is_recognized):
    around = Surroundings()
    applicant = Applicant(CONFIG, around, around, around, new_id=77, is_barred=False)
    if is_recognized:
        applicant.on_cluster(UNRELATED)
    for _ in range(4):
        applicant.tick(is_refused=False, silent=[])
    assert around.approvals == {(8, 4) if is_recognized else None}
    assert bool(around.refusals) == is_recognized
