"""Reads at a follower take one round trip in a cluster of any size, and each condition of that rule is needed."""

import pytest

from cluster.raft.core import Change, ChangeKind, Raft
from cluster.raft.message import MessageType as M
from tests.raft import wrong_reads as wrong
from tests.raft.harness import Cluster

READ = 7


def led_by_1(nodes, learners=0, raft=Raft):
    cluster = Cluster(nodes, learners=learners, raft=raft)
    cluster.elect(1)
    return cluster


def hop(cluster):
    """Deliver the messages that are on their way, but not the responses to them."""
    messages, cluster.network = cluster.network, []
    for m in messages:
        cluster[m.to].step(m)
    for id in cluster.ids:
        cluster.turn(id)


def round_trips(cluster, reader, context=READ):
    cluster[reader].read_index(context)
    cluster.turn(reader)
    for hops in range(1, 9):
        hop(cluster)
        if context in cluster.reads[reader]:
            assert cluster.reads[reader][context] == cluster[1].commit
            return hops / 2
    return None


def sent(cluster, name):
    return sum(f" {name} " in line for line in cluster.trace)


@pytest.mark.parametrize("voters", range(1, 8))
def test_a_learner_reads_in_one_round_trip(voters):
    assert round_trips(led_by_1(voters + 1, learners=1), voters + 1) == 1


@pytest.mark.parametrize("voters", range(2, 8))
def test_a_follower_reads_in_one_round_trip(voters):
    cluster = led_by_1(voters)
    assert round_trips(cluster, 2) == 1
    assert sent(cluster, "ConfirmTerm") == (voters - 2 if voters > 3 else 0)


@pytest.mark.parametrize(("unreachable", "expected"), [((3, 4), 1), ((4, 5), 1), ((3, 4, 5), 2)])
def test_the_round_of_the_leader_covers_for_broken_links(unreachable, expected):
    cluster = led_by_1(5)
    for voter in unreachable:
        cluster.cut(2, voter)
    assert round_trips(cluster, 2) == expected


def test_voters_are_asked_only_while_the_round_of_the_leader_is_slow():
    cluster = led_by_1(5)
    cluster[1].set_distances({2: 0.04, 3: 0.0002, 4: 0.0002, 5: 0.04})
    assert round_trips(cluster, 2, 1) == 2
    cluster.trace.clear()
    cluster[1].set_distances({2: 0.04, 3: 0.005, 4: 0.005, 5: 0.04})  # the members are busy
    assert round_trips(cluster, 2, 2) == 2
    assert sent(cluster, "ConfirmTerm") == sent(cluster, "UnconfirmedBound") == 0
    cluster[1].set_distances({2: 0.04, 3: 0.0002, 4: 0.04, 5: 0.04})
    assert [round_trips(cluster, 2, context) for context in (3, 4)] == [2, 1]


def test_the_fast_rounds_of_a_founder_do_not_count_once_the_cluster_has_grown():
    cluster = led_by_1(5, learners=4)
    distances = dict.fromkeys((2, 3, 4, 5), 0.005)
    for id in distances:
        cluster[1].set_distances(distances)
        cluster[1].change([Change(ChangeKind.VOTER, id)])
        cluster.stabilize()
    cluster[1].set_distances(distances)
    assert round_trips(cluster, 2) == 1


def test_a_duplicate_confirmation_counts_once():
    cluster = led_by_1(7)
    cluster[2].read_index(READ)
    cluster.turn(2)
    cluster.deliver(1)
    cluster.deliver(3, lambda m: m.type is M.CONFIRM_TERM)
    for _ in range(3):
        cluster.deliver(2, keep=True)
    assert cluster.reads[2] == {}
    cluster.deliver(4, lambda m: m.type is M.CONFIRM_TERM)
    cluster.deliver(2)
    assert cluster.reads[2] == {READ: 1}


# Each scene returns the cluster and a reader, whose leader 1 does not know of a committed entry.


def depose(cluster, successor, *voters):
    """These members elect `successor` and commit an entry. Nobody else learns of it."""
    side = [successor, *voters]
    cluster.network.clear()
    cluster.cuts = {(a, b) for a in side for b in cluster.ids if b not in side}
    cluster[1].transfer_leadership(successor)
    cluster.stabilize([1, *side])
    assert cluster[successor].commit > cluster[1].commit
    cluster.heal()


