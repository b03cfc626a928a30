"""The raft process around the core, turn by turn: its messages, their order, and the errors that end it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from cluster.ipc.message_types import (
    REPORT_TICKS,
    Applied,
    Committed,
    Fenced,
    ForwardedRequest,
    ForwardedResponse,
    ForwardRequest,
    ForwardResponse,
    MoveLeader,
    PeerReconnected,
    Propose,
    ReadFailed,
    ReadIndex,
    ReadReady,
    Rejected,
    Status,
    Stopping,
    Tick,
)
from cluster.ipc.peer_messages import DurableIndex, Introduced, Introduction, PeerRequest, PeerResponse, Verdict
from cluster.raft import message as peer
from cluster.raft.core import Role
from cluster.raft.message import DropReason, MessageType
from cluster.raft.writes import WRITTEN_BYTES
from cluster.replica.loop.raftd import DURABLE_INDEX_TICKS, REACH_TICKS
from storage.log.entry import Entry, HardState
from storage.log.wal import ENTRY_OVERHEAD_BYTES, WalFailed
from storage.proposal_format import pack_proposal
from storage.sizes.disk import HANDOVER_BYTES, VOTES_BYTES
from tests.replica.raftd_harness import CATCH_UP, ELECTION, RESERVE, RaftdHarness, acknowledged, append, attach, vote

# ---- the order within a turn


def test_a_promise_is_sent_after_the_journal_has_synced_it() -> None:
    harness = RaftdHarness()
    harness.attach()
    harness.turn(append(1, Entry(1, 1, 0, b"a")))
    assert harness.sent_to_peers() == []
    harness.tick()
    assert harness.sent_to_peers() == []
    harness.sync()
    assert [(m.type, m.index) for m in harness.sent_to_peers()] == [(MessageType.APPEND_REPLY, 1)]


def test_apply_gets_entries_that_are_committed_and_durable_here() -> None:
    """T8: otherwise the store could be ahead of the log after a crash."""
    harness = RaftdHarness()
    session = harness.attach()
    entries = [Entry(1, 1, 0, b"a"), Entry(1, 2, 0, b"b")]
    harness.turn(append(1, *entries, commit=1))
    assert harness.sent_to_apply(Committed) == [], "committed, and not durable here"
    harness.sync()
    assert harness.sent_to_apply(Committed) == [Committed(session, entries[:1])]


@pytest.mark.parametrize(("proposer", "order"), [(1, [1, 2, 3]), (2, [2, 3, 1]), (3, [3, 2, 1])])
def test_the_member_that_proposed_learns_first_of_the_commit(
    proposer: int, order: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    harness, told = RaftdHarness(), list[int]()
    session, data = harness.make_leader(), pack_proposal(proposer, 1, 1, b"x")
    term = harness.core.term

    def acknowledge() -> None:
        index = harness.core.log.last_index
        harness.turn(*(peer.Message(MessageType.APPEND_REPLY, 1, member, term, index=index) for member in (2, 3)))

    acknowledge()
    forwarded = peer.Message(MessageType.PROPOSE, 1, proposer, term, context=1, data=data)
    harness.turn(Propose(session, 1, data) if proposer == 1 else forwarded)
    harness.sync()
    monkeypatch.setattr(harness, "send", lambda messages: told.extend(m.to for m in messages))
    monkeypatch.setattr(harness, "to_apply", lambda message: isinstance(message, Committed) and told.append(1))
    acknowledge()
    assert told == order


@pytest.mark.parametrize("when", ["append", "durable"])
def test_an_error_of_the_journal_ends_the_process(when: str) -> None:
    """T3: the write is not repeated, and no message of this turn that depends on it is sent."""
    harness = RaftdHarness()
    harness.attach()
    if when == "durable":
        harness.turn(append(1, Entry(1, 1, 0, b"a")))
    harness.wal.failed = True
    with pytest.raises(WalFailed):
        harness.turn(append(1, Entry(1, 1, 0, b"a")))
    assert harness.sent_to_peers() == []


# ---- the conversation with apply


def test_an_older_apply_process_is_fenced_and_a_newer_one_replaces_the_first() -> None:
    """T9: two apply processes must not use one store."""
    harness = RaftdHarness()
    first = harness.attach(epoch=5)
    harness.turn(attach(harness, 0, epoch=4))
    assert harness.strangers == [Fenced(5)]
    harness.strangers.clear()
    second = harness.attach(epoch=6)
    assert second != first
    harness.turn(Propose(first, 1, b"x"), ReadIndex(first, 1), Applied(first, 0, 0), MoveLeader(first, 2))
    harness.turn(ForwardRequest(first, 1, b"x"), ForwardResponse(first, 2, 1, b"x"))
    assert harness.strangers == [Fenced(6)] * 6
    assert harness.aside == []


def test_a_new_session_is_fed_from_where_the_store_is() -> None:
    harness = RaftdHarness(terms=(1, 1, 1), hard_state=HardState(1, 0, 3))
    session = harness.attach(1)
    (fed,) = harness.sent_to_apply(Committed)
    assert (fed.session, [entry.index for entry in fed.entries]) == (session, [2, 3])  # type: ignore[attr-defined]


def test_a_leader_appends_no_copy_of_its_own_uncommitted_batch() -> None:
    harness = RaftdHarness()
    session = harness.make_leader()
    before = harness.core.log.last_index
    harness.turn(*[Propose(session, number, b"x") for number in (1, 2, 1, 2)])
    assert harness.core.log.last_index == before + 2
    harness.turn(Propose(harness.attach(epoch=99), 1, b"x"))
    assert harness.core.log.last_index == before + 3


def test_a_proposal_without_a_leader_is_refused() -> None:
    harness = RaftdHarness()
    session = harness.attach()
    harness.turn(Propose(session, 3, b"x"))
    assert harness.sent_to_apply(Rejected) == [Rejected(session, 3, "no leader")]


NEEDED = VOTES_BYTES + RESERVE + WRITTEN_BYTES
"""What must be free for a proposal, beside its data."""


def test_a_leader_whose_journal_has_no_room_refuses_proposals() -> None:
    harness = RaftdHarness()
    session = harness.make_leader()
    harness.wal.free = NEEDED
    harness.turn(Propose(session, 3, b"x"))
    assert harness.sent_to_apply(Rejected) == [Rejected(session, 3, "no space")]
    harness.wal.free = NEEDED + 1
    harness.turn(Propose(session, 4, b"x"))
    assert harness.sent_to_apply(Rejected) == []
    assert harness.wal.entries[-1].data == b"x"


def test_a_leader_whose_journal_has_no_room_refuses_what_others_forward() -> None:
    """This once ended the process, because only the own clients' proposals were checked."""
    harness = RaftdHarness()
    harness.make_leader()
    harness.wal.free = NEEDED
    data = pack_proposal(2, 1, 1, b"x")
    harness.turn(peer.Message(MessageType.PROPOSE, 1, 2, harness.core.term, context=5, data=data))
    (reply,) = harness.sent_to_peers(MessageType.PROPOSE_REPLY)
    assert (reply.to, reply.context, reply.reason) == (2, 5, DropReason.NO_SPACE)
    assert harness.core.role is Role.LEADER


