"""Every outcome of a call, and what the caller knows then (kvorum.core.channel)."""

from __future__ import annotations

import pytest

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.core.channel import DIAL_SECONDS, NEVER, SUSPECT_CALLS
from kvorum.core.connection import Phase
from kvorum.core.sender import BATCH_RECORDS_MAX
from kvorum.wire import BATCH_BYTES_MAX, Kind, Method
from tests.kvorum.harness import A, B, C, Harness, reply


def ended(call: Call) -> type[errors.KvorumError] | None:
    assert call.finished
    return type(call.error) if call.error else None


# ---- the ordinary way


def test_a_client_connects_only_when_there_is_a_call() -> None:
    """An unused client costs no connection."""
    harness = Harness(A)
    harness.advance(10)
    assert harness.core.opening == []
    assert harness.core.wake_at == NEVER


def test_a_call_is_sent_only_after_hello_was_answered() -> None:
    """A node of another version or cluster must not get a write first."""
    harness = Harness(A)
    harness.call(payload=b"x")
    connection = harness.dial()
    assert harness.core.next_batch() == b""
    harness.core.connected(connection, harness.now)
    (hello,) = harness.sent()
    assert (hello.method, hello.kind) == (Method.HELLO, Kind.CALL)
    assert harness.core.next_batch() == b""


def test_calls_are_sent_as_one_batch_and_answered_in_any_order() -> None:
    """All waiting calls are in one batch. The id tells which call an answer belongs to."""
    harness = Harness(A)
    calls = [harness.call(payload=bytes([i])) for i in range(3)]
    harness.connect()
    sent = harness.sent()
    assert [record.payload for record in sent] == [b"\0", b"\1", b"\2"]
    assert len({record.id for record in sent}) == 3
    batch = b"".join(reply(record, b"answer %d" % record.payload[0]) for record in reversed(sent))
    harness.core.received(harness.connection, batch, harness.now)
    assert [call.reply for call in calls] == [b"answer 0", b"answer 1", b"answer 2"]
    assert harness.finished() == calls[::-1]
    assert harness.core.load == 0


def test_an_error_record_becomes_the_matching_exception() -> None:
    harness = Harness(A)
    call = harness.call()
    harness.connect()
    harness.answer(harness.sent()[0], errors.EmptyKey())
    assert ended(call) is errors.EmptyKey


def test_an_empty_batch_is_ignored() -> None:
    harness = Harness(A)
    call = harness.call()
    harness.connect()
    harness.sent()
    harness.core.received(harness.connection, b"", harness.now)
    assert not call.finished
    assert harness.connection.phase is Phase.READY


def test_a_batch_has_a_limited_number_of_records() -> None:
    harness = Harness(A)
    for _ in range(BATCH_RECORDS_MAX + 1):
        harness.call()
    harness.connect()
    assert len(harness.sent()) == BATCH_RECORDS_MAX
    assert len(harness.sent()) == 1


