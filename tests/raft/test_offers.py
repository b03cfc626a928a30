"""A follower of three commits by itself (cluster/raft/offers.py).

Each scenario runs with the checks of the random walks. It passes with the core, and breaks a promise without the
condition that it is about.
"""

import pytest

from cluster.raft.core import Change, ChangeKind, Raft
from cluster.raft.message import Message
from cluster.raft.message import MessageType as M
from tests.raft import wrong_offers as wrong
from tests.raft.walk import Violation, Walk

READ = 7


class Scene(Walk):
    """Member 1 leads, has committed entry 1, and has everybody's report."""

    def __init__(self, raft=Raft, nodes=3, learners=0):
        super().__init__(0, raft, nodes=nodes, learners=learners, offers=True)
        self.options = {}
        for id in self.ids:
            self.crash(id)
        self.elect(1)
        self.heartbeat(1)

    def heartbeat(self, leader):
        self.tick(leader)
        self.exchange(*self.ids)

    def exchange(self, *ids):
        """Deliver the messages to these members, and their responses. No disk syncs."""
        while sum(self.deliver(id) for id in ids):
            pass

    def offer(self, leader=1):
        self.propose(leader)
        self.sync(leader)

    def take(self, follower):
        """The follower receives and syncs, but its acknowledgement is lost."""
        self.deliver(follower)
        self.sync(follower)
        self.network = [m for m in self.network if m.sender != follower]

    def read(self, reader, *reachable):
        self.asked[READ] = len(self.committed) - 1
        self[reader].read_index(READ)
        self.turn(reader)
        self.exchange(reader, *reachable)
        index = self.reads[reader].get(READ)
        self.check(reader)
        return index

    def go_back(self, member):
        """The member responds to its heartbeats as 0.6.0 does."""
        for m in self.waiting(M.HEARTBEAT, member):
            self.network.append(Message(M.HEARTBEAT_REPLY, m.sender, member, m.term, context=m.context, force=m.force))
        self.drop(member)
        self.deliver(1)

    def recipients(self):
        self.offer()
        members = [m.to for m in self.waiting(M.OFFER)]
        self.stabilize()
        return members


def the_leader_has_a_later_write_pending(raft):
    scene = Scene(raft)
    scene.propose(1)
    scene.propose(1)
    scene.sync(1, 1)
    scene.take(2)
    assert (scene[1].commit, scene[2].commit) == (1, 2)


def the_offer_arrives_before_the_sync(raft):
    scene = Scene(raft)
    scene.offer()
    scene.deliver(2)
    assert scene[2].commit == 1
    scene.sync(2)
    assert scene[2].applicable == 2


def a_learner_has_the_entry(raft):
    scene = Scene(raft, nodes=4, learners=1)
    scene.offer()
    scene.take(4)
    assert scene[4].commit == 1


def two_of_four_have_the_entry(raft):
    scene = Scene(raft, nodes=4)
    scene.offer()
    scene.take(2)
    assert scene[2].commit == 1


def an_entry_follows_a_promotion(raft):
    scene = Scene(raft, nodes=4, learners=1)
    scene[1].change([Change(ChangeKind.VOTER, 4)])
    scene.turn(1)
    scene.sync(1)
    scene.take(2)
    scene.offer()
    scene.take(2)
    assert scene[2].commit == 1


def _old_entry_on_disk(raft):
    """Member 2 leads term 2, and offers entry 3 to member 1, whose disk still has the entries 2 and 3 of term 1."""
    scene = Scene(raft)
    scene.isolate(1)
    scene.offer()
    scene.offer()
    scene.crash(3)
    scene.elect(2)
    scene.heal()
    scene.tick(2)
    scene.deliver(1)
    scene.sync(1)
    scene.network.append(Message(M.APPEND_REPLY, 2, 1, 2, index=1))  # it had no space for the probe's entries
    scene.deliver(2)
    scene.offer(2)
    scene.drop(1, lambda m: m.type is M.APPEND)
    assert scene.waiting(M.OFFER, 1)
    return scene


def the_follower_has_an_entry_of_an_earlier_term(raft):
    scene = _old_entry_on_disk(raft)
    scene.deliver(1)
    assert scene.read(2, 1, 3) == 2
    assert scene[1].commit == 1


def _offer_of_an_earlier_leader(raft, *, is_late):
    scene = Scene(raft)
    scene.offer()
    (offer,) = scene.waiting(M.OFFER, 3)
    scene.network.clear()
    scene.isolate(1)
    if not is_late:
        scene.send(offer)
    scene.send(Message(M.TIMEOUT_NOW, 2, 1, 1))
    scene[2].resend(3)
    scene.turn(2)
    scene.deliver(3)
    scene.sync(3)
    scene.deliver(2)
    scene.take(3)
    if is_late:
        scene.send(offer)
    assert (scene.terms(3), scene[3].commit) == ([1, 2], 1)


def an_offer_arrives_in_the_next_term(raft):
    _offer_of_an_earlier_leader(raft, is_late=True)


def an_offer_is_unused_at_the_end_of_its_term(raft):
    _offer_of_an_earlier_leader(raft, is_late=False)


def _only_member_3_has_committed(raft):
    scene = Scene(raft)
    scene.offer()
    scene.take(3)
    return scene


