"""The apply process against a raft process played by the test: who is answered what, and when."""

from __future__ import annotations

import struct
from dataclasses import replace

import pytest

from cluster.apply.applyd import Superseded
from cluster.apply.reads.recovery import RECOVERY_ELECTIONS
from cluster.ipc.message_types import (
    REPORT_TICKS,
    Applied,
    Attach,
    Committed,
    Fenced,
    ForwardedResponse,
    ForwardRequest,
    Propose,
    ReadFailed,
    ReadIndex,
    ReadReady,
    Rejected,
    Status,
    Upcoming,
)
from cluster.ipc.transport import ClientFrame
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from storage.log.entry import Entry
from storage.proposal_format import origin_of, pack_proposal
from storage.state.leases import LessorId
from tests.apply.harness import ELECTION, TIMEOUT, ApplydHarness, attached, get, proposals, put


@pytest.fixture
def harness() -> ApplydHarness:
    return attached()


def test_a_restarted_process_shows_nothing_older_than_what_was_shown_before_it() -> None:
    """docs/reference/guarantees.md: a read never shows an older state than an earlier one. The store may be as old as
    its last flush."""
    harness = ApplydHarness()
    harness.turn(ClientFrame(b"c", get(1, b"a", serializable=True)))
    harness.attach()
    (asked,) = harness.sent_to_raft(ReadIndex)
    proposal = Propose(1, 0, pack_proposal(2, 1, 1, put(9, b"a", b"shown before")))
    harness.turn(ReadReady(1, asked.context, 1))  # type: ignore[attr-defined]
    assert harness.answers() == {}
    harness.commit(proposal)
    (answer,) = harness.answers().values()
    assert pb.RangeResponse.FromString(answer[1]).kvs[0].value == b"shown before"
    harness.turn(ClientFrame(b"c", get(2, b"a", serializable=True)))
    assert len(harness.answers()) == 1, "from then on at once"


def test_a_restarted_process_asks_again_when_its_read_index_failed() -> None:
    harness = ApplydHarness()
    harness.turn(ClientFrame(b"c", get(1, b"a", serializable=True)))
    harness.attach()
    (asked,) = harness.sent_to_raft(ReadIndex)
    harness.turn(ReadFailed(1, asked.context))  # type: ignore[attr-defined]
    harness.turn()
    harness.catch_up()
    assert len(harness.answers()) == 1


def test_without_a_leader_a_restarted_process_answers_serializable_reads_in_the_end() -> None:
    """D6: serializable reads work without a majority, here after a timeout."""
    harness = ApplydHarness()
    harness.turn(ClientFrame(b"c", get(1, b"a", serializable=True)))
    harness.attach(leader=0)
    harness.tick(RECOVERY_ELECTIONS * ELECTION)
    assert harness.answers() == {}
    harness.tick(1)
    assert len(harness.answers()) == 1


def test_the_writes_of_a_wakeup_are_one_proposal_and_are_answered_after_their_commit(harness: ApplydHarness) -> None:
    harness.turn(ClientFrame(b"c", put(1, b"a") + put(2, b"b")), ClientFrame(b"d", put(1, b"c")))
    (proposal,) = proposals(harness)
    assert not harness.inbox
    harness.commit(proposal)
    assert set(harness.answers(b"c")) == {1, 2}
    assert set(harness.answers(b"d")) == {1}


@pytest.mark.parametrize(
    ("kind", "cause"),
    [
        (Kind.CALL, "unknown method 7"),
        (Kind.STREAM_OPEN, "kvorum: a record of kind 2 is not a call"),
        (Kind.STREAM_MESSAGE, "kvorum: a record of kind 3 is not a call"),
    ],
)
def test_the_error_for_a_watch_among_calls_names_the_remedy(harness: ApplydHarness, kind: Kind, cause: str) -> None:
    harness.turn(ClientFrame(b"c", wire.encode(Method.WATCH, kind, 0, 1, b"")))
    status, text = harness.answers()[1]
    assert status == Code.UNIMPLEMENTED
    assert text.decode().startswith(f"{cause}; a watch needs a connection of its own")
    assert b"`watches` set in Hello" in text


