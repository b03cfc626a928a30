"""Client sessions in the apply process: reception, feature levels, time, and members without a leader.

tests/storage/state/test_client_sessions.py tests the replicated state.
"""

from __future__ import annotations

import pytest

from cluster.apply.writes import client_sessions, reception
from cluster.apply.writes.client_sessions import PERIOD_SECONDS, PUBLICATION_ELECTIONS
from cluster.ipc.message_types import Propose, Status, Tick
from cluster.ipc.transport import ClientFrame
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method, Record
from storage import formats, row_keys
from storage.mvcc import limits
from storage.proposal_format import pack_proposal
from storage.state.client_sessions import IDLE_PERIODS, NAME_BYTES
from tests.apply.harness import ELECTION, TIMEOUT, ApplydHarness, proposals
from tests.support.stores import batch

OPEN = wire.encode(Method.SESSION_OPEN, Kind.CALL, 0, 1, b"")


def call(id: int, method: Method, request: object) -> bytes:
    return wire.encode(method, Kind.CALL, 0, id, request.SerializeToString())  # type: ignore[attr-defined]


def put(id: int, value: bytes = b"v", *, prev_kv: bool = False) -> bytes:
    return call(id, Method.PUT, pb.PutRequest(key=b"k", value=value, prev_kv=prev_kv))


def within(session: bytes, acknowledged: int = 0) -> bytes:
    return wire.encode(0, Kind.SESSION, 0, acknowledged, session)


def error(record: Record) -> tuple[int, type]:
    return record.kind, type(errors.from_wire(record.status, record.payload.decode()))


class Member(ApplydHarness):
    """Member 1, the leader. `levels` are the feature levels that members 1, 2 and 3 have published."""

    def __init__(self, *levels: int, quota_bytes: int = 0) -> None:
        self.now = 0.0
        super().__init__(quota_bytes, clock=lambda: self.now)
        self.attach()
        self.catch_up()
        for id, level in enumerate(levels, 1):
            self.publish(id, level)
        self.raft.clear()

    def publish(self, id: int, level: int) -> None:
        self.from_peer(pb.MemberPublish(member=pb.Member(ID=id), feature_level=level))

    def from_peer(self, request: pb.MemberPublish | pb.AlarmRequest) -> None:
        self.commit(Propose(0, 0, pack_proposal(9, 1, self.index + 1, batch(request))))

    def settle(self) -> list[Record]:
        while pending := proposals(self):
            self.commit(*pending)
        return self.inbox.pop(b"c", [])

    def send(self, *records: bytes) -> list[Record]:
        self.turn(ClientFrame(b"c", b"".join(records)))
        return self.settle()

    def open(self) -> bytes:
        (reply,) = self.send(OPEN)
        assert reply.status == 0, reply
        return pb.SessionOpenResponse.FromString(reply.payload).session


@pytest.mark.parametrize(
    "write",
    [
        put(5),
        put(5, prev_kv=True),
        call(5, Method.DELETE_RANGE, pb.DeleteRangeRequest(key=b"k", prev_kv=True)),
        call(5, Method.LEASE_GRANT, pb.LeaseGrantRequest(TTL=60)),
    ],
)
def test_a_retry_returns_the_first_result(write: bytes) -> None:
    member = Member(2, 2, 2)
    session = member.open()
    assert member.keyspace.revision == 1
    member.send(put(2, b"old"))
    first, again = member.send(within(session), write, write)
    state = member.keyspace.revision, dict(member.keyspace.leases.granted)
    assert first.status == 0
    assert [again] == member.send(within(session), write) == [first]
    assert (member.keyspace.revision, member.keyspace.leases.granted) == state
    assert state[0] + len(state[1]) == 3


def test_the_first_session_changes_the_format_of_the_store() -> None:
    def stored_format(member: Member) -> int:
        member.send(put(2))
        member.turn(Tick())
        return (member.keyspace.engine.get(row_keys.STATE) or b"")[0]

    member = Member(2, 2, 2)
    assert stored_format(member) == formats.STORE
    member.send(call(8, Method.SESSION_CLOSE, pb.SessionCloseRequest(session=member.open())))
    assert stored_format(member) == formats.STORE_SHARED


def test_errors_of_the_store_are_recorded_and_others_are_not() -> None:
    member = Member(2, 2, 2)
    session = member.open()
    revoke = call(5, Method.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=7))
    replies = member.send(within(session), revoke, call(6, Method.PUT, pb.PutRequest()))
    member.send(call(7, Method.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=60)))
    replies += member.send(within(session), revoke) + member.send(within(session, 6), revoke)
    assert member.send(call(8, Method.SESSION_CLOSE, pb.SessionCloseRequest(session=session)))[0].status == 0
    replies += member.send(within(session), put(9)) + member.send(within(b"short"), put(9))
    assert list(map(error, replies)) == [
        (Kind.REPLY, errors.EmptyKey),
        *[(Kind.RECORDED_ERROR, errors.LeaseNotFound)] * 2,
        (Kind.RECORDED_ERROR, errors.ResultNotKept),
        *[(Kind.REPLY, errors.SessionNotFound)] * 2,
    ]