def test_a_log_that_runs_out_of_room_is_released_without_waiting_for_a_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Large values use up the last megabytes in a fraction of a second, and then writes would be refused."""
    harness = RaftdHarness(terms=(1, 1, 1), hard_state=HardState(1, 0, 3))
    monkeypatch.setattr(harness.wal, "excess", lambda bytes_max: 0 if bytes_max else 3)
    harness.turn(Applied(harness.attach(3), 3, 3))
    for index, room, released in (4, 2 * HANDOVER_BYTES, 3 - CATCH_UP), (5, HANDOVER_BYTES - 1, 3):
        harness.wal.free = room
        entries = (Entry(1, index, 0, b"x"),)
        harness.turn(peer.Message(MessageType.APPEND, 1, 2, 1, index=index - 1, log_term=1, entries=entries))
        assert harness.wal.released == released


def test_the_core_knows_what_the_journal_adds_to_an_entry() -> None:
    assert WRITTEN_BYTES >= ENTRY_OVERHEAD_BYTES


def test_proposals_of_one_turn_fit_together() -> None:
    harness = RaftdHarness()
    session = harness.make_leader()
    harness.wal.free = NEEDED + WRITTEN_BYTES + 2
    harness.turn(*[Propose(session, number, b"x") for number in range(3)])
    assert harness.sent_to_apply(Rejected) == [Rejected(session, 2, "no space")]


def test_a_follower_accepts_entries_that_fit_on_its_disk_and_continues() -> None:
    harness = RaftdHarness()
    harness.attach()
    harness.wal.free = VOTES_BYTES + 2 * (WRITTEN_BYTES + 10)
    entries = [Entry(1, index, 0, bytes(10)) for index in (1, 2, 3)]
    harness.turn(append(1, *entries))
    harness.sync()
    assert [m.index for m in harness.sent_to_peers(MessageType.APPEND_REPLY)] == [2]
    harness.wal.free = VOTES_BYTES
    for _ in range(2):
        harness.turn(append(1, entries[2], index=2, log_term=1, commit=2))
    assert (harness.core.commit, harness.sent_to_peers()) == (2, []), (
        "an answer without news would make the leader send on and on"
    )
    harness.turn(peer.Message(MessageType.HEARTBEAT, 1, 2, 1, commit=2))
    assert [m.type for m in harness.sent_to_peers()] == [MessageType.HEARTBEAT_REPLY]
    harness.turn(replace(vote(2, index=3, log_term=1, sender=3), force=True))
    harness.sync()
    assert [m.reject for m in harness.sent_to_peers(MessageType.VOTE_REPLY)] == [False]
    harness.wal.free = 1 << 20
    harness.turn(append(2, entries[2], index=2, log_term=1))
    harness.sync()
    assert [m.index for m in harness.sent_to_peers(MessageType.APPEND_REPLY)] == [3]


def test_apply_gets_the_refusals_of_the_leader() -> None:
    harness = RaftdHarness()
    session = harness.attach()
    harness.turn(append(1))
    harness.turn(Propose(session, 3, b"x"))
    (forwarded,) = harness.sent_to_peers(MessageType.PROPOSE)
    assert (forwarded.to, forwarded.data) == (2, b"x")
    reason = peer.DropReason.TOO_MANY_REQUESTS
    harness.turn(peer.Message(MessageType.PROPOSE_REPLY, 1, 2, 1, context=forwarded.context, reason=reason))
    assert harness.sent_to_apply(Rejected) == [Rejected(session, 3, "too many requests")]


def test_a_read_index_is_answered_or_fails() -> None:
    harness = RaftdHarness()
    session = harness.attach()
    harness.turn(ReadIndex(session, 1))
    assert harness.sent_to_apply(ReadFailed) == [ReadFailed(session, 1)], "no leader"
    harness.turn(append(1))
    harness.turn(ReadIndex(session, 2))
    (question,) = harness.sent_to_peers(MessageType.READ_INDEX)
    harness.turn(peer.Message(MessageType.READ_INDEX_REPLY, 1, 2, 1, index=9, context=question.context))
    assert harness.sent_to_apply(ReadReady) == [ReadReady(session, 2, 9)]
    assert harness.sent_to_apply(ReadFailed) == []


def test_a_restart_counts_no_leader_change() -> None:
    harness = RaftdHarness(terms=[4], hard_state=HardState(4, 2, 0))
    harness.attach()
    counts = []
    for term, leader in ((4, 2), (5, 3), (5, 3)):
        harness.turn(peer.Message(MessageType.APPEND, 1, leader, term))
        counts.append(harness.metrics.leader_changes.value)
    assert counts == [0, 1, 1]


def test_apply_gets_a_new_leader_at_once_and_the_whole_status_at_each_tick() -> None:
    harness = RaftdHarness()
    session = harness.attach()
    harness.sent_to_apply(Status)
    harness.turn(append(4))
    assert harness.sent_to_apply(Status) == [Status(session, 4, 2, 0, out_of_touch=0, is_voter=1, leaderless=0)]
    harness.turn(append(4))
    assert harness.sent_to_apply(Status) == []
    harness.turn(Tick())
    assert harness.sent_to_apply(Status) == [Status(session, 4, 2, 0, out_of_touch=1, is_voter=1, leaderless=1, age=1)]


def test_a_leader_whose_apply_is_silent_hands_leadership_over() -> None:
    """T9: it could not answer clients."""
    harness = RaftdHarness()
    session = harness.make_leader()
    last = harness.core.log.last_index
    for _ in range(ELECTION):
        harness.turn(Tick(), acknowledged(1, last), Applied(session, last, 0))
    assert (harness.core.role, harness.sent_to_peers(MessageType.TIMEOUT_NOW)) == (Role.LEADER, [])
    for _ in range(ELECTION + REPORT_TICKS - 1):
        harness.turn(Tick(), acknowledged(1, last))
    assert harness.sent_to_peers(MessageType.TIMEOUT_NOW) == [], "apply speaks only now and then"
    harness.turn(Tick(), acknowledged(1, last))
    assert {m.to for m in harness.sent_to_peers(MessageType.TIMEOUT_NOW)} == {2}


def test_a_very_large_entry_gives_apply_more_time() -> None:
    """All members work on it at the same time, so another leader would be silent, too."""
    harness = RaftdHarness()
    session = harness.make_leader()
    harness.turn(Propose(session, 1, pack_proposal(1, 1, 1, bytes(40 << 20))))
    harness.sync()
    last = harness.core.log.last_index
    harness.turn(acknowledged(1, last))
    for _ in range(6 * ELECTION):
        harness.turn(Tick(), acknowledged(1, last))
    assert (harness.core.role, harness.sent_to_peers(MessageType.TIMEOUT_NOW)) == (Role.LEADER, [])
    for _ in range(2):
        harness.turn(Tick(), acknowledged(1, last))
    assert {m.to for m in harness.sent_to_peers(MessageType.TIMEOUT_NOW)} == {2}


def test_many_entries_of_usual_size_give_apply_no_more_time() -> None:
    harness = RaftdHarness()
    session = harness.make_leader()
    for number in range(1, 20):
        harness.turn(Propose(session, number, pack_proposal(1, 1, number, bytes(1 << 20))))
    harness.sync()
    last = harness.core.log.last_index
    for _ in range(ELECTION + 2):
        harness.turn(Tick(), acknowledged(1, last))
    assert {m.to for m in harness.sent_to_peers(MessageType.TIMEOUT_NOW)} == {2}


def test_leadership_moves_only_to_members() -> None:
    harness = RaftdHarness()
    session = harness.make_leader()
    harness.turn(acknowledged(1, 1, sender=3), MoveLeader(session, 4))
    assert (harness.core.transferee, harness.sent_to_peers(MessageType.TIMEOUT_NOW)) == (0, [])
    harness.turn(MoveLeader(session, 3))
    assert [m.to for m in harness.sent_to_peers(MessageType.TIMEOUT_NOW)] == [3]


def test_a_leader_whose_disk_hangs_hands_leadership_over() -> None:
    """The others can commit without it, but its own clients would wait."""
    harness = RaftdHarness()
    session = harness.make_leader()
    last = harness.core.log.last_index
    harness.turn(Propose(session, 1, b"x"))
    for _ in range(2 * ELECTION + 3):
        harness.turn(Tick(), acknowledged(1, last + 1), Applied(session, last, 0))
    assert {m.to for m in harness.sent_to_peers(MessageType.TIMEOUT_NOW)} == {2}


def leader_with_a_full_disk(*unable: int) -> RaftdHarness:
    """The members `unable` have said that they can't lead. All have the whole log."""
    harness = RaftdHarness()
    session = harness.make_leader()
    last = harness.core.log.last_index
    harness.turn(*[acknowledged(1, last, sender) for sender in (2, 3)], *[DurableIndex(id, 0, False) for id in unable])
    assert harness.can_lead is not False
    harness.wal.free = HANDOVER_BYTES - 1
    harness.turn(Tick(), Applied(session, last, 0))
    assert harness.can_lead is False, "the others are told at once"
    return harness


