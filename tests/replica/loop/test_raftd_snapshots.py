"""Snapshots between members: what the raft process says to its store and its peers, and when."""

from __future__ import annotations

import pytest

from cluster.ipc.message_types import (
    Applied,
    Committed,
    Damaged,
    Discard,
    Fetch,
    Install,
    PeerReconnected,
    SnapshotOffer,
    SnapshotReady,
    SnapshotWanted,
)
from cluster.ipc.peer_messages import DurableIndex, SnapshotNeeded
from cluster.ipc.snapshot_sources import decode_sources
from cluster.raft import message as peer
from cluster.raft.core import Role
from cluster.raft.message import MessageType
from cluster.replica.identity.log_check import MembersFound, StoreAtStart
from cluster.replica.loop.snapshots import REPEAT_TICKS
from storage.log.configuration import Configuration, encode
from storage.log.entry import HardState
from tests.replica.raftd_harness import ELECTION, RaftdHarness, acknowledged


def behind() -> tuple[RaftdHarness, int]:
    """A follower of member 2, and the session of its apply process. Its log has three entries."""
    harness = RaftdHarness(terms=(1, 1, 1), hard_state=HardState(1, 0, 3))
    session = harness.attach(3)
    harness.turn(peer.Message(MessageType.HEARTBEAT, 1, 2, 2, commit=3))
    harness.sync()
    harness.apply_messages.clear()
    return harness, session


MEMBERS = encode(Configuration((1, 2, 3)))


def test_a_leader_says_where_a_member_that_needs_a_snapshot_gets_it() -> None:
    harness = RaftdHarness(terms=(1,) * 9, hard_state=HardState(1, 0, 9))
    session = harness.make_leader()
    harness.core.log.release(5)
    term, last = harness.core.term, harness.core.log.last_index
    harness.turn(peer.Message(MessageType.APPEND_REPLY, 1, 3, term, index=last))
    for index in (9, 5):  # member 2 has nothing
        harness.turn(peer.Message(MessageType.APPEND_REPLY, 1, 2, term, index=index, reject=True))
    assert harness.sent_to_apply(SnapshotWanted) == [SnapshotWanted(session, 2, 5, 3)]
    harness.turn(SnapshotOffer(session, 2, 5, b"there"))
    assert harness.aside == [("snapshot", 2, 5, b"there")]


@pytest.mark.parametrize(("reconnected", "offers"), [(2, 1), (3, 0)])
def test_an_offer_is_repeated_once_on_a_new_connection_to_its_member(reconnected: int, offers: int) -> None:
    harness = RaftdHarness(terms=(1,) * 9, hard_state=HardState(1, 0, 9))
    harness.make_leader()
    harness.core.log.release(5)
    term = harness.core.term
    for index in (9, 5):  # member 2 has nothing
        harness.turn(peer.Message(MessageType.APPEND_REPLY, 1, 2, term, index=index, reject=True))
    (wanted,) = harness.sent_to_apply(SnapshotWanted)
    harness.turn(PeerReconnected(reconnected))
    for _ in range(2):
        harness.turn(peer.Message(MessageType.HEARTBEAT_REPLY, 1, 2, term))
        harness.turn(peer.Message(MessageType.APPEND_REPLY, 1, 2, term, index=5, reject=True))
    assert harness.sent_to_apply(SnapshotWanted) == [wanted] * offers


def test_a_snapshot_replaces_the_store_only_when_the_log_begins_behind_it_durably() -> None:
    harness, session = behind()
    harness.turn(SnapshotNeeded(2, 40, b"there"))
    assert harness.sent_to_apply(Fetch) == [Fetch(session, 40, b"there")]
    ready = SnapshotReady(session, 50, 2, MEMBERS)
    harness.turn(ready)
    harness.turn(ready)
    assert harness.wal.restored == [(50, 2)]
    harness.turn(peer.Message(MessageType.TIMEOUT_NOW, 1, 2, harness.core.term))
    assert harness.core.role is Role.FOLLOWER, "it could not apply what it would commit"
    assert harness.sent_to_apply(Install) == []
    harness.sync()
    assert harness.sent_to_apply(Install) == [Install(session, 50)]
    harness.turn(ready)  # it was lost
    assert harness.sent_to_apply(Install) == [Install(session, 50)]
    session = harness.attach(50, epoch=2)
    assert not harness.raft.store_has_gap


