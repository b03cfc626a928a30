"""Which cluster an empty founder takes for its own, and what it remembers of a contact."""

import pytest

from cluster.config.initial_cluster import Member, cluster_id, member_id
from cluster.config.node import resolve
from cluster.datadir import contacts
from cluster.datadir.own_log import TargetCluster
from cluster.ipc.message_types import FromOutsider
from cluster.ipc.peer_messages import Introduced, Members, Removed, Verdict
from cluster.ipc.sighting import Relation, Sighting, is_own_cluster, relation, token_fingerprint
from cluster.raft.message import Message, MessageType
from cluster.replica.identity.auto_join.applicant import Applicant
from cluster.replica.identity.auto_join.messages import Consent, Response
from cluster.replica.identity.evidence import PATIENCE_ELECTIONS, Evidence
from cluster.replica.identity.known_clusters import CONTACTS_MAX, KnownClusters
from cluster.replica.identity.lookout import QUIET_TICKS, Lookout
from cluster.replica.identity.refusals import LogLost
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
OURS = token_fingerprint("ours").hex()
THEIRS = token_fingerprint("theirs").hex()
FOREIGN = UNRELATED._replace(cluster_tokens=(THEIRS,))
NO_TOKEN = {"initial_cluster_token": "etcd-cluster"}
ELSEWHERE = {6: "http://elsewhere:2380", 7: URL}


def roster(*ids):
    return first([pb.Member(ID=id, peerURLs=[f"http://m{id}:2380"]) for id in ids]).data


class Node:
    """An empty member 1 of three. It keeps its records across `start`."""

    def __init__(self):
        self.contacts, self.lines, self.asked, self.responses = {}, [], [], []
        self.warn = self.lines.append
        self.record = self.contacts.setdefault
        self.known = []
        self.start()

    def remember(self, known):
        self.known = known

    def start(self, **settings):
        config = CONFIG._replace(**settings)
        known = KnownClusters(config, self.known, self.remember)
        evidence = Evidence()
        lookout = Lookout(config, evidence, self, self, known, self, silence_ticks=PATIENCE, is_provisional=True)
        self.harness = RaftdHarness(evidence=evidence, lookout=lookout)
        self.harness.attach(verdict=None)

    def founds(self):
        """Whether it founds a cluster with member 2, which is empty, too."""
        self.harness.introduced(2, verdict=Verdict.EMPTY)
        self.harness.tick(2 * PATIENCE)
        return self.harness.identity.participates

    def __contains__(self, member):
        return member in self.contacts

    def inquire(self, addresses):
        self.asked = addresses

    def close(self):
        self.asked = []

    def sightings(self):
        return self.responses


@pytest.mark.parametrize(
    ("settings", "details", "expected"),
    [
        ({}, {"cluster_tokens": (THEIRS, OURS)}, "OWN"),
        ({}, {"cluster_tokens": (THEIRS,)}, "FOREIGN"),
        ({}, {}, "UNKNOWN"),
        ({}, {"token": THEIRS}, "UNKNOWN"),
        ({}, {"urls": {member_id([URL], "theirs"): URL}}, "UNKNOWN"),
        ({}, {"is_first_membership": True}, "UNKNOWN"),
        ({}, {"history_id": cluster_id([6, 7])}, "UNKNOWN"),
        ({}, {"history_id": cluster_id([6, 7]), "is_first_membership": True}, "FOREIGN"),
        ({"snapshot_id": 1}, {"history_id": 8}, "UNKNOWN"),
        ({}, {"token": OURS}, "OWN"),
        ({}, {"history_id": 9}, "OWN"),
        ({}, {"receiver": 1}, "OWN"),
        ({}, {"removed": {3: "http://moved:2380"}}, "OWN"),
        ({}, {"urls": {member_id([URL], "ours"): URL}}, "OWN"),
        ({}, {"removed": {member_id([URL], "ours"): URL}}, "OWN"),
        (NO_TOKEN, {"cluster_tokens": (THEIRS,)}, "OWN"),
        (NO_TOKEN, {"urls": ELSEWHERE, "cluster_tokens": (THEIRS,)}, "UNKNOWN"),
        (NO_TOKEN, {"urls": ELSEWHERE, "sender": 6}, "FOREIGN"),
        (NO_TOKEN, {"urls": {7: URL}, "receiver": 0}, "OWN"),
    ],
)
def test_the_token_decides_whose_cluster_it_is(settings, details, expected):
    assert relation(CONFIG._replace(**settings), UNRELATED._replace(**details)).name == expected


def test_a_node_that_expects_a_cluster_may_join_any():
    assert is_own_cluster(CONFIG._replace(initial_cluster_state="existing"), FOREIGN)


def test_a_doubt_outlasts_silence_and_a_restart_until_the_cluster_names_its_tokens():
    node = Node()
    node.harness.turn(UNRELATED)
    assert not node.founds()
    node.start()
    assert not node.founds()
    assert all(remedy in node.lines[-1] for remedy in ("`kvorumctl member remove 6`", "/contacts.json and restart"))
    assert "tcp://m7:2380" in node.asked
    node.harness.turn(FOREIGN._replace(receiver=0), UNRELATED)
    assert node.founds()


@pytest.mark.parametrize(("hosts", "founds"), [((1, 2), True), ((1, 2, 3), False), ((1, 2, 7), False), ((), False)])
def test_a_doubt_ends_when_founders_run_at_all_addresses_of_the_cluster(hosts, founds):
    node = Node()
    node.harness.turn(UNRELATED._replace(urls={host + 5: f"http://m{host}:2380" for host in hosts}))
    assert node.founds() == founds