def test_each_answer_goes_to_its_own_request_beside_an_invalid_one(harness: ApplydHarness) -> None:
    """T5: answers must not be shifted by one."""
    records = [
        put(1, b"a", b"1"),
        put(2, b""),
        get(3, b"a", serializable=True),
        put(4, b"a", b"4"),
        wire.encode(99, Kind.CALL, 0, 5, b""),
        wire.encode(Method.PUT, Kind.CALL, 0, 6, b"\xff"),
        wire.encode(Method.PUT, Kind.REPLY, 0, 7, b""),
        wire.encode(Method.DELETE_RANGE, Kind.CALL, 0, 8, pb.DeleteRangeRequest(key=b"a").SerializeToString()),
    ]
    harness.turn(ClientFrame(b"c", b"".join(records)))
    at_once = harness.answers()
    assert {id: status for id, (status, _) in at_once.items()} == {
        2: Code.INVALID_ARGUMENT,
        3: Code.OK,
        5: Code.UNIMPLEMENTED,
        6: Code.INTERNAL,
        7: Code.UNIMPLEMENTED,
    }
    assert at_once[5][1] == b"unknown method 99"
    harness.commit(*proposals(harness))
    later = harness.answers()
    assert set(later) == {1, 4, 8}
    assert pb.PutResponse.FromString(later[4][1]).prev_kv.value == b"1"
    assert pb.DeleteRangeResponse.FromString(later[8][1]).deleted == 1


def test_an_invalid_batch_gets_an_error_and_has_no_effect(harness: ApplydHarness) -> None:
    harness.turn(ClientFrame(b"c", put(1, b"a")[:-1]))
    (record,) = harness.inbox.pop(b"c")
    assert (record.id, record.status) == (0, Code.INTERNAL)
    assert not proposals(harness)


def test_after_a_change_of_leader_unanswered_batches_are_proposed_again_and_applied_once(
    harness: ApplydHarness,
) -> None:
    harness.turn(ClientFrame(b"c", put(1, b"a", b"first")))
    (first,) = proposals(harness)
    harness.turn(Status(harness.session, 2, 3, 0))
    (again,) = proposals(harness)
    assert again.data == first.data
    harness.commit(first, again)  # the copy of the old leader was committed after all
    assert set(harness.answers()) == {1}
    assert harness.keyspace.revision == 2


def test_a_batch_that_a_later_one_has_overtaken_gets_a_new_number(harness: ApplydHarness) -> None:
    """Only rising numbers are applied, so the old copy can never take effect."""
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    (lost,) = proposals(harness)
    harness.turn(ClientFrame(b"c", put(2, b"b")))
    (passed,) = proposals(harness)
    harness.commit(passed)
    assert set(harness.answers()) == {2}
    (anew,) = proposals(harness)
    assert anew.number > passed.number
    harness.commit(lost, anew, lost)
    assert set(harness.answers()) == {1}
    assert harness.keyspace.revision == 3


def test_a_batch_unanswered_for_long_is_proposed_again(harness: ApplydHarness) -> None:
    """A message between two nodes may be lost without an error."""
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    (first,) = proposals(harness)
    harness.tick(2 * ELECTION + 1)
    again = proposals(harness)
    assert [p.data for p in again] == [first.data]
    harness.commit(first)
    harness.tick(4 * ELECTION)
    assert not proposals(harness)


def test_a_restarted_raft_process_gets_all_messages_again(harness: ApplydHarness) -> None:
    """T9: messages to the dead process may be lost."""
    harness.turn(ClientFrame(b"c", put(1, b"a") + get(2, b"a")))
    (first,) = proposals(harness)
    harness.sent_to_raft(ReadIndex)
    harness.turn(Fenced(0))
    assert harness.sent_to_raft(Attach)
    harness.attach()
    (again,) = proposals(harness)
    assert again.data == first.data
    harness.turn()
    assert len(harness.sent_to_raft(ReadIndex)) == 1


