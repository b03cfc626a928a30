"""A follower on an old copy of its log, whose leader remembers what it has acknowledged since."""

import pytest

from cluster.raft.message import Message, MessageType
from cluster.replica.identity.lost_entries import STOP_ELECTIONS, LostEntries
from cluster.replica.identity.refusals import LogLost
from storage.log.entry import Entry, HardState
from tests.replica.raftd_harness import ELECTION, RaftdHarness

STOP_TICKS = STOP_ELECTIONS * ELECTION


@pytest.fixture
def follower():
    """Entries 2 and 3 are not known to be committed."""
    harness = RaftdHarness(terms=(1, 2, 2), hard_state=HardState(3, 0, 1))
    harness.attach(1)
    return harness


def heartbeat(commit, term=3, sender=2):
    return Message(MessageType.HEARTBEAT, 1, sender, term, commit=commit)


def append(index, log_term, *entries, term=3):
    return Message(MessageType.APPEND, 1, 2, term, index=index, log_term=log_term, commit=9, entries=entries)


def repeat(follower, ticks, *messages):
    for _ in range(ticks):
        follower.turn(*messages)
        follower.tick(1)


@pytest.mark.parametrize("acknowledged", [9, 3], ids=["missing", "replaced"])
def test_it_is_silent_and_then_stops_with_a_remedy(follower, acknowledged):
    messages = (heartbeat(acknowledged), append(acknowledged, 3))
    follower.turn(*messages)
    follower.peer_messages.clear()
    repeat(follower, STOP_TICKS - 1, *messages)
    assert follower.peer_messages == []
    assert (follower.core.leader, follower.core.commit) == (2, 1)
    with pytest.raises(LogLost, match=f"lacks entry {acknowledged}, .* old copy .*member remove"):
        repeat(follower, 1, *messages)


@pytest.mark.parametrize(
    "contradiction",
    [append(0, 0, Entry(3, 1, 0, b"")), append(1, 3), append(0, 0, Entry(1, 1, 0, b"other"))],
    ids=["term", "previous term", "data"],
)
def test_it_stops_if_the_leader_has_overwritten_a_committed_entry(follower, contradiction):
    follower.turn(contradiction)
    repeat(follower, STOP_TICKS - 1, heartbeat(0), append(0, 0))
    follower.sync()
    assert follower.sent_to_peers(MessageType.APPEND_REPLY) == []
    with pytest.raises(LogLost, match=r"another entry 1 .*member remove 1") as refused:
        repeat(follower, 1, heartbeat(0))
    assert refused.value.by_peers
    assert refused.value.is_intact


def test_an_applied_entry_counts_as_committed():
    follower = RaftdHarness(terms=(1, 2, 2), hard_state=HardState(3, 0, 1))
    follower.attach(3)
    with pytest.raises(LogLost, match="another entry 2"):
        repeat(follower, STOP_TICKS, append(1, 1, Entry(3, 2, 0, b"")), heartbeat(0))


@pytest.mark.parametrize("type", [MessageType.READ_INDEX_REPLY, MessageType.READ_BOUND, MessageType.UNCONFIRMED_BOUND])
def test_false_contradictions_delay_reads_until_the_next_heartbeat(follower, type):
    follower.turn(heartbeat(0))
    screened = LostEntries(follower.core)
    read_index = Message(type, 1, 2, 3, index=1, context=5)
    for _ in range(STOP_TICKS):
        screened.screen(append(1, 3))
        assert screened.screen(read_index) is not read_index
        screened.screen(heartbeat(1))
        screened.tick()
        assert screened.screen(read_index) is read_index


def test_it_confirms_the_term_only_after_a_heartbeat_that_fits_its_log(follower):
    request = Message(MessageType.CONFIRM_TERM, 1, 3, 3, context=5)
    follower.turn(request, heartbeat(9), request)
    assert follower.sent_to_peers(MessageType.CONFIRM_TERM_REPLY) == []
    follower.turn(heartbeat(1), request)
    assert [reply.context for reply in follower.sent_to_peers(MessageType.CONFIRM_TERM_REPLY)] == [5]


def test_a_new_term_brings_the_entries(follower):
    repeat(follower, STOP_TICKS - 1, heartbeat(9))
    follower.turn(append(9, 3, term=4))
    follower.sync()
    assert [reply.reject for reply in follower.sent_to_peers(MessageType.APPEND_REPLY)] == [True]
    follower.turn(append(3, 2, *[Entry(3, index, 0, b"") for index in range(4, 10)], term=4))
    repeat(follower, STOP_TICKS, heartbeat(9, term=4))
    assert follower.core.commit == 9


def test_a_restart_during_a_catch_up_only_defers_the_commit(follower):
    repeat(follower, STOP_TICKS, heartbeat(3), append(7, 3))
    assert len(follower.sent_to_peers(MessageType.HEARTBEAT_REPLY)) == STOP_TICKS
    assert follower.core.commit == 1
    follower.turn(append(3, 2))
    assert follower.core.commit == 3


def test_false_and_stale_heartbeats_do_not_stop_a_healthy_member(follower):
    repeat(follower, 2 * STOP_TICKS, heartbeat(1), heartbeat(9))
    repeat(follower, 2 * STOP_TICKS, heartbeat(9, term=2), append(3, 2), heartbeat(9, sender=3))
    follower.turn(*[heartbeat(9)] * 2 * STOP_TICKS)
    follower.tick(2 * STOP_TICKS)
    follower.peer_messages.clear()
    follower.turn(heartbeat(3))
    assert len(follower.sent_to_peers(MessageType.HEARTBEAT_REPLY)) == 1


def test_a_false_append_does_not_stop_a_healthy_member(follower):
    follower.turn(Message(MessageType.APPEND, 1, 2, 3, index=3, log_term=2), append(3, 1))
    repeat(follower, STOP_TICKS, heartbeat(3))
    assert follower.core.commit == 3
