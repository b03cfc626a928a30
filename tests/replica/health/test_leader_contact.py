"""How long a member reports to have been out of touch (cluster/replica/health/leader_contact.py)."""

from __future__ import annotations

import pytest

from cluster.ipc import peer_protocol
from cluster.ipc.message_types import BEHIND, NEVER_IN_TOUCH, NO_TROUBLE, WAL_STALLED, Applied, Status, Tick
from cluster.ipc.peer_messages import DurableIndex, QuorumSilence, SnapshotNeeded
from cluster.raft.message import Message, MessageType
from cluster.replica.health.leader_contact import SILENCE_TICKS
from cluster.replica.links import peer_codec
from storage.log.entry import Entry
from tests.replica.raftd_harness import ELECTION, RaftdHarness, append

HEARTBEAT = Message(MessageType.HEARTBEAT, 1, 2, 1)


def tick(harness: RaftdHarness, *inputs: object, count: int = 1) -> int:
    """Pass `count` ticks, each after `inputs` and a report of apply. Returns the last report of raft."""
    if not any(isinstance(one, Applied) for one in inputs):
        inputs = (*inputs, Applied(harness.session, 0, 0))
    for _ in range(count):
        harness.turn(*inputs, Tick())
    status = harness.sent_to_apply(Status)[-1]
    assert isinstance(status, Status)
    return status.out_of_touch


def responses(harness: RaftdHarness, *members: int) -> list[Message]:
    return [Message(MessageType.HEARTBEAT_REPLY, 1, member, harness.core.term) for member in members]


def test_a_follower_counts_from_the_last_message_of_its_leader() -> None:
    harness = RaftdHarness()
    harness.attach()
    assert tick(harness) == NEVER_IN_TOUCH
    assert tick(harness, HEARTBEAT, count=3 * ELECTION) == 1
    candidate = Message(MessageType.PRE_VOTE, 1, 3, 2)
    assert tick(harness, candidate, count=3 * ELECTION) == 3 * ELECTION + 1
    assert tick(harness, HEARTBEAT) == 1


def test_a_leader_counts_from_the_last_response_of_a_majority() -> None:
    harness = RaftdHarness(members=5)
    harness.make_leader()
    assert tick(harness, *responses(harness, 2, 3), count=3 * ELECTION) == 1
    assert harness.quorum_silences == []
    assert tick(harness, *responses(harness, 2), count=3 * ELECTION) == 3 * ELECTION + 1
    assert harness.core.leader == 0
    assert harness.quorum_silences[:2] == [SILENCE_TICKS, SILENCE_TICKS + 1]


def test_a_single_member_is_in_touch() -> None:
    harness = RaftdHarness(members=1)
    session = harness.make_leader()
    assert tick(harness, Applied(session, harness.core.commit, 0), count=3 * ELECTION) == 0


def test_a_follower_that_is_cut_off_with_its_leader_counts_from_the_cut() -> None:
    harness = RaftdHarness(members=5)
    harness.attach()
    tick(harness, HEARTBEAT, count=SILENCE_TICKS)
    for silence in range(SILENCE_TICKS, 2 * ELECTION):
        assert tick(harness, QuorumSilence(2, silence), HEARTBEAT) == silence + 1
    assert tick(harness, HEARTBEAT, QuorumSilence(3, 99), count=SILENCE_TICKS) == 1, "3 is not the leader"


def test_the_report_of_a_silent_majority_is_decoded() -> None:
    kind, head, body = peer_codec.encode_control(peer_protocol.QUORUM_SILENCE, 7)
    assert peer_codec.decode(kind, 2, 1, head, body) == QuorumSilence(2, 7)
    assert peer_codec.decode(kind, 2, 1, head, b"x") is None


@pytest.mark.parametrize(
    "news",
    [append(1, Entry(1, 1, 0, b"x"), commit=1), append(1, index=9, log_term=1, commit=9), SnapshotNeeded(2, 9, b"x")],
    ids=["the disk hangs", "entries are missing", "a snapshot is needed"],
)
def test_a_follower_that_applies_nothing_is_out_of_touch(news: object) -> None:
    harness = RaftdHarness()
    session = harness.attach()
    tick(harness, HEARTBEAT)
    harness.turn(news)
    assert tick(harness, HEARTBEAT, count=3 * ELECTION) == 3 * ELECTION
    harness.turn(append(1, Entry(1, 1, 0, b"x"), commit=1))
    harness.sync()
    assert tick(harness, HEARTBEAT, Applied(session, 1, 0), count=ELECTION) == 1


def test_a_silent_apply_process_is_reported_to_the_other_processes() -> None:
    harness = RaftdHarness()
    harness.attach()
    for since in range(3 * ELECTION):
        harness.turn(HEARTBEAT, Tick())
        harness.sync()
        assert since > 2 * ELECTION or not harness.shared_status.trouble
    assert harness.shared_status.trouble == BEHIND
    assert harness.shared_status.out_of_touch > 2.25 * ELECTION
    assert (tick(harness, HEARTBEAT), harness.shared_status.trouble) == (1, NO_TROUBLE)


def test_a_stalled_wal_is_reported_unless_apply_is_silent_too() -> None:
    harness = RaftdHarness()
    session = harness.attach()
    harness.turn(append(1, Entry(1, 1, 0, b"x"), commit=1))
    for _ in range(3 * ELECTION):
        harness.turn(HEARTBEAT, Applied(session, 0, 0), Tick())
    assert harness.shared_status.trouble == WAL_STALLED
    for _ in range(3 * ELECTION):
        harness.turn(HEARTBEAT, Tick())
    assert harness.shared_status.trouble == BEHIND


@pytest.mark.parametrize("is_leader_healthy", [0, 1])
def test_a_member_is_overtaken_only_if_another_one_applies(is_leader_healthy: int) -> None:
    harness = RaftdHarness()
    harness.attach()
    harness.turn(DurableIndex(2, 0, is_leader_healthy), append(1, index=9, log_term=1, commit=9))
    tick(harness, HEARTBEAT, count=3 * ELECTION)
    assert harness.shared_status.is_overtaken == is_leader_healthy
    tick(harness, append(1, index=9, log_term=1, commit=10))
    assert harness.shared_status.is_overtaken
