"""A cluster elects a leader whichever members have missed the commit of a membership change."""

import random
from contextlib import suppress

import pytest

from cluster.raft.core import Change, ChangeKind, ChangeRefused, ProposalDropped, Role
from cluster.raft.elections import Elections
from cluster.raft.message import Message, MessageType
from tests.raft.harness import Cluster


def send_snapshots(cluster, up):
    wanted, cluster.wanted = cluster.wanted, []
    for leader, taker, index in wanted:
        raft = cluster[leader]
        if leader in up and taker in up and raft.applicable >= max(index, raft.log.first_index - 1, 1):
            cluster[taker].restore(cluster.take_snapshot(leader))
            cluster.turn(taker)
        raft.snapshot_ended(taker)
        cluster.turn(leader)


def release_all(cluster, id):
    raft = cluster[id]
    if raft.applicable >= raft.log.first_index and not raft.writes.is_restoring and not cluster.disks[id].pending:
        cluster.release(id, raft.applicable)


def elects(cluster, up):
    """Whether these members elect a leader within 30 election timeouts, while the others are cut off."""
    for id in set(cluster.ids) - set(up):
        cluster.isolate(id)
    for _ in range(30 * cluster[up[0]].config.election_ticks):
        for id in up:
            cluster.tick(id)
        cluster.stabilize(up)
        send_snapshots(cluster, up)
        if any(cluster[id].role is Role.LEADER for id in up):
            return True
    return False


@pytest.mark.parametrize("has_lower_term", [False, True])
def test_a_new_voter_with_the_longest_log_learns_of_its_promotion(has_lower_term):
    cluster = Cluster(4, learners=1)
    cluster.elect(1)
    cluster[1].change([Change(ChangeKind.VOTER, 4)])
    cluster.sync(1)
    for id in (2, 3):
        cluster.deliver(id)
        cluster.sync(id)
    cluster.propose(1)
    cluster.deliver(4)
    cluster.sync(4)
    cluster.deliver(1)
    cluster.tick(1, 2)
    for id in (2, 3):
        cluster.deliver(id, lambda message: message.type is MessageType.HEARTBEAT)
    cluster.network.clear()
    if has_lower_term:
        cluster.isolate(1)
        cluster.isolate(4)
        cluster[2].step(Message(MessageType.TIMEOUT_NOW, 2, 1, 1))
        cluster.stabilize([2, 3])
        cluster.heal()
    assert [4 in cluster[id].voters for id in (2, 3, 4)] == [True, True, False]
    assert cluster[4].log.last_index > cluster[2].log.last_index
    assert (cluster[4].term < cluster[2].term) == has_lower_term
    assert elects(cluster, [2, 3, 4])


def interrupted_changes(seed):
    """A cluster whose members have all restarted in the middle of random changes, many with released logs."""
    rng = random.Random(seed)
    size = rng.choice([2, 3, 3, 4, 5])
    cluster = Cluster(
        size,
        learners=rng.randrange(min(3, size)),
        rng=lambda id, life: random.Random(f"{seed} {id} {life}"),
        election_ticks=5,
    )
    cluster.elect(1)
    changes_at_once = rng.choice([1, 1, 2])

    def change(id):
        cluster[id].change(
            [Change(rng.choice(list(ChangeKind)), one) for one in rng.sample(cluster.ids, changes_at_once)]
        )
        cluster.turn(id)

    weights = {
        cluster.deliver: 33,
        cluster.sync: 29,
        cluster.drop: 6,
        cluster.propose: 8,
        change: 10,
        lambda id: release_all(cluster, id): 6,
        lambda id: send_snapshots(cluster, cluster.ids): 3,
        lambda id: cluster.tick(id, rng.randint(1, 8)): 2,
    }
    for step in rng.choices(list(weights), list(weights.values()), k=rng.randrange(10, 130)):
        leaders = [id for id in cluster.ids if cluster[id].role is Role.LEADER]
        needs_leader = step in (cluster.propose, change)
        with suppress(ChangeRefused, ProposalDropped):
            step(rng.choice(leaders if needs_leader and leaders else cluster.ids))
    for id in cluster.ids:
        if rng.random() < 0.6:
            release_all(cluster, id)
        cluster.crash(id)
    cluster.network.clear()
    return cluster


def stays_without_leader(seed):
    cluster = interrupted_changes(seed)
    return not elects(cluster, cluster.ids)


@pytest.mark.soak
def test_all_members_together_elect_a_leader_after_interrupted_changes():
    assert list(filter(stays_without_leader, range(3000))) == []


@pytest.mark.soak
def test_the_search_finds_a_member_that_keeps_silent_about_a_released_entry(monkeypatch):
    send = Elections._send_committed

    def send_if_held(self, to, index):
        if index >= self.log.first_index:
            send(self, to, index)

    monkeypatch.setattr(Elections, "_send_committed", send_if_held)
    assert any(map(stays_without_leader, range(3000)))
