"""After `Raft.resend`, nothing that a connection has lost waits for a tick."""

from __future__ import annotations

import pytest

from cluster.raft.message import MessageType
from tests.raft.harness import Cluster


def _lose(cluster: Cluster, lost: MessageType) -> None:
    """Run both members until they are quiet, without the messages of this type."""
    for id in (1, 2) * 8:
        cluster.drop(id, lambda m: m.type is lost)
        cluster.deliver(id)
        cluster.turn(id)
        cluster.sync(id)


def _reconnect(cluster: Cluster) -> None:
    for id, other in ((1, 2), (2, 1)):
        cluster[id].resend(other)
        cluster.turn(id)
    cluster.stabilize()


@pytest.mark.parametrize("lost", ["PRE_VOTE", "PRE_VOTE_REPLY", "VOTE", "VOTE_REPLY", "APPEND", "APPEND_REPLY"])
def test_an_election_and_its_first_entry_complete(lost: str) -> None:
    cluster = Cluster(2)
    cluster[1].campaign()
    _lose(cluster, MessageType[lost])
    assert cluster[2].commit == 0
    _reconnect(cluster)
    assert cluster[2].commit == 1


@pytest.mark.parametrize("lost", ["TIMEOUT_NOW", "VOTE"])
def test_a_transfer_completes(lost: str) -> None:
    cluster = Cluster(2)
    cluster.elect(1)
    cluster[1].transfer_leadership(2)
    _lose(cluster, MessageType[lost])
    assert cluster[1].leader == 1
    _reconnect(cluster)
    assert cluster[1].leader == 2