def test_a_batch_has_a_limited_size() -> None:
    """Nodes refuse more than BATCH_BYTES_MAX. A batch may have exactly that size."""
    harness = Harness(A)
    half = b"x" * (BATCH_BYTES_MAX // 2 - 16)
    for _ in range(3):
        harness.call(payload=half)
    harness.connect()
    first, second = harness.core.next_batch(), harness.core.next_batch()
    assert len(first) == BATCH_BYTES_MAX
    assert len(second) == BATCH_BYTES_MAX // 2


def test_a_request_that_does_not_fit_into_a_batch_is_refused() -> None:
    """Before the first Hello it waits, because the node may allow it."""
    harness = Harness(A)
    early = harness.call(payload=b"x" * (BATCH_BYTES_MAX - 15))
    small = harness.call(payload=b"y")
    assert not early.finished
    harness.connect()
    assert [record.payload for record in harness.sent()] == [b"y"]
    assert ended(early) is errors.RequestTooLarge
    assert not small.finished
    assert ended(harness.call(payload=b"x" * (BATCH_BYTES_MAX - 15))) is errors.RequestTooLarge


def test_a_node_may_allow_a_request_that_is_larger_than_a_batch() -> None:
    """--max-request-bytes. It travels alone."""
    harness = Harness(A)
    small, large = b"y", b"x" * (BATCH_BYTES_MAX + 1)
    for payload in (small, large, small):
        harness.call(payload=payload)
    harness.connect(request_bytes_max=2 * BATCH_BYTES_MAX)
    assert [len(harness.core.next_batch()) for _ in range(3)] == [17, 16 + len(large), 17]


def test_a_batch_that_zeromq_does_not_accept_is_sent_later_in_the_same_order() -> None:
    harness = Harness(A)
    calls = [harness.call(payload=bytes([i])) for i in range(3)]
    harness.connect()
    harness.core.requeue(harness.core.next_batch())
    harness.call(payload=b"\3")
    assert [record.payload for record in harness.sent()] == [b"\0", b"\1", b"\2", b"\3"]
    assert not any(call.finished for call in calls)


def test_a_hello_that_zeromq_does_not_accept_is_sent_again() -> None:
    harness = Harness(A)
    harness.call()
    connection = harness.dial()
    harness.core.connected(connection, harness.now)
    harness.core.requeue(harness.core.next_batch())
    (hello,) = harness.sent()
    assert hello.method == Method.HELLO


# ---- the connection goes


def test_a_sent_write_is_ambiguous_when_the_connection_is_lost() -> None:
    """The node may have received it, so sending it again could do it twice."""
    harness = Harness(A, B)
    call = harness.call()
    harness.connect()
    harness.sent()
    harness.lose()
    assert ended(call) is errors.ConnectionLost
    assert harness.core.load == 0


def test_an_unsent_write_goes_to_another_endpoint() -> None:
    harness = Harness(A, B)
    harness.call()
    harness.connect()
    harness.sent()
    waiting = harness.call(payload=b"w")
    harness.lose()
    assert harness.connect().endpoint == B
    assert [record.payload for record in harness.sent()] == [b"w"]
    assert not waiting.finished


def test_sent_reads_are_retried_elsewhere_in_order_and_before_new_calls() -> None:
    harness = Harness(A, B)
    reads = [harness.read() for _ in range(2)]
    harness.connect()
    first = harness.sent()
    later = harness.call(payload=b"later")
    harness.lose()
    assert harness.connect().endpoint == B
    again = harness.sent()
    assert [record.method for record in again] == [Method.RANGE, Method.RANGE, Method.PUT]
    assert {record.id for record in first}.isdisjoint(record.id for record in again), "ids are never used twice"
    for record in again:
        harness.answer(record, b"ok")
    assert [call.reply for call in (*reads, later)] == [b"ok"] * 3


def test_an_answer_over_a_lost_connection_is_ignored() -> None:
    """The id of the first attempt is unknown on the second connection."""
    harness = Harness(A, B)
    call = harness.read()
    harness.connect()
    (old,) = harness.sent()
    harness.lose()
    harness.connect()
    harness.sent()
    harness.answer(old, b"stale")
    assert not call.finished


def test_without_a_node_calls_wait_until_their_deadline_and_end_as_unreachable() -> None:
    harness = Harness(A)
    call = harness.call(timeout=3)
    tries = 0
    while not call.finished:
        if harness.core.opening:
            tries += 1
            harness.core.opening.clear()
            harness.lose(reason="connection refused")
        harness.advance(0.01)
        assert harness.now < 104
    assert ended(call) is errors.Unreachable
    assert call.error is not None
    assert "tcp://a:1: connection refused" in call.error.text
    assert 4 <= tries <= 15, "it rests longer and longer, a second at most"


def test_after_an_endpoint_that_does_not_answer_the_next_is_tried() -> None:
    """Hello has DIAL_SECONDS from the end of the handshake."""
    harness = Harness(A, B)
    harness.call()
    connection = harness.dial()
    harness.advance(DIAL_SECONDS / 2)
    harness.core.connected(connection, harness.now)
    harness.sent()
    harness.advance(DIAL_SECONDS / 2)
    assert harness.core.closing == []
    harness.advance(DIAL_SECONDS / 2)
    assert harness.core.closing == [connection]
    assert harness.connect().endpoint == B


def test_an_idle_client_reconnects_only_for_the_next_call() -> None:
    harness = Harness(A)
    harness.call()
    harness.connect()
    harness.answer(harness.sent()[0])
    harness.lose()
    harness.advance(60)
    assert harness.core.opening == []
    harness.call()
    assert harness.dial().endpoint == A


def test_a_restarted_node_is_found_quickly() -> None:
    """After a restart, a client with one endpoint waits a few hundredths of a second, not the longest backoff."""
    harness = Harness(A)
    harness.call()
    harness.connect()
    harness.answer(harness.sent()[0])
    harness.lose()
    begun = harness.now
    harness.call()
    while not harness.core.opening:
        harness.advance(0.005)
    assert harness.now - begun <= 0.06


# ---- time


def test_a_write_whose_deadline_passes_after_it_was_sent_is_ambiguous() -> None:
    harness = Harness(A)
    call = harness.call(timeout=2)
    harness.connect()
    (record,) = harness.sent()
    harness.advance(1.99)
    assert not call.finished
    harness.advance(0.01)
    assert ended(call) is errors.DeadlineExceeded
    harness.answer(record, b"too late")
    assert call.error is not None
    assert call.reply == b""
    assert len(harness.finished()) == 1


def test_a_call_whose_deadline_passes_before_it_was_sent_is_unreachable() -> None:
    harness = Harness(A)
    call = harness.call(timeout=1)
    harness.dial()
    harness.advance(1)
    assert ended(call) is errors.Unreachable
    assert isinstance(call.error, errors.Unavailable)


def test_an_overdue_call_is_not_sent() -> None:
    harness = Harness(A)
    late, fine = harness.call(payload=b"late", timeout=1), harness.call(payload=b"fine", timeout=9)
    harness.dial()
    connection = harness.connection
    harness.advance(1)
    harness.core.connected(connection, harness.now)
    (hello,) = harness.sent()
    harness.answer(hello, pb.HelloResponse(header=pb.ResponseHeader(cluster_id=7), protocol=1).SerializeToString())
    assert [record.payload for record in harness.sent()] == [b"fine"]
    assert late.finished
    assert not fine.finished


def test_each_call_has_its_own_deadline() -> None:
    harness = Harness(A)
    calls = {timeout: harness.call(timeout=timeout) for timeout in (3, 1, 2)}
    harness.connect()
    harness.sent()
    for second in (1, 2, 3):
        harness.advance(1)
        assert [timeout for timeout, call in calls.items() if call.finished] == [t for t in (3, 1, 2) if t <= second]


def test_an_answer_that_arrived_counts_even_if_it_is_read_after_the_deadline() -> None:
    """A program that was stopped for a while gets its answers: the transport receives before it calls tick()."""
    harness = Harness(A)
    call = harness.call(timeout=1)
    harness.connect()
    (record,) = harness.sent()
    harness.now += 10
    harness.answer(record, b"there")
    harness.core.tick(harness.now)
    assert call.reply == b"there"
    assert call.error is None


def test_a_cancelled_call_is_not_sent_and_does_not_succeed() -> None:
    harness = Harness(A)
    call = harness.call(payload=b"gone")
    harness.core.cancel(call)
    harness.call(payload=b"stays")
    harness.connect()
    assert [record.payload for record in harness.sent()] == [b"stays"]
    assert ended(call) is errors.Ambiguous


# ---- nodes that answer and do not serve


def test_a_read_that_a_node_cannot_answer_is_retried_elsewhere() -> None:
    harness = Harness(A, B)
    call = harness.read()
    first = harness.connect()
    harness.answer(harness.sent()[0], errors.NoLeader())
    assert not call.finished
    assert harness.core.current is None, "another endpoint is worth a try"
    assert harness.core.closing == [first], "nothing is owed on the old one"
    harness.advance(0.05)
    harness.connect()
    assert harness.connection.endpoint == B
    harness.answer(harness.sent()[0], b"here")
    assert (call.reply, call.error) == (b"here", None)


def test_a_read_that_no_node_can_answer_ends_with_the_nodes_error() -> None:
    harness = Harness(A)
    call = harness.read(timeout=2)
    harness.connect()
    while not call.finished:
        for record in harness.sent():
            harness.answer(record, errors.NoLeader())
        harness.advance(0.01)
        assert harness.now < 103
    assert ended(call) is errors.NoLeader


def test_a_write_that_etcd_refuses_for_now_is_not_retried() -> None:
    """The caller decides. A response to Hello without a name, a version or sessions stands for etcd."""
    for error in (errors.NoLeader(), errors.TooManyRequests(), errors.TimedOut()):
        harness = Harness(A, B)
        call = harness.call()
        harness.connect()
        harness.answer(harness.sent()[0], error)
        assert ended(call) is type(error)
        assert harness.core.load == 0


def test_a_draining_connection_keeps_its_pending_calls() -> None:
    """New calls go elsewhere, but the node may still answer the calls it has."""
    harness = Harness(A, B)
    slow, refused = harness.call(payload=b"slow"), harness.call(payload=b"refused")
    old = harness.connect()
    slow_record, refused_record = harness.sent()
    harness.answer(refused_record, errors.NoLeader())
    assert refused.finished
    assert old.phase is Phase.DRAINING
    harness.call(payload=b"new")
    harness.advance(0.05)
    assert harness.connect().endpoint == B
    assert [record.payload for record in harness.sent()] == [b"new"]
    harness.answer(slow_record, b"done", old)
    assert slow.reply == b"done"
    assert harness.core.closing == [old]


def test_a_node_that_stops_gets_no_new_calls_and_answers_the_old_ones() -> None:
    """It sends an empty answer to no call (docs/internals/protocol.md)."""
    harness = Harness(A, B)
    call = harness.call()
    old = harness.connect()
    (record,) = harness.sent()
    harness.core.received(old, wire.encode(0, Kind.REPLY, 0, 0, b""), harness.now)
    assert (old.phase, call.finished) == (Phase.DRAINING, False)
    harness.answer(record, b"done", old)
    assert call.reply == b"done"
    assert harness.core.closing == [old]


def test_a_draining_connection_that_is_lost_leaves_its_writes_ambiguous() -> None:
    harness = Harness(A, B)
    slow, refused = harness.call(), harness.call()
    old = harness.connect()
    _, record = harness.sent()
    harness.answer(record, errors.NoLeader())
    harness.lose(old)
    assert ended(refused) is errors.NoLeader
    assert ended(slow) is errors.ConnectionLost


def test_after_a_missed_deadline_new_calls_go_to_another_node() -> None:
    """A hanging process keeps its connection alive, because another thread answers ZeroMQ's heartbeats."""
    harness = Harness(A, B)
    harness.call(timeout=2)
    harness.connect()
    harness.sent()
    harness.advance(2)
    harness.call()
    assert harness.dial().endpoint == B


def test_short_deadlines_only_count_if_several_pass_in_a_row() -> None:
    harness = Harness(A, B)
    connection = None
    for _ in range(SUSPECT_CALLS - 1):
        harness.call(timeout=0.1)
        connection = connection or harness.connect()
        harness.sent()
        harness.advance(0.1)
    harness.call(timeout=0.1)
    harness.answer(harness.sent()[0])
    assert harness.core.current is connection
    for _ in range(SUSPECT_CALLS):
        assert harness.core.current is connection
        harness.call(timeout=0.1)
        harness.sent()
        harness.advance(0.1)
    assert harness.core.current is None


def test_with_one_endpoint_a_client_stays_with_it() -> None:
    harness = Harness(A)
    harness.call(timeout=2)
    connection = harness.connect()
    harness.sent()
    harness.advance(2)
    harness.call()
    harness.advance(1)
    assert harness.core.current is connection


# ---- Hello


def test_a_client_learns_endpoints_from_hello() -> None:
    harness = Harness(A)
    harness.call()
    harness.connect(members=(A, B))
    harness.sent()
    harness.lose()
    harness.call()
    assert harness.dial().endpoint == B


def test_without_discovery_only_the_listed_endpoints_are_used() -> None:
    harness = Harness(A, discover=False)
    harness.call()
    harness.connect(members=(A, B))
    harness.sent()
    harness.lose()
    harness.call()
    harness.advance(1)
    assert harness.dial().endpoint == A


def test_unreachable_addresses_are_not_learned() -> None:
    """A node may name an "any" address like 0.0.0.0, or nonsense."""
    harness = Harness(A)
    harness.call()
    harness.connect(members=("tcp://0.0.0.0:2381", "tcp://*:2381", "tcp://[::]:2381", "", "rubbish", "tcp://b", C))
    assert list(harness.core.endpoints) == [A, "tcp://rubbish:2381", "tcp://b:2381", C]


def test_a_version_mismatch_with_every_node_is_an_error_at_once() -> None:
    harness = Harness(A)
    call = harness.call()
    connection = harness.dial()
    harness.core.connected(connection, harness.now)
    harness.answer(
        harness.sent()[0], errors.VersionMismatch("kvorum: protocol version not supported: 1, this server speaks 2")
    )
    harness.advance(0)
    assert call.finished
    assert isinstance(call.error, errors.Refused)
    assert "this server speaks 2" in call.error.text
    harness.advance(2)
    call = harness.call()
    harness.connect()
    harness.answer(harness.sent()[0], b"upgraded")
    assert call.reply == b"upgraded"


def test_a_version_mismatch_with_one_node_is_no_error() -> None:
    harness = Harness(A, B)
    call = harness.call()
    connection = harness.dial()
    harness.core.connected(connection, harness.now)
    harness.answer(harness.sent()[0], errors.VersionMismatch())
    assert harness.connect().endpoint == B
    harness.answer(harness.sent()[0])
    assert ended(call) is None


def test_an_endpoint_of_another_cluster_gets_no_calls() -> None:
    """Another cluster's node can take over a port. Hello shows that."""
    harness = Harness(A, B)
    harness.call()
    harness.connect(cluster=7)
    harness.answer(harness.sent()[0])
    harness.lose()
    call = harness.call()
    stranger = harness.connect(cluster=8)
    assert stranger.phase is Phase.CLOSED
    assert not call.finished
    harness.advance(0.05)
    harness.connect(cluster=7)
    harness.answer(harness.sent()[0], b"home")
    assert call.reply == b"home"


# ---- garbage


@pytest.mark.parametrize(
    "garbage",
    [
        b"x",
        b"\0" * 15,
        wire.encode(Method.PUT, Kind.REPLY, 0, 2, b"abc")[:-1],
        wire.encode(Method.PUT, Kind.CALL, 0, 2, b""),
        wire.encode(Method.PUT, Kind.STREAM_MESSAGE, 0, 2, b""),
        wire.encode(Method.RANGE, Kind.REPLY, 0, 2, b""),
        wire.HEADER.pack(0xFFFFFFFF, Method.PUT, Kind.REPLY, 0, 2),
        wire.encode(0, Kind.REPLY, errors.Code.INTERNAL, 0, b"kvorum: batch breaks off"),
    ],
    ids=["a byte", "half a header", "half a payload", "a call", "a stream", "another method", "endless", "no call's"],
)
def test_garbage_ends_the_connection_and_its_writes_are_ambiguous(garbage: bytes) -> None:
    harness = Harness(A, B)
    call = harness.call()
    connection = harness.connect()
    (record,) = harness.sent()
    assert record.id == 2, "the garbage below speaks of it"
    harness.core.received(connection, garbage, harness.now)
    assert ended(call) is errors.ConnectionLost
    assert harness.core.closing == [connection]
    harness.call()
    assert harness.connect().endpoint == B


def test_answers_before_garbage_count() -> None:
    harness = Harness(A)
    good, bad = harness.call(), harness.call()
    harness.connect()
    first, _ = harness.sent()
    harness.core.received(harness.connection, reply(first, b"yes") + b"junk", harness.now)
    assert good.reply == b"yes"
    assert ended(bad) is errors.ConnectionLost


def test_an_error_text_that_is_not_utf8_is_shown_as_far_as_possible() -> None:
    harness = Harness(A)
    call = harness.call()
    harness.connect()
    (record,) = harness.sent()
    harness.core.received(
        harness.connection, wire.encode(Method.PUT, Kind.REPLY, 3, record.id, b"caf\xe9"), harness.now
    )
    assert isinstance(call.error, errors.Refused)
    assert call.error.text == "caf\ufffd"


def test_a_malformed_answer_to_hello_is_a_failed_connection() -> None:
    harness = Harness(A, B)
    harness.call()
    connection = harness.dial()
    harness.core.connected(connection, harness.now)
    harness.answer(harness.sent()[0], b"\xff\xff\xff")
    assert connection.phase is Phase.CLOSED
    assert harness.connect().endpoint == B


# ---- the end


def test_closing_ends_every_call_as_unreachable_or_ambiguous() -> None:
    harness = Harness(A)
    left = harness.call()
    harness.connect()
    harness.sent()
    queued = harness.call()
    harness.core.end(harness.now, "the client was closed")
    assert ended(left) is errors.ConnectionLost
    assert ended(queued) is errors.Unreachable
    assert harness.core.load == 0