def old_leader(raft):
    cluster = led_by_1(5, raft=raft)
    assert round_trips(cluster, 2, context=1) == 1
    depose(cluster, 3, 4, 5)
    return cluster, 2


def old_leader_with_a_learner(raft):
    cluster = led_by_1(4, learners=1, raft=raft)
    depose(cluster, 2, 3)
    return cluster, 4


def old_leader_in_a_joint_configuration(raft):
    cluster = led_by_1(5, learners=2, raft=raft)
    cluster[1]._leave_joint = lambda: None
    changes = [(ChangeKind.VOTER, 4), (ChangeKind.VOTER, 5), (ChangeKind.REMOVED, 2), (ChangeKind.REMOVED, 3)]
    cluster[1].change([Change(*change) for change in changes])
    cluster.stabilize()
    assert cluster[4].voters.joint
    # The outgoing voters 2 and 3 can elect a leader if they restart without knowing that the change is committed.
    for id in (2, 3):
        cluster.disks[id].hard_state = cluster.disks[id].hard_state._replace(commit=1)
        cluster.crash(id)
    cluster.cuts = {(a, b) for a in (2, 3) for b in (1, 4, 5)}
    cluster.elect(2)
    cluster.heal()
    return cluster, 4


def reader_two_changes_behind(raft):
    cluster = led_by_1(5, learners=2, raft=raft)
    cluster.isolate(2)
    for id in (4, 5):
        cluster[1].change([Change(ChangeKind.VOTER, id)])
        cluster.stabilize()
    depose(cluster, 3, 4, 5)
    return cluster, 2


def new_leader(raft):
    cluster = led_by_1(5, raft=raft)
    cluster[1].transfer_leadership(5)
    cluster.stabilize()
    cluster.propose(5)
    cluster.sync(5)
    cluster.stabilize([1, 2, 3, 4])
    cluster[5].transfer_leadership(1)
    cluster.deliver(5)
    cluster.drop(1, lambda m: m.type is not M.TIMEOUT_NOW)
    cluster.deliver(1)
    cluster.sync(1)
    for id in (2, 3, 4):
        cluster.deliver(id)
        cluster.sync(id)
    cluster.deliver(1)
    for id in (2, 3, 4):
        cluster.deliver(id)
    assert cluster[2].leader == 1
    return cluster, 2


def open_offer(raft):
    cluster = led_by_1(4, learners=1, raft=raft)
    cluster[1].set_distances({2: 0.04, 3: 0.04, 4: 0.04})
    cluster.tick(1)
    cluster.stabilize()
    cluster.propose(1)
    cluster.sync(1)
    cluster.stabilize([2])
    return cluster, 4


def is_stale(cluster, reader):
    """Whether a read gets an index that lacks a commit, if the others respond only to the reader's requests."""
    committed = max(raft.commit for raft in cluster.members.values())
    assert committed > cluster[1].commit
    cluster.network.clear()
    cluster[reader].read_index(READ)
    cluster.turn(reader)
    hop(cluster)
    cluster.tick(1)
    cluster.stabilize([1, reader])
    index = cluster.reads[reader].get(READ)
    return index is not None and index < committed


SCENES = {
    wrong.NeedsNoConfirmation: old_leader,
    wrong.ConfirmsAnOldTerm: old_leader,
    wrong.TakesOldConfirmations: old_leader,
    wrong.CountsLearners: old_leader_with_a_learner,
    wrong.CountsOneHalf: old_leader_in_a_joint_configuration,
    wrong.CountsInItsOwnConfiguration: reader_two_changes_behind,
    wrong.NamesABoundBeforeItsFirstCommit: new_leader,
    wrong.NamesItsCommitIndex: open_offer,
}


@pytest.mark.parametrize("mutant", wrong.ALL)
def test_each_condition_prevents_a_stale_read(mutant):
    scene = SCENES[mutant]
    assert not is_stale(*scene(Raft))
    assert is_stale(*scene(mutant))