def test_entries_of_another_session_are_not_applied(harness: ApplydHarness) -> None:
    harness.turn(Committed(harness.session - 1, [Entry(1, 1, 0, b"")]))
    assert harness.keyspace.applied == (0, 0)


def test_a_hole_in_the_entries_ends_the_process(harness: ApplydHarness) -> None:
    """Otherwise the store would miss entries and differ from those of the other members (D8)."""
    with pytest.raises(RuntimeError, match="cannot follow"):
        harness.turn(Committed(harness.session, [Entry(1, 2, 0, b"")]))
    assert harness.keyspace.applied == (0, 0)


def test_a_superseded_process_ends(harness: ApplydHarness) -> None:
    with pytest.raises(Superseded):
        harness.turn(Fenced(8))


def test_a_read_waits_until_the_index_it_was_given_is_applied(harness: ApplydHarness) -> None:
    """T6: an earlier answer could miss an acknowledged write."""
    harness.turn(ClientFrame(b"w", put(1, b"a", b"new")))
    (write,) = proposals(harness)
    harness.turn(ClientFrame(b"c", get(1, b"a")))
    (asked,) = harness.sent_to_raft(ReadIndex)
    assert isinstance(asked, ReadIndex)
    harness.turn(ReadReady(harness.session, asked.context, 1))
    assert not harness.answers()
    harness.commit(write)
    (_, payload) = harness.answers()[1]
    assert pb.RangeResponse.FromString(payload).kvs[0].value == b"new"


def test_the_reads_of_a_wakeup_share_one_read_index_and_each_attempt_has_its_own_context(
    harness: ApplydHarness,
) -> None:
    """etcd #20418: with a reused context, an old answer could count for a new request."""
    harness.turn(ClientFrame(b"c", get(1, b"a") + get(2, b"b")), ClientFrame(b"d", get(1, b"a")))
    (first,) = harness.sent_to_raft(ReadIndex)
    assert isinstance(first, ReadIndex)
    harness.turn(ReadFailed(harness.session, first.context))
    (second,) = harness.sent_to_raft(ReadIndex)
    assert isinstance(second, ReadIndex)
    assert second.context != first.context
    harness.turn(ReadReady(harness.session, first.context, 0))
    assert not harness.inbox
    harness.turn(ReadReady(harness.session, second.context, 0))
    assert set(harness.answers(b"c")) == {1, 2}
    assert set(harness.answers(b"d")) == {1}


def test_reads_that_arrive_during_a_read_index_request_share_the_next_one(harness: ApplydHarness) -> None:
    harness.turn(ClientFrame(b"c", get(1, b"a")))
    (first,) = harness.sent_to_raft(ReadIndex)
    assert isinstance(first, ReadIndex)
    harness.turn(ClientFrame(b"c", get(2, b"a")))
    harness.turn(ClientFrame(b"d", get(1, b"a")))
    assert not harness.sent_to_raft(ReadIndex)
    harness.turn(ReadReady(harness.session, first.context, 0))
    assert set(harness.answers(b"c")) == {1}
    (second,) = harness.sent_to_raft(ReadIndex)
    assert isinstance(second, ReadIndex)
    harness.turn(ReadReady(harness.session, second.context, 0))
    assert set(harness.answers(b"c")) == {2}
    assert set(harness.answers(b"d")) == {1}


def test_the_only_member_answers_reads_at_once_until_it_asks_for_another_one(harness: ApplydHarness) -> None:
    """Its store must first have what was committed before it was alone. Such a message may still be on its way when the
    process asks for a change, so it believes none afterwards."""
    alone = Status(harness.session, 1, 1, harness.index + 1, alone=1)
    harness.turn(alone, ClientFrame(b"c", get(1, b"a")))
    assert (len(harness.sent_to_raft(ReadIndex)), harness.answers()) == (1, {})
    harness.turn(ClientFrame(b"c", put(2, b"a")))
    (proposal,) = harness.sent_to_raft(Propose)
    harness.commit(proposal)
    assert [*harness.answers()] == [2]
    harness.turn(ClientFrame(b"c", get(3, b"a")))
    assert (harness.sent_to_raft(ReadIndex), [*harness.answers()]) == ([], [3])
    assert harness.apply.metrics.ranges.value == 2  # the get, and the previous value of the put
    harness.apply.raft.change_members(1, b"")
    harness.turn(alone, ClientFrame(b"c", get(4, b"a")))
    assert harness.answers() == {}