@pytest.mark.parametrize(("unable", "successor"), [((2,), 3), ((3,), 2)])
def test_a_leader_whose_disk_is_nearly_full_hands_over_to_a_member_with_room(
    unable: tuple[int, ...], successor: int
) -> None:
    harness = leader_with_a_full_disk(*unable)
    assert [m.to for m in harness.sent_to_peers(MessageType.TIMEOUT_NOW)] == [successor]


def test_when_all_disks_are_full_the_leader_stays() -> None:
    """It refuses writes, and serves reads. Otherwise the leadership would wander from one member to the next."""
    harness = leader_with_a_full_disk(2, 3)
    harness.tick(3)
    assert (harness.core.role, harness.core.transferee) == (Role.LEADER, 0)
    harness.turn(DurableIndex(2, 0, True), acknowledged(1, harness.core.log.last_index))
    harness.tick()
    assert [m.to for m in harness.sent_to_peers(MessageType.TIMEOUT_NOW)] == [2]


def test_a_stop_is_not_reported_as_a_problem() -> None:
    harness = RaftdHarness()
    session = harness.make_leader()
    for _ in range(DURABLE_INDEX_TICKS):
        harness.turn(Stopping(session), Applied(session, 0, 0), Tick())
    assert harness.can_lead


def test_an_optional_transfer_never_goes_to_a_member_that_cannot_lead() -> None:
    harness = RaftdHarness()
    session = harness.make_leader()
    harness.turn(acknowledged(1, harness.core.log.last_index, 3), DurableIndex(3, 0, False))
    harness.turn(DurableIndex(2, 0, False), Stopping(session))
    assert harness.core.transferee == 0
    harness.turn(MoveLeader(session, 3))
    assert harness.core.transferee == 3, "an operator may ask for anything"


