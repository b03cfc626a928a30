"""How the apply process stops (cluster/apply/shutdown.py): no client's request fails."""

from __future__ import annotations

from cluster.apply.shutdown import LEAVING, QUIET_TICKS
from cluster.ipc.message_types import Status, Stopping
from cluster.ipc.transport import ClientFrame
from kvorum import wire
from tests.apply.harness import ELECTION, ApplydHarness, attached, proposals, put


def leaving(leader: int) -> ApplydHarness:
    harness = attached()
    harness.turn(Status(harness.session, 1, leader, 0))
    harness.apply.shutdown.begin()
    return harness


def test_a_client_is_still_served_and_told_to_use_another_node() -> None:
    harness = leaving(leader=2)
    harness.turn(ClientFrame(b"c", put(1, b"a") + put(2, b"b")))
    assert harness.inbox.pop(b"c") == wire.decode(LEAVING)
    harness.tick(QUIET_TICKS)
    assert not harness.apply.shutdown.finished, "two writes have no answer yet"
    harness.commit(*proposals(harness))
    assert [status for status, _ in harness.answers().values()] == [0, 0]
    assert harness.apply.shutdown.finished


def test_it_waits_until_clients_have_moved() -> None:
    harness = leaving(leader=2)
    for _ in range(QUIET_TICKS):
        assert not harness.apply.shutdown.finished
        harness.tick(1)
    assert harness.apply.shutdown.finished


def test_a_leader_hands_over_first() -> None:
    harness = leaving(leader=1)
    assert harness.sent_to_raft(Stopping) == [Stopping(harness.session)]
    harness.tick(QUIET_TICKS)
    assert not harness.apply.shutdown.finished
    harness.turn(Status(harness.session, 2, 3, 0))
    assert harness.apply.shutdown.finished


def test_it_does_not_wait_for_ever() -> None:
    """There may be no quorum, and no other member to lead."""
    harness = leaving(leader=1)
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    harness.tick(ELECTION)
    assert harness.apply.shutdown.finished
