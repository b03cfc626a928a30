"""Exactly-once writes and the leader probe, case by case. test_sessions_at_random.py has the model test."""

from __future__ import annotations

import asyncio
import os

import pytest

import kvorum
import kvorum.aio
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.core.login import Login
from kvorum.core.probe import PROBE_SECONDS
from kvorum.core.session import UNSUPPORTED_SECONDS
from kvorum.wire import BATCH_BYTES_MAX, Kind, Method, Record
from tests.kvorum.harness import A, B, C, Harness
from tests.kvorum.session_store import SessionStore, opened, session_node
from tests.timing import HANG_SECONDS


def open_session(harness: Harness, session: bytes = b"s1") -> None:
    (request,) = harness.sent()
    assert request.method == Method.SESSION_OPEN
    harness.answer(request, opened(session))


def test_a_write_is_resent_with_its_session_and_id() -> None:
    harness = Harness(A, B)
    call = harness.call(payload=b"w")
    harness.connect(sessions=True)
    open_session(harness)
    first = harness.sent()
    assert first[0] == Record(0, Kind.SESSION, 0, first[1].id, b"s1")
    harness.lose()
    harness.connect(sessions=True)
    assert harness.sent() == first
    harness.answer(first[1], b"done")
    assert (call.reply, call.error) == (b"done", None)


def test_the_acknowledgement_is_the_lowest_unfinished_write() -> None:
    harness = Harness(A)
    for _ in range(3):
        harness.call()
    harness.connect(sessions=True)
    open_session(harness)
    _, one, two, three = harness.sent()
    for answered, lowest in ((two, one), (one, three)):
        harness.answer(answered)
        harness.call()
        assert harness.sent()[0].id == lowest.id


def test_reads_do_not_wait_for_the_session_and_a_write_that_does_is_unavailable() -> None:
    harness = Harness(A)
    write = harness.call(timeout=1)
    harness.read()
    harness.connect(sessions=True)
    assert [record.method for record in harness.sent()] == [Method.RANGE, Method.SESSION_OPEN]
    harness.advance(1)
    assert isinstance(write.error, errors.Unavailable)


@pytest.mark.parametrize(("sessions", "exactly_once"), [(False, True), (True, False)])
def test_without_a_session_a_write_is_sent_once(sessions: bool, exactly_once: bool) -> None:
    harness = Harness(A, exactly_once=exactly_once)
    call = harness.call()
    harness.connect(sessions=sessions)
    assert [record.method for record in harness.sent()] == [Method.PUT]
    harness.lose()
    assert isinstance(call.error, errors.ConnectionLost)


@pytest.mark.parametrize("error", [errors.NoLeader(), errors.TooManyRequests()])
def test_without_a_session_a_write_is_resent_after_an_attempt_without_effect(error: errors.KvorumError) -> None:
    harness = Harness(A, exactly_once=False)
    call = harness.call(timeout=10)
    harness.connect(sessions=True)
    attempts = 0
    while not call.finished:
        if harness.core.opening:
            harness.connect(sessions=True)
        for record in harness.sent():
            attempts += record.method == Method.PUT
            harness.answer(record, error)
        harness.advance(0.01)
    assert type(call.error) is type(error)
    assert 5 < attempts <= 45, "after the first few, at most four attempts a second"


def overloaded() -> tuple[Harness, Record, list[Call]]:
    """A node has accepted one write, and rejected the writes behind it. Nothing is resent for seconds."""
    harness = Harness(A, exactly_once=False)
    _, *rejected = [harness.call(timeout=60) for _ in range(5)]
    harness.connect(sessions=True)
    accepted, *records = harness.sent()
    for record in records:
        harness.answer(record, errors.TooManyRequests())
    harness.advance(7)
    assert Method.PUT not in [record.method for record in harness.sent()]
    return harness, accepted, rejected


@pytest.mark.parametrize("outcome", [b"", errors.LeaseNotFound()])
def test_rejected_writes_are_resent_once_the_overloaded_node_has_served_another(outcome) -> None:
    harness, accepted, rejected = overloaded()
    harness.answer(accepted, outcome)
    harness.advance(0.5)
    for record in harness.sent():
        harness.answer(record)
    assert [(call.finished, call.error) for call in rejected] == [(True, None)] * 4


@pytest.mark.parametrize("error", [errors.TimedOut(), errors.Stopped()])
def test_a_stalled_cluster_leaves_rejected_writes_with_their_definite_error(error: errors.KvorumError) -> None:
    harness, accepted, rejected = overloaded()
    harness.answer(accepted, error)
    harness.advance(0.5)
    assert [type(call.error) for call in rejected] == [errors.TooManyRequests] * 4
    assert harness.core.load == 0


