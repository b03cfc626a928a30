"""How the raft process begins: it participates only when its log, its store and its peers agree about the past."""

from __future__ import annotations

import pytest

from cluster.ipc.message_types import Attached, Install, SnapshotReady
from cluster.ipc.peer_messages import DurableIndex, Introduced, Introduction, Verdict
from cluster.raft.core import Role
from cluster.raft.message import MessageType
from cluster.replica.identity.evidence import PATIENCE_ELECTIONS
from cluster.replica.identity.refusals import LogLost
from cluster.replica.loop.raftd import DURABLE_INDEX_TICKS
from storage.log.entry import Entry, HardState
from tests.replica.raftd_harness import ELECTION, LOG, RaftdHarness, append, attach, vote

# ---- before it participates


def test_peers_get_no_message_before_the_store_was_compared_with_the_log() -> None:
    """Otherwise a member that has lost its log, but not its store, would vote like a new member."""
    harness = RaftdHarness()
    harness.turn(vote(5))
    harness.sync()
    harness.tick(3 * ELECTION)
    assert (harness.peer_messages, harness.floors, harness.wal.position, harness.core.term) == ([], [], 0, 0)
    harness.attach()
    harness.turn(vote(5))
    harness.sync()
    assert [reply.reject for reply in harness.sent_to_peers(MessageType.VOTE_REPLY)] == [False]


@pytest.mark.parametrize(("terms", "applied"), [((), 1), ((1, 1), 3)])
def test_a_store_that_is_ahead_of_the_log_ends_the_process(terms: tuple[int, ...], applied: int) -> None:
    harness = RaftdHarness(terms=terms, hard_state=HardState(len(terms)))
    with pytest.raises(
        LogLost, match=f"applied up to entry {applied}, the log holds 1 to {len(terms)}: one of the two"
    ):
        harness.turn(vote(5), attach(harness, applied), vote(5))
    assert harness.peer_messages == []


def test_a_lone_member_whose_store_needs_what_the_log_has_released_ends() -> None:
    """No other member has a snapshot for it."""
    harness = RaftdHarness(members=1, terms=(1, 1, 1), hard_state=HardState(1, 0, 3))
    harness.core.log.release(2)
    with pytest.raises(LogLost, match="applied up to entry 1, the log holds 3 to 3"):
        harness.turn(attach(harness, 1))


def test_a_lone_member_continues_with_the_snapshot_that_is_ready_beside_its_store() -> None:
    """The last other member was removed between the log's new beginning and the replacement of the store."""
    harness = RaftdHarness(members=1, terms=(1, 1, 1), hard_state=HardState(1, 0, 3))
    harness.core.log.release(2)
    harness.turn(attach(harness, 1)._replace(snapshot=2))
    (answer,) = harness.strangers
    assert isinstance(answer, Attached)
    harness.turn(SnapshotReady(answer.session, 2, 1, harness.membership.data))
    assert harness.sent_to_apply(Install) == [Install(answer.session, 2)]


def test_it_keeps_voting_after_apply_has_died() -> None:
    """docs/internals/architecture.md. It waits only for the first comparison."""
    harness = RaftdHarness()
    harness.attach()
    harness.tick(3 * ELECTION)
    assert harness.core.role is Role.FOLLOWER, "a member whose apply is silent must not lead"
    harness.turn(vote(5))
    harness.sync()
    assert len(harness.sent_to_peers(MessageType.VOTE_REPLY)) == 1


# ---- an empty log: cluster/replica/identity/decision.py


def test_an_empty_member_doesnt_vote_or_acknowledge_before_its_peers_have_answered() -> None:
    """Members 1 and 2 held a committed entry, 1 lost its disk, 2 is down: with the vote of 1 it would be lost."""
    harness = RaftdHarness()
    harness.attach(verdict=None)
    assert harness.introductions == [(2, LOG), (3, LOG)]
    harness.turn(vote(5, sender=3), append(5, Entry(5, 1, 0, b"a")))
    harness.tick(3 * ELECTION)
    harness.introduced(3, verdict=Verdict.STARTED)
    harness.tick(10 * ELECTION)
    assert (harness.peer_messages, harness.floors, harness.wal.position, harness.core.role) == (
        [],
        [],
        0,
        Role.FOLLOWER,
    )


def test_a_member_whose_log_was_lost_ends() -> None:
    harness = RaftdHarness()
    harness.attach(verdict=None)
    with pytest.raises(
        LogLost, match=r"member 1 has already been bootstrapped: member 3 knows another log .* --data-dir"
    ):
        harness.introduced(3, verdict=Verdict.REPLACED)
    assert harness.peer_messages == []


def test_an_old_copy_of_a_log_ends_the_process() -> None:
    """A peer has heard that the member's store had more on disk than the log has."""
    peer = RaftdHarness()
    peer.attach()
    peer.turn(DurableIndex(2, 9), Introduction(2, 5))
    assert peer.held == 9
    harness = RaftdHarness(terms=(1,) * 9, hard_state=HardState(1, 0, 9))
    harness.attach(9, verdict=None)
    harness.turn(Introduced(2, LOG, Verdict.STARTED, 9))
    with pytest.raises(LogLost, match=r"ends at entry 9, and member 2 knows .* had entry 10: this is an old copy"):
        harness.turn(Introduced(2, LOG, Verdict.STARTED, 10))