def test_a_single_member_shows_a_write_only_after_its_commit(harness: ApplydHarness) -> None:
    harness.turn(Status(harness.session, 1, 1, harness.index, alone=1))
    harness.turn(ClientFrame(b"c", put(1, b"a", b"1")))
    harness.turn(ClientFrame(b"c", get(2, b"a")))
    ((_, body),) = harness.answers().values()
    assert not pb.RangeResponse.FromString(body).kvs
    harness.commit(*proposals(harness))
    assert set(harness.answers()) == {1}

    harness.turn(ClientFrame(b"c", put(3, b"a", b"refused")))
    (refused,) = proposals(harness)
    harness.turn(Rejected(harness.session, refused.number, "too many requests"))
    assert harness.answers()[3][0] == Code.RESOURCE_EXHAUSTED
    harness.turn(ClientFrame(b"c", put(4, b"a", b"2")))
    harness.commit(*proposals(harness))
    harness.turn(ClientFrame(b"c", get(5, b"a")))
    (kv,) = pb.RangeResponse.FromString(harness.answers()[5][1]).kvs
    assert (kv.value, kv.version, kv.mod_revision) == (b"2", 2, 3)


def test_a_member_is_no_longer_alone_when_raft_says_so_or_nothing(harness: ApplydHarness) -> None:
    """A node whose raft process hangs can't write, so its health check, which reads, must fail, too."""
    alone = Status(harness.session, 1, 1, harness.index, alone=1)
    harness.turn(alone, ClientFrame(b"c", get(1, b"a")))
    assert [*harness.answers()] == [1]
    harness.turn(alone._replace(alone=0), ClientFrame(b"c", get(2, b"a")))
    assert harness.answers() == {}
    harness.catch_up()
    assert [*harness.answers()] == [2]
    harness.turn(alone)
    harness.tick(ELECTION + 1)
    harness.turn(ClientFrame(b"c", get(3, b"a")))
    assert harness.answers() == {}
    harness.turn(alone, ClientFrame(b"c", get(4, b"a")))
    assert [*harness.answers()] == [4]


def test_a_lost_read_index_request_is_repeated(harness: ApplydHarness) -> None:
    harness.turn(ClientFrame(b"c", get(1, b"a")))
    harness.sent_to_raft(ReadIndex)
    harness.tick(ELECTION + 1)
    assert len(harness.sent_to_raft(ReadIndex)) == 1


def test_without_a_leader_a_write_is_never_sent_and_fails_with_unavailable(harness: ApplydHarness) -> None:
    harness.turn(Status(harness.session, 2, 0, 0))
    harness.turn(ClientFrame(b"c", put(1, b"a") + get(2, b"a")))
    harness.tick(TIMEOUT + 1)
    answers = harness.answers()
    assert answers == {1: (Code.UNAVAILABLE, b"etcdserver: no leader"), 2: (Code.UNAVAILABLE, b"etcdserver: no leader")}
    assert not proposals(harness)
    harness.turn(Status(harness.session, 3, 2, 0))
    assert not proposals(harness)


def test_a_write_that_was_sent_and_got_no_answer_is_ambiguous(harness: ApplydHarness) -> None:
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    (sent,) = proposals(harness)
    harness.tick(TIMEOUT + 1)
    assert harness.answers() == {1: (Code.UNAVAILABLE, b"etcdserver: request timed out")}
    proposals(harness)
    harness.commit(sent)
    assert harness.keyspace.revision == 2
    assert not harness.answers()