@pytest.mark.parametrize(
    ("first", "is_resent"),
    [("cancelled", True), ("hasty", True), ("patient", False), ("defragment", True), ("read", True)],
)
def test_only_a_write_that_the_cluster_fails_to_serve_stops_a_rejected_one(first: str, is_resent: bool) -> None:
    harness = Harness(A, exactly_once=False)
    method = {"defragment": Method.DEFRAGMENT, "read": Method.RANGE}.get(first, Method.PUT)
    ahead = harness.call(method, timeout={"hasty": 0.2, "patient": 1.5}.get(first, 60), idempotent=first == "read")
    rejected = harness.call(payload=b"rejected", timeout=2.5)
    harness.connect(sessions=True)
    harness.answer(harness.sent()[1], errors.TooManyRequests())
    if first == "cancelled":
        harness.core.cancel(ahead)
    harness.advance(2)
    assert (b"rejected" in [record.payload for record in harness.sent()]) == is_resent
    assert rejected.finished != is_resent


def test_a_rejected_renewal_of_a_lease_waits_for_no_write() -> None:
    harness = Harness(A, exactly_once=False)
    harness.call(timeout=60)
    harness.call(Method.LEASE_KEEP_ALIVE, idempotent=True)
    harness.connect(sessions=True)
    harness.answer(harness.sent()[1], errors.TooManyRequests())
    harness.advance(0.5)
    assert Method.LEASE_KEEP_ALIVE in [record.method for record in harness.sent()]


@pytest.mark.parametrize(
    "error",
    [
        errors.TooManyRequests("kvorum: the response exceeds 1000 bytes: use a limit, or RangeStream"),
        errors.TooManyRequests("kvorum: too many snapshots in progress, try again later"),
        errors.NoSpace(),
    ],
)
def test_a_lasting_error_with_the_code_of_too_many_requests_is_reported_at_once(error: errors.KvorumError) -> None:
    harness = Harness(A, exactly_once=False)
    calls = [harness.read(), harness.call()]
    harness.connect(sessions=True)
    for record in harness.sent():
        harness.answer(record, error)
    assert harness.finished() == calls
    assert [call.error and call.error.text for call in calls] == [error.text] * 2


def test_a_write_that_was_cancelled_while_it_waited_for_a_session_keeps_its_error() -> None:
    harness = Harness(A)
    call = harness.call()
    harness.connect(sessions=True)
    (request,) = harness.sent()
    harness.core.cancel(call)
    harness.answer(request, errors.NoLeader())
    assert isinstance(call.error, errors.Ambiguous)


def test_a_cluster_that_is_being_upgraded_is_asked_again_later() -> None:
    harness = Harness(A)
    harness.call()
    harness.connect(sessions=True)
    harness.answer(harness.sent()[0], errors.SessionsUnsupported())
    for _ in range(2):
        (put,) = harness.sent()
        assert put.method == Method.PUT
        harness.answer(put)
        harness.advance(UNSUPPORTED_SECONDS * 0.6)
        harness.call()
    open_session(harness)
    assert [record.kind for record in harness.sent()] == [Kind.SESSION, Kind.CALL]


def test_a_write_in_doubt_passes_over_an_older_node() -> None:
    harness = Harness(A, B, C)
    harness.call()
    harness.connect(sessions=True)
    open_session(harness)
    first = harness.sent()
    harness.lose()
    harness.connect(sessions=False)
    assert harness.sent() == []
    harness.advance(0.03)
    assert harness.connect(sessions=True).endpoint == C
    assert harness.sent() == first


def test_an_unknown_session_is_replaced() -> None:
    harness = Harness(A)
    in_doubt, new = harness.call(), harness.call()
    harness.connect(sessions=True)
    open_session(harness)
    _, one, two = harness.sent()
    harness.answer(one, errors.TimedOut())
    harness.answer(two, errors.SessionNotFound())
    harness.advance(0.03)
    open_session(harness, b"s2")
    session, again = harness.sent()
    assert (session.payload, session.id) == (b"s2", again.id)
    assert again.id == new.id > two.id
    assert isinstance(in_doubt.error, errors.ResultNotKept)


def test_a_write_in_doubt_stays_ambiguous_at_another_cluster() -> None:
    harness = Harness(A)
    call = harness.call()
    harness.connect(sessions=True)
    open_session(harness)
    harness.sent()
    harness.lose()
    harness.advance(0.05)
    harness.connect(cluster=8, sessions=True)
    assert isinstance(call.error, errors.Ambiguous)
    assert "belongs to cluster 8" in call.error.text


def test_session_open_logs_in_again() -> None:
    harness = Harness(A, login=Login("ada", "pw"), discover=False)
    harness.call()
    harness.connect(sessions=True)
    for token, response in (("t1", errors.InvalidAuthToken()), ("t2", opened())):
        harness.advance(0)
        harness.answer(harness.sent()[0], pb.AuthenticateResponse(token=token).SerializeToString())
        registration, request = harness.sent()
        assert (registration.payload, request.method, request.status) == (token.encode(), Method.SESSION_OPEN, 1)
        harness.answer(request, response)  # type: ignore[arg-type]
    assert [(record.kind, record.status) for record in harness.sent()] == [(Kind.SESSION, 0), (Kind.CALL, 1)]