def a_follower_commits_and_restarts(raft):
    scene = _only_member_3_has_committed(raft)
    scene.crash(3)
    assert scene.read(1, 2, 3) == 2


def both_followers_disks_stall(raft):
    scene = Scene(raft)
    scene.offer()
    assert [scene.read(reader, 1, 2, 3) for reader in (1, 2, 3)] == [1, 1, 1]


def a_follower_commits_and_is_gone(raft):
    for reader in (1, 2):
        scene = _only_member_3_has_committed(raft)
        assert scene.read(reader, 1, 2) is None
        assert scene[1].delayed_reads() == [(READ, 2)] * (reader == 1)
        scene.sync(2)
        scene.exchange(reader)
        assert scene.reads[reader] == {READ: 2}


def a_follower_commits_and_goes_back(raft):
    scene = _only_member_3_has_committed(raft)
    scene.read(1, 2)
    scene.go_back(3)
    scene.check(1)
    assert scene[1].delayed_reads() == [(READ, 2)]


SCENARIOS = {
    wrong.OffersBeforeItsSync: the_leader_has_a_later_write_pending,
    wrong.OffersToLearners: a_learner_has_the_entry,
    wrong.OffersAmongMoreVoters: two_of_four_have_the_entry,
    wrong.OffersDuringAChange: an_entry_follows_a_promotion,
    wrong.TakesBeforeItsSync: the_offer_arrives_before_the_sync,
    wrong.TakesAnyTerm: the_follower_has_an_entry_of_an_earlier_term,
    wrong.AcceptsAnOldOffer: an_offer_arrives_in_the_next_term,
    wrong.KeepsAnOfferInANewTerm: an_offer_is_unused_at_the_end_of_its_term,
    wrong.ReportsItsCommitIndex: a_follower_commits_and_restarts,
    wrong.ReportsBeforeItsSync: both_followers_disks_stall,
    wrong.ReportsAnyTerm: the_follower_has_an_entry_of_an_earlier_term,
    wrong.RoundsIgnoreOffers: a_follower_commits_and_is_gone,
    wrong.FollowerReadsIgnoreOffers: a_follower_commits_and_is_gone,
    wrong.NeedsOnlyOneReport: a_follower_commits_and_is_gone,
    wrong.TakesOldReports: a_follower_commits_and_is_gone,
    wrong.TakesAnyResponseForAReport: a_follower_commits_and_goes_back,
}


@pytest.mark.parametrize("mutant", wrong.ALL)
def test_each_condition_is_needed(mutant):
    SCENARIOS[mutant](Raft)
    with pytest.raises(Violation):
        SCENARIOS[mutant](mutant)


def test_nobody_gets_offers_beside_a_member_that_has_gone_back():
    scene = Scene()
    assert scene.recipients() == [2, 3]
    scene[1].resend(3)
    scene.offer()
    assert [m.to for m in scene.waiting(M.OFFER)] == [2], "a new connection may lead to another release"
    scene.go_back(3)
    scene.stabilize()
    assert scene.recipients() == []
    scene.heartbeat(1)
    assert scene.recipients() == [2, 3]


@pytest.mark.parametrize(
    ("distances", "recipients"), [({2: 40, 3: 60}, [2, 3]), ({2: 2, 3: 40}, [2]), ({3: 40}, [3]), ({}, [])]
)
def test_reads_do_not_wait_for_a_far_or_silent_member(distances, recipients):
    scene = Scene()
    scene.has_offers = False
    scene[1].set_distances(distances)
    assert scene.recipients() == recipients
    scene.offer()
    assert scene.read(1, *(recipients or [2])) == 2


def test_a_member_does_not_report_a_snapshot_that_is_not_on_its_disk():
    scene = _only_member_3_has_committed(Raft)
    scene.drop(2)
    assert scene[2].restore(scene.take_snapshot(3))
    assert scene.read(1, 2) is None
    assert scene[1].match(2) == 1


def test_reads_do_not_wait_for_a_follower_that_needs_a_snapshot():
    scene = Scene()
    scene.isolate(3)
    for _ in range(3):
        scene.offer()
        scene.stabilize()
    scene.release(1, scene[1].commit)
    scene.heal()
    scene.heartbeat(1)
    scene.isolate(2)
    scene.offer()
    scene.heartbeat(1)
    assert scene.read(1, 3) == 4


def test_delayed_reads_fail_instead_of_piling_up():
    scene = _only_member_3_has_committed(Raft)
    scene.isolate(3)
    scene.read(1, 2)
    for _ in range(2 * scene[1].config.election_ticks):
        scene.heartbeat(1)
    assert (scene[1].leader, scene.reads[1], scene[1].delayed_reads()) == (1, {READ: None}, [])


@pytest.mark.soak(except_for=["0"])
@pytest.mark.parametrize("chunk", range(15))
def test_random_walks_with_many_offers_break_no_promise(chunk):
    habits = {"nodes": 3, "offers": True, "arrive": 120, "sync": 60, "read": 30, "propose": 20}
    habits |= {"learners": 0, "tick": 14, "settle": 10, "lost": 0.1, "late": 0.05, "heal": 8, "change": 0.5}
    walks = [Walk(seed, **habits) for seed in range(60 * chunk, 60 * chunk + 60)]
    for walk in walks:
        walk.walk(600)
        walk.finish()
    assert sum(walk.offers_taken for walk in walks) > len(walks)