def test_only_the_refusal_of_a_single_attempt_is_certain(harness: ApplydHarness) -> None:
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    (only,) = proposals(harness)
    harness.turn(Rejected(harness.session, only.number, "too many requests"))
    assert harness.answers() == {1: (Code.RESOURCE_EXHAUSTED, b"etcdserver: too many requests")}
    harness.turn(ClientFrame(b"c", put(2, b"a")))
    (first,) = proposals(harness)
    harness.turn(Status(harness.session, 2, 2, 0))
    assert proposals(harness)
    harness.turn(Rejected(harness.session, first.number, "too many requests"))
    assert not harness.answers()
    harness.commit(first)
    assert harness.answers()[2][0] == Code.OK


def test_a_proposal_that_met_no_leader_is_proposed_to_the_next(harness: ApplydHarness) -> None:
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    (first,) = proposals(harness)
    harness.turn(Rejected(harness.session, first.number, "no leader"))
    assert not harness.answers()
    harness.turn(Status(harness.session, 1, 0, 0), Status(harness.session, 2, 2, 0))
    (again,) = proposals(harness)
    assert again.data == first.data


def test_a_backlog_refuses_writes_at_once_and_reads_go_on(harness: ApplydHarness) -> None:
    """As in etcd, if there are more than 5000 committed entries that are not applied."""
    harness.turn(Status(harness.session, 1, 1, 5001))
    harness.turn(ClientFrame(b"c", put(1, b"a") + get(2, b"a", serializable=True)))
    answers = harness.answers()
    assert answers[1] == (Code.RESOURCE_EXHAUSTED, b"etcdserver: too many requests")
    assert answers[2][0] == Code.OK


def test_raft_is_told_what_was_applied(harness: ApplydHarness) -> None:
    harness.turn(ClientFrame(b"c", put(1, b"a")))
    harness.commit(*proposals(harness))
    harness.tick(1)
    assert Applied(harness.session, 1, 0) in harness.raft


def test_raft_is_seldom_told_that_nothing_is_new_unless_it_is_silent(harness: ApplydHarness) -> None:
    """Each report wakes it. A new raft process answers a report by saying that it doesn't know the session."""

    def reports(speaks: bool) -> int:
        harness.raft.clear()
        for _ in range(30):
            if speaks:
                harness.turn(Status(harness.session, 1, 1, 0))
            harness.tick(1)
        return harness.raft.count(Applied(harness.session, 0, 0))

    assert reports(speaks=True) == 30 // REPORT_TICKS
    assert reports(speaks=False) >= 28


def test_a_foreign_entry_with_our_number_answers_no_client(harness: ApplydHarness) -> None:
    """Any program that can reach the leader's peer port can propose it. An entry with one result for two calls once
    ended the process."""
    harness.turn(ClientFrame(b"c", put(1, b"a") + put(2, b"b")))
    (proposal,) = proposals(harness)
    forged = pack_proposal(*origin_of(proposal.data), put(9, b"x"))
    harness.commit(replace(proposal, data=forged))
    assert harness.answers() == dict.fromkeys((1, 2), (Code.UNAVAILABLE, b"etcdserver: request timed out"))


def test_a_read_index_that_is_never_applied_here_times_out(harness: ApplydHarness) -> None:
    """The member gets no more entries, or its disk hangs. Such a read once waited for ever."""
    harness.turn(ClientFrame(b"c", get(1, b"a")))
    (asked,) = harness.sent_to_raft(ReadIndex)
    harness.turn(ReadReady(harness.session, asked.context, harness.index + 1))  # type: ignore[attr-defined]
    harness.tick(TIMEOUT - 1)
    assert harness.answers() == {}
    harness.turn(ClientFrame(b"c", get(2, b"a")))
    harness.tick(1)
    assert harness.answers() == {1: (Code.UNAVAILABLE, b"etcdserver: request timed out")}
    harness.catch_up()
    assert harness.answers()[2][0] == Code.OK, "the others go on"
    assert harness.apply._reads.pending.waiting == harness.apply._calls.budget.total.held == 0


