"""A leader measures its round trips, and asks the nearest voter to confirm reads."""

import pytest

from cluster.ipc.message_types import Applied, ReadIndex, Tick
from cluster.raft.message import Message, MessageType
from tests.replica.raftd_harness import ELECTION, RaftdHarness, acknowledged


@pytest.fixture
def leader():
    harness = RaftdHarness()
    harness.make_leader()
    harness.turn(*[acknowledged(harness.core.term, 1, member) for member in (2, 3)])
    return harness


def heartbeats(leader, round_trips, count=2):
    for _ in range(count):
        began = leader.now
        leader.turn(Applied(leader.session, 1, 1), Tick())
        for member in sorted(round_trips, key=round_trips.get):
            leader.now = began + round_trips[member]
            leader.turn(
                Message(MessageType.HEARTBEAT_REPLY, 1, member, leader.core.term, context=leader.core.read_round)
            )
        leader.now = began + 0.1


def asked(leader):
    leader.sent_to_peers()
    leader.turn(ReadIndex(leader.session, 1))
    return [heartbeat.to for heartbeat in leader.sent_to_peers(MessageType.HEARTBEAT)]


@pytest.mark.parametrize(("near", "far"), [(2, 3), (3, 2)])
def test_a_rare_read_asks_the_nearest_voter_that_responds(leader, near, far):
    heartbeats(leader, {near: 0.002, far: 0.04})
    assert asked(leader) == [near]
    heartbeats(leader, {far: 0.04}, count=1)
    assert asked(leader) == [far]
    heartbeats(leader, {near: 0.002, far: 0.04}, count=1)
    assert asked(leader) == [near]


def test_a_lasting_change_of_the_distance_counts_and_a_brief_one_does_not(leader):
    heartbeats(leader, {3: 0.002, 2: 0.04})
    heartbeats(leader, {3: 0.09, 2: 0.04})
    assert asked(leader) == [3]
    heartbeats(leader, {3: 0.09, 2: 0.04}, count=ELECTION)
    assert asked(leader) == [2]