def test_an_optional_transfer_never_waits_for_a_member_that_is_behind() -> None:
    """Writes are refused during a transfer."""
    harness = RaftdHarness()
    session = harness.make_leader()
    last = harness.core.log.last_index
    for _ in range(REACH_TICKS + 1):
        harness.turn(Tick(), acknowledged(1, last), Applied(session, last, 0))
    harness.turn(DurableIndex(2, 0, False), Stopping(session))
    assert harness.core.transferee == 0, "it has been silent for long"
    harness.turn(acknowledged(1, 1, sender=3))
    harness.tick()
    assert [m.to for m in harness.sent_to_peers(MessageType.TIMEOUT_NOW)] == [3]


def test_requests_between_apply_processes_are_forwarded() -> None:
    harness = RaftdHarness()
    harness.turn(PeerRequest(2, 5, b"q"), PeerResponse(2, 5, b"a"))
    assert harness.apply_messages == [], "there is no apply process"
    session = harness.attach()
    harness.turn(ForwardRequest(session, 1, b"lost"))
    assert harness.aside == [], "there is no leader to ask"
    harness.turn(append(1))
    harness.turn(
        ForwardRequest(session, 1, b"q"), ForwardResponse(session, 3, 7, b"a"), ForwardResponse(session, 99, 7, b"a")
    )
    assert harness.aside == [("ask", 2, 1, b"q"), ("answer", 3, 7, b"a")]
    harness.turn(PeerRequest(2, 5, b"q"), PeerResponse(2, 5, b"a"))
    assert harness.sent_to_apply(ForwardedRequest) == [ForwardedRequest(session, 2, 5, b"q")]
    assert harness.sent_to_apply(ForwardedResponse) == [ForwardedResponse(session, 5, b"a")]