@pytest.mark.parametrize("method", [Method.LEASE_KEEP_ALIVE, Method.LEASE_TIME_TO_LIVE])
def test_an_answer_of_the_lessor_that_needs_unapplied_entries_times_out(harness: ApplydHarness, method: Method) -> None:
    harness.turn(Status(harness.session, 1, 2, 0))
    harness.turn(ClientFrame(b"c", wire.encode(method, Kind.CALL, 0, 1, b"\x08\x07")))
    (asked,) = harness.sent_to_raft(ForwardRequest)
    body = struct.pack("<Qqq", harness.index + 1, 0, 0)  # the lease has ended
    harness.turn(ForwardedResponse(harness.session, asked.number, body))  # type: ignore[attr-defined]
    harness.tick(TIMEOUT - 1)
    assert harness.answers() == {}
    harness.tick(1)
    assert harness.answers() == {1: (Code.UNAVAILABLE, b"etcdserver: request timed out")}
    assert harness.apply._lessor.calls.waiting == 0


def test_a_renewal_that_the_leader_itself_cannot_apply_times_out(harness: ApplydHarness) -> None:
    """The leader's own calls wait for a read index, too."""
    harness.apply._lessor._timer.leading = True
    harness.apply._lessor._leases.lessor = LessorId(1, 1, 7)
    harness.turn(ClientFrame(b"c", wire.encode(Method.LEASE_KEEP_ALIVE, Kind.CALL, 0, 1, b"\x08\x07")))
    (asked,) = harness.sent_to_raft(ReadIndex)
    harness.turn(ReadReady(harness.session, asked.context, harness.index + 1))  # type: ignore[attr-defined]
    harness.tick(TIMEOUT)
    assert harness.answers() == {1: (Code.UNAVAILABLE, b"etcdserver: request timed out")}


def test_status_has_metrics_and_the_busiest_prefixes_only_if_asked() -> None:
    """A deletion is a change, too, and a key without "/" is its own prefix."""
    harness = ApplydHarness(measure=lambda: [pb.Metric(name="kvorum_leases", value=3)])
    harness.attach()
    harness.catch_up()
    for key in (b"old/1", b"/pods/a/1", b"/pods/a/2", b"/pods/b/1", b"config", b"/pods/a/3"):
        harness.turn(ClientFrame(b"c", put(1, key)))
        harness.commit(*proposals(harness))
    harness.answers()

    def status(**asked: int) -> pb.StatusResponse:
        request = pb.StatusRequest(**asked).SerializeToString()  # type: ignore[arg-type]
        harness.turn(ClientFrame(b"c", wire.encode(Method.STATUS, Kind.CALL, 0, 2, request)))
        return pb.StatusResponse.FromString(harness.answers()[2][1])

    assert (list(status().metrics), list(status().changes)) == ([], [])
    assert [(one.name, one.value) for one in status(metrics=True).metrics] == [("kvorum_leases", 3.0)]
    found = [(one.prefix, one.count) for one in status(changes=5).changes]
    assert found == [(b"/pods/a/", 3), (b"/pods/b/", 1), (b"config", 1)]
    compaction = pb.CompactionRequest(revision=harness.keyspace.revision - 1).SerializeToString()
    harness.turn(ClientFrame(b"c", wire.encode(Method.COMPACT, Kind.CALL, 0, 3, compaction)))
    harness.commit(*proposals(harness))
    assert [(one.prefix, one.count) for one in status(changes=5).changes] == [(b"/pods/a/", 1)]


def test_a_revision_is_shown_to_the_watch_process_before_it_is_answered(
    harness: ApplydHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown_at_answer: list[int] = []
    monkeypatch.setattr(harness, "deliver", lambda *_: shown_at_answer.append(harness.shown) or True)  # type: ignore[func-returns-value]
    harness.turn(ClientFrame(b"c", put(1, b"a", b"v")))
    assert harness.shown == 1
    harness.commit(*proposals(harness))
    assert shown_at_answer == [2]


def test_announced_entries_are_forgotten_with_their_term(harness: ApplydHarness) -> None:
    """They were only offered, so another leader may have replaced them with the end of a lease."""
    lookahead = harness.apply._lessor.lookahead
    harness.turn(Upcoming(harness.session, [Entry(1, 1, 0, b"")]), Status(harness.session, 1, 1, 0))
    assert lookahead.advance(0) == 1
    harness.turn(Status(harness.session, 2, 0, 0))
    assert lookahead.advance(0) == 0