@pytest.mark.parametrize("short", [0, 20, 100, 130, 200])
def test_session_records_count_towards_the_size_of_a_batch(short: int) -> None:
    harness = Harness(A)
    for size in (BATCH_BYTES_MAX // 2, BATCH_BYTES_MAX // 2 - short, BATCH_BYTES_MAX - short):
        harness.call(payload=bytes(size))
    harness.connect(sessions=True)
    open_session(harness, b"s" * 64)
    sizes = list(map(len, iter(harness.core.next_batch, b"")))
    assert sizes
    assert max(sizes) <= BATCH_BYTES_MAX


# ---- the probe


def probe(harness: Harness, leader: int) -> None:
    harness.advance(PROBE_SECONDS)
    (request,) = harness.sent()
    assert request.method == Method.STATUS
    harness.answer(request, pb.StatusResponse(leader=leader).SerializeToString())


def test_calls_leave_a_node_without_a_leader_if_they_are_safe_to_repeat() -> None:
    harness = Harness(A, B)
    harness.call()
    old = harness.connect(sessions=True)
    open_session(harness)
    harness.read()
    harness.call(Method.LEASE_KEEP_ALIVE, idempotent=True)
    staying = [
        harness.call(Method.COMPACT),
        harness.call(Method.DEFRAGMENT, idempotent=True),
        harness.call(Method.RANGE, pb.RangeRequest(serializable=True).SerializeToString(), idempotent=True),
    ]
    harness.sent()
    probe(harness, leader=1)
    assert harness.connection is old, "a slow node is not left"
    probe(harness, leader=0)
    assert harness.connect(sessions=True).endpoint == B
    assert [record.method for record in harness.sent()] == [0, Method.PUT, Method.RANGE, Method.LEASE_KEEP_ALIVE]
    assert list(old.pending.values()) == staying


def test_a_write_that_waits_for_a_session_leaves_too() -> None:
    harness = Harness(A, B)
    harness.call()
    harness.connect(sessions=True)
    harness.sent()
    probe(harness, leader=0)
    assert harness.connect(sessions=True).endpoint == B
    open_session(harness)


@pytest.mark.parametrize(("member", "endpoint"), [(1, B), (2, A)])
def test_the_next_call_avoids_a_member_that_a_watch_has_left(member: int, endpoint: str) -> None:
    harness = Harness(A, B)
    harness.read()
    harness.connect(member=1)
    harness.core.avoid(member)
    harness.read()
    assert harness.core.via == endpoint


def test_a_node_that_responds_in_time_is_not_probed() -> None:
    harness = Harness(A, B)
    harness.read()
    harness.connect()
    for _ in range(10):
        (request,) = harness.sent()
        harness.advance(PROBE_SECONDS * 0.8)
        harness.answer(request)
        harness.read()


# ---- both clients, over ZeroMQ


def test_the_synchronous_client_retries_and_closes_its_session() -> None:
    store = SessionStore()
    with session_node(store) as node:
        with kvorum.client(node.address) as client, client.pipeline() as pipe:
            assert client.put("k", "v").header.revision == 2
            assert [pending.result().header.revision for pending in [pipe.put("k", "v"), pipe.put("k", "v")]] == [3, 4]
        assert store.closed.get(timeout=HANG_SECONDS) == b"s1"
        store.results.clear()
        with kvorum.client(node.address, exactly_once=False) as client, pytest.raises(errors.TimedOut):
            client.put("k", "v")


def test_the_asyncio_client_retries_and_closes_its_session() -> None:
    async def main() -> None:
        async with kvorum.aio.client(node.address) as client:
            assert (await client.put("k", "v")).header.revision == 2
        assert store.closed.get(timeout=HANG_SECONDS) == b"s1"
        async with kvorum.aio.client(node.address, exactly_once=False) as client:
            store.results.clear()
            with pytest.raises(errors.TimedOut):
                await client.put("k", "v")

    store = SessionStore()
    with session_node(store) as node:
        asyncio.run(main())


def test_a_forked_child_neither_uses_nor_closes_the_session(monkeypatch: pytest.MonkeyPatch) -> None:
    store = SessionStore()
    with session_node(store) as node:
        client = kvorum.client(node.address)
        client.put("k", "v")
        sent: list[bytes] = []
        sockets = []
        with monkeypatch.context() as child:
            child.setattr(os, "getpid", lambda: -1)
            child.setattr("kvorum._connections.sockets.Socket.send", lambda _, batch: sent.append(batch))
            child.setattr("kvorum._connections.sockets.Socket.close", lambda socket: sockets.append(socket))
            with pytest.raises(RuntimeError, match="forked"):
                client.put("k", "v")
            client.close()
        assert (sent, sockets) == ([], [])
        client._engine.close()