def test_an_unexpected_message_from_apply_ends_the_process() -> None:
    with pytest.raises(AssertionError, match="not for raft"):
        RaftdHarness().turn(Status(1, 1, 1, 1))


def test_a_leader_that_cannot_commit_fails_its_reads() -> None:
    """The followers' disks are full or hang. They answer heartbeats, so the leader stays, but they acknowledge no
    entry."""
    harness = RaftdHarness()
    session = harness.make_leader()
    harness.turn(ReadIndex(session, 5))
    for _ in range(2 * ELECTION):
        harness.turn(peer.Message(MessageType.HEARTBEAT_REPLY, 1, 2, harness.core.term), Tick())
    assert harness.core.role is Role.LEADER
    assert harness.sent_to_apply(ReadFailed) == [ReadFailed(session, 5)]


@pytest.mark.parametrize("sign", [Introduction(2, 5), Introduced(2, 5, Verdict.STARTED, 0), PeerReconnected(2)])
def test_a_member_reports_to_a_peer_at_the_first_tick_after_their_link_has_begun_to_work(sign: object) -> None:
    harness = RaftdHarness(terms=(1,), hard_state=HardState(1, 0, 1))
    harness.attach(1)
    harness.tick()
    harness.floors.clear()
    harness.turn(sign, sign)
    harness.tick()
    assert len(harness.floors) == 1
    harness.tick(2)
    assert len(harness.floors) == 1


# ---- the log's beginning


def test_the_log_releases_what_its_own_store_has_on_disk_and_no_other_member_needs() -> None:
    harness = RaftdHarness(terms=(1,) * 9, hard_state=HardState(1, 0, 9))
    session = harness.attach(9)
    harness.turn(vote(0))  # member 2 is active
    harness.turn(Applied(session, 9, 8))
    assert harness.wal.released == 0, "member 2 has not said what it needs"
    harness.turn(DurableIndex(2, 4))
    assert (harness.wal.released, harness.core.log.first_index) == (4, 5)
    harness.tick(DURABLE_INDEX_TICKS)
    assert harness.floors == [8, 8], "after the introductions, and when the period has passed"
    harness.tick(REACH_TICKS + 1)
    assert harness.wal.released == 8 - CATCH_UP, "member 2 was silent for long"
    harness.wal.too_much = 9
    harness.turn(DurableIndex(2, 6))
    assert harness.wal.released == 8, "the log is too large, but the store needs the last entry after a crash"
