"""A running member 1 hears that member 2 has removed it with --force-new-cluster."""

from __future__ import annotations

import pytest

from cluster.ipc.peer_messages import ForcedOut, Removed
from cluster.replica.identity.member_changes import LEADERLESS_ELECTIONS, MemberRemoved
from cluster.replica.identity.second_cluster import SILENCE_TICKS, SecondCluster
from cluster.replica.peers import Peers
from cluster.runtime import log
from kvorum import etcd_pb2 as pb
from storage.state.membership import first
from tests.replica.raftd_harness import ELECTION, RaftdHarness


def peers(voters: int) -> Peers:
    members = [pb.Member(ID=id, peerURLs=[f"http://m{id}:2380"]) for id in range(1, voters + 1)]
    return Peers(1, 0, first(members).data, reach_ticks=30)


def test_a_member_without_a_leader_since_the_removal_stops() -> None:
    with pytest.raises(MemberRemoved):
        SecondCluster(log, 800, lambda: 1000).on_forced_out(peers(3), 2, 100)


@pytest.mark.parametrize(("led_ms", "voters"), [(950, 3), (0, 3), (800, 5)])
def test_a_member_that_may_be_healthy_names_the_survivor_while_it_runs(led_ms: int, voters: int) -> None:
    reports: list[list[str]] = []
    second = SecondCluster(log, led_ms, lambda: 1000, lambda quorum, heard: reports.append(heard))
    second.on_forced_out(peers(voters), 2, 100)
    for _ in range(SILENCE_TICKS + 1):
        second.tick(peers(voters), has_leader=False)
    assert "http://m2:2380" in reports[0][0]
    assert not reports[-1]


def test_a_survivor_cannot_stop_a_member_that_merely_has_no_leader() -> None:
    harness = RaftdHarness(terms=[1])
    harness.attach(1)
    harness.tick(LEADERLESS_ELECTIONS * ELECTION + 1)
    harness.turn(Removed(2, 7), ForcedOut(2, 100), Removed(2, 7))
    harness.tick(3 * ELECTION)