@pytest.mark.parametrize("prev_kv", [False, True])
def test_a_session_covers_only_its_own_writes(prev_kv: bool) -> None:
    member = Member(2, 2, 2)
    session, write = member.open(), put(5, prev_kv=prev_kv)
    member.turn(ClientFrame(b"c", within(session) + write), ClientFrame(b"other", write))
    member.settle()
    assert member.keyspace.revision == 3
    compact = call(5, Method.COMPACT, pb.CompactionRequest(revision=2))
    member.send(within(session), write, compact, write, within(b""), write)
    assert (member.keyspace.revision, member.keyspace.compacted) == (4, 2)


def test_deferred_records_stay_in_their_session(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reception, "DEFERRED_RECORDS", 2)
    member = Member(2, 2, 2)
    session = member.open()
    monkeypatch.setattr(member.apply._auth.logins, "pending_index", lambda token: member.index)
    token = wire.encode(0, Kind.TOKEN, 0, 1, b"token")
    assert len(member.send(within(session), token, *[put(5)] * 4, within(b""), *[put(5)] * 3)) == 7
    assert member.keyspace.revision == 1 + 1 + 3


def test_the_rest_of_a_cut_entry_stays_in_its_session(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENTRY_BYTES", 1)
    member = Member(2, 2, 2)
    frame = within(member.open()) + put(5) + put(6) + put(7, prev_kv=True)
    before = member.index
    assert member.send(frame) == member.send(frame)
    assert (member.keyspace.revision, member.index - before) == (4, 6)


@pytest.mark.parametrize("levels", [(2, 2, 1), (2, 0, 2)])
def test_nothing_new_enters_the_log_of_a_mixed_cluster(levels: tuple[int, ...]) -> None:
    member, forged = Member(*levels), bytes(NAME_BYTES)
    before = member.index
    replies = member.send(OPEN) + member.send(within(forged), put(5))
    replies += member.send(call(6, Method.SESSION_CLOSE, pb.SessionCloseRequest(session=forged)))
    replies += member.send(call(7, Method.IN_SESSION, pb.InSession(session=forged)))
    found = [error(reply)[1] for reply in replies]
    assert found[:3] == [errors.SessionsUnsupported, errors.SessionNotFound, errors.SessionNotFound]
    assert replies[3].status == errors.Code.UNIMPLEMENTED
    assert member.index == before


@pytest.mark.parametrize(("last", "status"), [(2, 0), (1, errors.SessionsUnsupported.code), (None, 0)])
def test_the_first_session_waits_for_the_levels_of_all_members(last: int | None, status: int) -> None:
    member = Member()
    assert member.send(OPEN) == []
    assert list(map(error, member.send(within(bytes(NAME_BYTES)), put(5)))) == [(Kind.REPLY, errors.NoLeader)]
    member.publish(1, 2)
    member.publish(2, 2)
    member.tick(PUBLICATION_ELECTIONS * ELECTION - 1)
    assert member.settle() == []
    if last is not None:
        member.publish(3, last)
    member.tick(1)
    assert [reply.status for reply in member.settle()] == [status]


def test_waiting_for_the_level_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_sessions, "WAITING_MAX", 1)
    member = Member()
    replies = member.send(OPEN, OPEN)
    member.tick(TIMEOUT)
    assert [error(reply)[1] for reply in replies + member.settle()] == [errors.TooManyRequests, errors.NoLeader]
    assert member.apply.metrics.refused.value == 1


def test_a_full_store_opens_sessions_deletes_and_repeats_results() -> None:
    member = Member(2, 2, 2, quota_bytes=1500)
    write = within(member.open()) + put(5, bytes(1000))
    assert member.send(write) == member.send(write)
    member.from_peer(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.NOSPACE))
    delete = call(6, Method.DELETE_RANGE, pb.DeleteRangeRequest(key=b"k"))
    refused, deleted = member.send(within(member.open()), put(5), delete)
    assert (error(refused)[1], deleted.status, member.keyspace.revision) == (errors.NoSpace, 0, 3)


def test_a_member_without_a_leader_releases_only_the_writes_of_sessions() -> None:
    member = Member(2, 2, 2)
    session = within(member.open())
    member.tick(1)
    member.turn(ClientFrame(b"c", session + put(5)))
    member.turn(Status(member.session, 1, 0, 0))
    member.turn(ClientFrame(b"c", session + put(6)))
    member.turn(ClientFrame(b"c", session + put(7)), ClientFrame(b"other", put(1)))
    member.raft.clear()
    member.tick(ELECTION - 1)
    assert not member.inbox.get(b"c")
    member.tick(1)
    ambiguous, unavailable = errors.TimedOutLeaderFailure, errors.NoLeader
    found = [error(reply)[1] for reply in member.send(session, put(8))]
    assert found == [ambiguous, unavailable, ambiguous, unavailable]
    member.turn(Status(member.session, 2, 1, 0))
    assert member.settle() == []
    assert member.answers(b"other")[1][0] == 0
    assert member.send(session, put(7))[0].status == 0
    assert member.keyspace.revision == 3


def test_an_idle_session_expires_and_a_clock_step_costs_one_period() -> None:
    member = Member(2, 2, 2)
    session = member.open()
    for _ in range(IDLE_PERIODS + 1):
        assert session in member.keyspace.sessions.by_name
        member.tick(2)
        member.now += 1000 * PERIOD_SECONDS
        member.tick(2)
        member.settle()
    assert not member.keyspace.sessions.by_name
    member.now += 1000 * PERIOD_SECONDS
    member.tick(2)
    assert proposals(member) == []