def test_a_call_by_an_outdated_name_counts_until_that_member_responds():
    node = Node()
    node.start(**NO_TOKEN)
    call = UNRELATED._replace(urls=ELSEWHERE)
    node.harness.turn(call, call._replace(receiver=0))
    assert not node.founds()
    node.harness.turn(call._replace(sender=6, receiver=0), call._replace(receiver=0))
    assert node.founds()


@pytest.mark.parametrize(
    ("sighting", "token", "founds"),
    [(FOREIGN, "theirs", False), (FOREIGN, "etcd-cluster", False), (FOREIGN, "new", True), (UNRELATED, "new", False)],
)
def test_a_contact_is_judged_again_for_another_token(tmp_path, sighting, token, founds):
    node = Node()
    node.harness.turn(sighting)
    contacts.write(str(tmp_path), node.known)
    assert contacts.read(str(tmp_path)) == node.known
    node.start(initial_cluster_token=token)
    assert node.founds() == founds


@pytest.mark.parametrize(("receiver", "founds"), [(6, False), (1, True)], ids=["by its address", "by its ID"])
def test_a_token_that_is_added_asks_for_a_new_cluster_only_if_the_old_one_has_none(receiver, founds):
    node = Node()
    node.start(**NO_TOKEN)
    with pytest.raises(LogLost):
        node.harness.turn(UNRELATED._replace(receiver=receiver))
    config = CONFIG._replace(members=tuple(member._replace(id=member.id + 10) for member in MEMBERS))
    known = KnownClusters(config, node.known, node.remember)
    assert (Relation.UNKNOWN in [contact.relation for contact in known.present]) != founds


def test_a_cluster_that_only_a_mistaken_list_has_led_to_is_forgotten():
    node = Node()
    node.start(members=(MEMBERS[0], Member(5, "m7", "tcp://m7:2380")))
    with pytest.raises(LogLost):
        node.harness.turn(Sighting(7, 8, 0, {7: URL}, {}, OURS))
    node.start()
    assert node.founds()


def test_many_foreign_clusters_do_not_displace_a_doubt():
    node = Node()
    node.harness.turn(UNRELATED, *(FOREIGN._replace(history_id=100 + n) for n in range(2 * CONTACTS_MAX)))
    assert len(node.known) == CONTACTS_MAX
    node.start()
    assert not node.founds()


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
    assert node.harness.identity.participates


@pytest.mark.parametrize("message", [Message(MessageType.PRE_VOTE, 1, 3, 1), Members(3, 0, roster(1, 2, 3))])
def test_a_founder_that_was_admitted_first_is_no_running_cluster(message):
    node = Node()
    node.harness.turn(message)
    assert node.founds()


def test_a_founder_closes_its_inquiries_before_the_first_election():
    node = Node()
    node.harness.tick(2 * ELECTION)
    assert node.asked == ["tcp://m2:2380", "tcp://m3:2380"]
    node.harness.introduced(2, 3, verdict=Verdict.EMPTY)
    assert node.harness.identity.participates
    assert node.asked == []
    node.harness.tick(PATIENCE)
    assert not node.harness.identity.has_begun
    assert node.asked == []


def test_another_cluster_is_asked_for_its_token_and_awaited():
    node = Node()
    node.harness.introduced(2, verdict=Verdict.EMPTY)
    for _ in range(2 * PATIENCE + QUIET_TICKS):
        node.harness.turn(FOREIGN)
        node.harness.tick()
    assert not node.harness.identity.participates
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
    node.responses = [Sighting(7, 8, 0, urls, {}, OURS)]
    with pytest.raises(LogLost, match=remedy) as refused:
        node.harness.tick()
    assert refused.value.by_peers


class Surroundings:
    """Of an applicant, to which the only member of a cluster without a token consents."""

    def __init__(self):
        self.approvals, self.refusals, self.asked = set(), [], set()
        self.record_refusal = self.record_target = self.refusals.append

    def ask(self, addresses, application):
        self.approvals.add(application.approved)
        self.asked.update(addresses)

    def responses(self):
        return [Response(77, 7, 8, 0, Consent.GIVEN, True, read_membership(4, roster(7)))]

    def warn(self, text):
        """The log is not examined."""


@pytest.mark.parametrize("is_recognized", [False, True])
def test_an_applicant_replaces_no_member_of_another_cluster(is_recognized):
    around = Surroundings()
    evidence = Evidence()
    applicant = Applicant(CONFIG, evidence, around, around, around, new_id=77)
    if is_recognized:
        applicant.on_cluster(UNRELATED)
    for _ in range(4):
        applicant.tick(must_apply=evidence.is_barred)
    assert around.approvals == {(8, 4) if is_recognized else None}
    assert bool(around.refusals) == is_recognized


@pytest.mark.parametrize(("history_id", "approval"), [(8, (8, 4)), (5, None)])
def test_a_restarted_applicant_joins_only_its_target_at_a_recorded_address(history_id, approval):
    around = Surroundings()
    config = CONFIG._replace(**NO_TOKEN)
    target = TargetCluster(history_id, (URL,))
    applicant = Applicant(config, Evidence(is_barred=True), around, around, around, new_id=77, target=target)
    for _ in range(4):
        applicant.tick(must_apply=True)
    assert "tcp://m7:2380" in around.asked
    assert around.approvals == {approval}