def test_after_a_crash_between_the_log_and_the_store_the_snapshot_still_replaces_it() -> None:
    harness, _ = behind()
    harness.core.log.release(3)
    session = harness.attach(1, epoch=2)
    harness.tick(2 * ELECTION)
    assert harness.sent_to_apply(Committed) == []
    assert harness.core.role is Role.FOLLOWER
    harness.turn(SnapshotReady(session, 3, 1, MEMBERS))
    assert harness.sent_to_apply(Install) == [Install(session, 3)]


def test_a_member_that_lost_its_store_fetches_from_its_active_peers_without_a_leader() -> None:
    harness = RaftdHarness(terms=(1, 1, 1), hard_state=HardState(1, 0, 3))
    harness.core.log.release(2)
    session = harness.attach(0)
    harness.turn(DurableIndex(3, 1))
    harness.tick(REPEAT_TICKS)
    (fetch,) = harness.sent_to_apply(Fetch)
    assert (fetch.session, fetch.index, [one.member for one in decode_sources(fetch.sources)]) == (session, 2, [3])
    assert peer.Message(MessageType.COMMITTED, 3, 1, 1, index=2, log_term=1) in harness.peer_messages


@pytest.mark.parametrize(("unable", "source"), [(set(), 3), ({3}, 4)])
def test_the_source_is_the_nearest_healthy_follower_whatever_the_priorities(unable, source):
    harness = RaftdHarness(members=5, terms=(1,) * 9, hard_state=HardState(1, 0, 9))
    session = harness.make_leader()
    core = harness.core
    harness.turn(*(acknowledged(core.term, core.log.last_index, sender) for sender in (3, 4, 5)))
    core.set_distances({3: 0.001, 4: 0.002, 5: 0.1})
    core.succession.priorities = {5: 9}
    core.succession.unable = unable
    core.log.release(5)
    for index in (9, 5):  # member 2 has nothing
        harness.turn(peer.Message(MessageType.APPEND_REPLY, 1, 2, core.term, index=index, reject=True))
    assert harness.sent_to_apply(SnapshotWanted) == [SnapshotWanted(session, 2, 5, source)]


def test_a_damaged_store_is_replaced_only_by_a_snapshot_that_the_log_continues() -> None:
    harness, session = behind()
    harness.core.log.release(2)
    harness.turn(Damaged(session, 0), SnapshotReady(session, 1, 1, MEMBERS))
    harness.tick(REPEAT_TICKS)
    assert (harness.sent_to_apply(Discard), harness.sent_to_apply(Install)) == ([Discard(session, 1)], [])
    harness.turn(SnapshotReady(session, 2, 1, MEMBERS))
    assert harness.sent_to_apply(Install) == [Install(session, 2)]


def test_a_whole_log_replaces_a_damaged_store_and_is_kept_for_the_new_one() -> None:
    harness, session = behind()
    harness.wal.excess = lambda bytes_max: 3
    harness.turn(Damaged(session, 0))
    harness.tick(REPEAT_TICKS)
    assert harness.sent_to_apply(Install) == [Install(session, 0)]
    harness.turn(Applied(session, 3, 3))
    harness.attach(0, epoch=2)
    harness.tick(REPEAT_TICKS)
    assert harness.core.log.first_index == 1


@pytest.mark.parametrize("stalled", [0, 1])
def test_a_member_with_a_damaged_store_can_lead_while_it_applies_entries(stalled: int) -> None:
    harness, session = behind()
    harness.turn(Damaged(session, stalled))
    harness.tick(1)
    assert harness.core.eligible != stalled


def test_a_process_that_does_not_know_the_members_begins_anew_when_the_store_does() -> None:
    """It has started after the crash, with the membership of the old store."""
    harness, _ = behind()
    harness.core.log.release(2)
    harness.identity._log_check._store = StoreAtStart(has_gap=True)
    harness.attach(1, epoch=2)
    with pytest.raises(MembersFound):
        harness.attach(3, epoch=3)


def test_a_snapshot_that_is_older_than_the_log_is_discarded() -> None:
    harness, session = behind()
    harness.turn(SnapshotReady(session, 2, 1, MEMBERS))
    assert harness.sent_to_apply(Discard) == [Discard(session, 2)]
    assert harness.wal.restored == []