def test_an_answer_about_an_earlier_log_is_ignored() -> None:
    harness = RaftdHarness()
    harness.attach(verdict=None)
    harness.introduced(2, 3, verdict=Verdict.EMPTY, log_id=LOG - 1)
    harness.turn(vote(5))
    harness.sync()
    assert harness.sent_to_peers() == []


def test_a_founder_that_expects_an_existing_cluster_begins_none() -> None:
    harness = RaftdHarness(may_found=False)
    harness.attach(verdict=Verdict.EMPTY)
    harness.tick(2 * PATIENCE_ELECTIONS * ELECTION)
    assert not harness.identity.participates
    harness.introduced(2, verdict=Verdict.STARTED)
    assert harness.identity.participates


def test_a_member_without_an_earlier_log_joins_a_running_cluster() -> None:
    harness = RaftdHarness()
    harness.attach(verdict=Verdict.STARTED)
    harness.turn(append(5, Entry(5, 1, 0, b"a")))
    harness.sync()
    assert [(m.type, m.index) for m in harness.sent_to_peers()] == [(MessageType.APPEND_REPLY, 1)]


def test_a_new_cluster_elects_its_first_leader_without_waiting_for_one() -> None:
    harness = RaftdHarness()
    harness.attach(verdict=Verdict.EMPTY)
    harness.tick()
    assert [m.to for m in harness.sent_to_peers(MessageType.PRE_VOTE)] == [2, 3]


def test_a_new_cluster_begins_without_a_member_that_stays_silent() -> None:
    harness = RaftdHarness()
    harness.attach(verdict=None)
    harness.introduced(2, verdict=Verdict.EMPTY)
    harness.tick(PATIENCE_ELECTIONS * ELECTION - 1)
    harness.turn(vote(1))
    harness.sync()
    assert harness.sent_to_peers() == []
    harness.tick()
    harness.turn(vote(1))
    harness.sync()
    assert [reply.reject for reply in harness.sent_to_peers(MessageType.VOTE_REPLY)] == [False]


def test_a_member_that_is_alone_leads_at_the_first_tick() -> None:
    harness = RaftdHarness(members=1)
    harness.attach()
    harness.tick()
    harness.sync()
    assert harness.core.role is Role.LEADER


def test_a_member_with_a_log_does_not_wait_for_its_peers() -> None:
    """Its vote may be needed, and there may be no other member to answer."""
    harness = RaftdHarness(hard_state=HardState(3, 2))
    harness.attach(verdict=None)
    harness.turn(vote(4))
    harness.sync()
    assert len(harness.sent_to_peers(MessageType.VOTE_REPLY)) == 1


def test_it_introduces_itself_until_all_have_answered() -> None:
    """A peer that was silent when a new cluster began learns of this log later."""
    harness = RaftdHarness(terms=(1,), hard_state=HardState(1))
    harness.attach(1, verdict=None)
    harness.introductions.clear()
    harness.introduced(2, verdict=Verdict.STARTED)
    harness.tick(DURABLE_INDEX_TICKS)
    assert harness.introductions == [(3, LOG)]
    harness.introduced(3, verdict=Verdict.REPLACED)
    harness.tick(DURABLE_INDEX_TICKS)
    assert harness.introductions == [(3, LOG)], "and goes on: it has made promises with this log"


def test_it_stores_the_log_id_of_a_peer_and_detects_a_lost_log() -> None:
    harness = RaftdHarness()
    harness.turn(Introduction(2, 5))
    assert (harness.introductions, harness.peer_logs) == ([], {}), "its own log may be a wrong one"
    harness.attach(verdict=None)
    harness.introductions.clear()
    harness.turn(Introduction(2, 5), Introduction(2, 6))
    assert harness.introductions == [(2, 5, Verdict.EMPTY), (2, LOG), (2, 6, Verdict.REPLACED)]
    harness.introduced(2, 3, verdict=Verdict.STARTED)
    harness.turn(append(1, Entry(1, 1, 0, b"a")))
    harness.introductions.clear()
    harness.turn(Introduction(2, 5))
    assert harness.introductions == [(2, 5, Verdict.STARTED)]


def test_members_whose_answers_get_lost_introduce_themselves_once_a_tick() -> None:
    """Each introduction may be answered by one in return; two members did so as fast as the network allowed."""
    harness = RaftdHarness()
    harness.attach(verdict=None)
    for _ in range(2):
        harness.introductions.clear()
        for _ in range(5):
            harness.turn(Introduction(2, 5))
        assert harness.introductions.count((2, LOG)) == 1
        harness.tick()


def test_a_peer_whose_log_cannot_be_written_down_is_not_answered() -> None:
    harness = RaftdHarness(terms=(1,), hard_state=HardState(1))
    harness.attach(1)
    harness.introductions.clear()
    harness.full = True
    harness.turn(Introduction(2, 5))
    assert harness.introductions == []
