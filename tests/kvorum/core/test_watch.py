"""Watches over connections that come and go: every event once, in order, or an error saying why (kvorum.core.watch).

The guarantees are etcd's: ordered, unique, reliable, atomic, resumable, bookmarkable (api guarantees of Watch).
"""

from __future__ import annotations

import struct

import pytest

from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.core.channel import DIAL_SECONDS, NEVER
from kvorum.core.watch import BACKLOG_BYTES_MAX, State, Watch
from kvorum.core.watch_channel import IDLE_SECONDS, PROBE_AFTER_SECONDS, PROBE_TIMEOUT_SECONDS
from kvorum.results import DeleteEvent, PutEvent, WatchResponse
from kvorum.wire import Kind, Method
from tests.kvorum.watch_harness import CLUSTER, Harness, events, header, revisions

# ---- the ordinary way


def test_a_watch_opens_a_stream_and_delivers_its_events() -> None:
    harness = Harness()
    harness.add(Watch(b"k", b"l", prev_kv=True, filters=["noput"]))
    harness.connect()
    opened, *_ = records = harness.sent()
    assert (opened.method, opened.kind) == (Method.WATCH, Kind.STREAM_OPEN)
    assert pb.WatchStreamOptions.FromString(opened.payload) == pb.WatchStreamOptions(require_leader=True, chunks=True)
    asked = pb.WatchRequest.FromString(records[1].payload).create_request
    assert (records[1].id, asked.key, asked.range_end, asked.prev_kv) == (opened.id, b"k", b"l", True)
    assert list(asked.filters) == [pb.WatchCreateRequest.NOPUT]
    harness.say_created(opened.id)
    response = events(11)
    response.events.add(type=pb.Event.DELETE, kv=pb.KeyValue(key=b"k", mod_revision=11)).prev_kv.value = b"old"
    harness.say(opened.id, response)
    created, given = harness.given()
    assert created is None
    assert isinstance(given, WatchResponse)
    put, deleted = given.events
    assert isinstance(put, PutEvent)
    assert isinstance(deleted, DeleteEvent)
    assert (put.value, put.prev_kv, deleted.prev_value) == (b"11", None, b"old")
    assert given.revision == 11


def test_many_watches_share_a_connection() -> None:
    harness = Harness()
    watches = [harness.add(Watch(b"%d" % i)) for i in range(3)]
    harness.connect()
    streams = {
        pb.WatchRequest.FromString(record.payload).create_request.key: record.id
        for record in harness.sent()
        if record.kind == Kind.STREAM_MESSAGE
    }
    later = harness.add(Watch(b"later"))
    stream, _ = harness.created()
    for i in range(3):
        harness.say_created(streams[b"%d" % i])
    harness.say_created(stream)
    harness.core.deliveries.clear()
    harness.say(streams[b"1"], events(11))
    harness.say(stream, events(12))
    assert [given.watch for given in harness.core.deliveries] == [watches[1], later]


def test_fragments_of_a_revision_are_delivered_together() -> None:
    """W4, atomic: fragments of one response are joined by the client."""
    harness = Harness()
    stream = harness.live(Watch(b"k"))
    harness.say(stream, events(11, fragment=True))
    harness.say(stream, events(11, fragment=True))
    assert harness.given() == []
    harness.say(stream, events(11))
    (given,) = harness.given()
    assert revisions(given) == [11, 11, 11]


def test_progress_is_delivered_only_if_the_watch_wants_it() -> None:
    harness = Harness()
    stream = harness.live(Watch(b"k"))
    harness.say(stream, pb.WatchResponse(header=header(20)))
    assert harness.given() == []
    harness = Harness()
    stream = harness.live(Watch(b"k", progress_notify=True))
    harness.say(stream, pb.WatchResponse(header=header(20)))
    (given,) = harness.given()
    assert isinstance(given, WatchResponse)
    assert (given.events, given.revision) == ((), 20)


def test_a_progress_request_is_answered_once() -> None:
    """etcd's RequestProgress: a response without events, also without progress_notify."""
    harness = Harness()
    stream = harness.live(Watch(b"k"))
    harness.core.request_progress(harness.now)
    (asked,) = harness.sent()
    assert asked.id == stream
    assert pb.WatchRequest.FromString(asked.payload).HasField("progress_request")
    harness.say(stream, events(11))
    harness.say(stream, pb.WatchResponse(header=header(20), watch_id=-1))
    harness.say(stream, pb.WatchResponse(header=header(21)))
    first, second = harness.given()
    assert isinstance(first, WatchResponse)
    assert isinstance(second, WatchResponse)
    assert revisions(first) == [11]
    assert (second.events, second.revision) == ((), 20)


def test_a_progress_request_outlives_the_connection() -> None:
    harness = Harness()
    harness.live(Watch(b"k"))
    harness.core.request_progress(harness.now)
    harness.lose()
    harness.connect()
    stream, _ = harness.created()
    harness.say_created(stream, 15)
    assert [pb.WatchRequest.FromString(record.payload).WhichOneof("request_union") for record in harness.sent()] == [
        "progress_request"
    ]
    harness.say(stream, pb.WatchResponse(header=header(20), watch_id=-1))
    assert [given.revision for given in harness.given() if isinstance(given, WatchResponse)] == [20]


def test_a_subscribed_watch_gets_its_progress_with_the_next_publication() -> None:
    harness = Harness()
    harness.add(Watch(b"k"))
    connection = harness.connect()
    stream, _ = harness.created()
    topic = bytes(16)
    harness.say(stream, pb.WatchResponse(header=header(10), created=True, topic=topic, broadcast="tcp://n1:3"))
    harness.core.published(connection, struct.pack("<16sQQ", topic, 5, 10), harness.now)
    harness.core.request_progress(harness.now)
    assert harness.given() == [None]
    for last in (12, 14):
        harness.core.published(connection, struct.pack("<16sQQ", topic, 11, last), harness.now)
    (told,) = harness.given()
    assert isinstance(told, WatchResponse)
    assert (told.events, told.revision, told.header.cluster_id) == ((), 12, CLUSTER)


# ---- resuming


def test_a_watch_resumes_after_its_last_delivered_revision() -> None:
    """W5: a new watch from last revision + 1, at any member, continues exactly."""
    harness = Harness()
    watch = Watch(b"k")
    stream = harness.live(watch)
    harness.say(stream, events(11, 12))
    harness.lose()
    harness.connect()
    stream, asked = harness.created()
    assert asked.start_revision == 13
    harness.say_created(stream, 15)
    harness.say(stream, events(13))
    assert [revisions(given) for given in harness.given() if given is not None] == [[11, 12], [13]]


def test_a_watch_without_events_resumes_from_its_creation() -> None:
    """Otherwise events that happen while it is not connected would be lost."""
    harness = Harness()
    harness.live(Watch(b"k"), revision=10)
    harness.lose()
    harness.connect()
    assert harness.created()[1].start_revision == 11


def test_progress_moves_the_revision_to_resume_from() -> None:
    """A watch without events must not fall behind the compaction."""
    harness = Harness()
    stream = harness.live(Watch(b"k"))
    harness.say(stream, pb.WatchResponse(header=header(1000)))
    harness.lose()
    harness.connect()
    assert harness.created()[1].start_revision == 1001


def test_an_incomplete_revision_is_dropped_with_its_connection() -> None:
    harness = Harness()
    stream = harness.live(Watch(b"k"))
    harness.say(stream, events(11, fragment=True))
    harness.lose()
    harness.connect()
    stream, asked = harness.created()
    assert asked.start_revision == 11
    harness.say_created(stream)
    harness.say(stream, events(11))
    assert [revisions(given) for given in harness.given() if given is not None] == [[11]]


def test_messages_of_a_closed_stream_are_ignored() -> None:
    harness = Harness()
    old = harness.live(Watch(b"k"))
    harness.lose()
    harness.connect()
    stream, _ = harness.created()
    assert stream != old
    harness.say(old, events(11))
    assert harness.given() == []


def test_a_start_in_the_future_is_kept() -> None:
    harness = Harness()
    harness.live(Watch(b"k", start_revision=500), revision=10)
    harness.lose()
    harness.connect()
    assert harness.created()[1].start_revision == 500


# ---- ends


def test_a_cancelled_watch_closes_its_stream_and_delivers_nothing_more() -> None:
    harness = Harness()
    watch = Watch(b"k")
    stream = harness.live(watch)
    harness.sent()
    harness.core.cancel(watch, harness.now)
    (closed,) = harness.sent()
    assert (closed.kind, closed.id) == (Kind.STREAM_CLOSE, stream)
    harness.say(stream, events(11))
    assert harness.given() == []
    harness.lose()
    assert harness.core.opening == []


def test_compaction_past_the_watch_ends_it_with_the_compact_revision() -> None:
    """As in etcd: created, then canceled with compact_revision and without a reason."""
    harness = Harness()
    watch = Watch(b"k", start_revision=3)
    stream = harness.live(watch)
    harness.say(stream, pb.WatchResponse(canceled=True, compact_revision=8))
    (error,) = harness.given()
    assert isinstance(error, errors.Compacted)
    assert error.compact_revision == 8
    assert watch.state is State.OVER


def test_a_refused_watch_ends_with_the_reason() -> None:
    harness = Harness()
    harness.add(Watch(b"k"))
    harness.connect()
    stream, _ = harness.created()
    refused = pb.WatchResponse(header=header(10), watch_id=-1, created=True, canceled=True, cancel_reason="no way")
    harness.say(stream, refused)
    (error,) = harness.given()
    assert isinstance(error, errors.Refused)
    assert error.text == "no way"


def test_a_permission_error_keeps_its_code() -> None:
    """The reason is the text of a gRPC error, which clientv3 parses, too."""
    harness = Harness()
    stream = harness.live(Watch(b"k"))
    reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    harness.say(stream, pb.WatchResponse(canceled=True, cancel_reason=reason))
    (error,) = harness.given()
    assert isinstance(error, errors.Refused)
    assert (error.code, error.text) == (errors.Code.PERMISSION_DENIED, "etcdserver: permission denied")


def test_a_refusal_on_one_stream_ends_only_its_watch() -> None:
    harness = Harness()
    stream = harness.live(Watch(b"k"))
    harness.close(stream, errors.Unimplemented("unknown method 7"))
    (error,) = harness.given()
    assert isinstance(error, errors.Refused)
    assert harness.core.current is not None


def test_a_watch_moves_when_its_node_cannot_serve() -> None:
    harness = Harness(nodes=2)
    stream = harness.live(Watch(b"k"))
    assert harness.core.current is not None
    first = harness.core.current.endpoint
    harness.close(stream, errors.Stopped())
    assert harness.given() == []
    assert harness.connect().endpoint != first
    assert harness.created()[1].start_revision == 11


# ---- what cannot be


@pytest.mark.parametrize(
    "options",
    [
        {"start_revision": -1},
        {"filters": ["nothing"]},
        {"range_end": b"k"},
        {"range_end": b"a"},
    ],
)
def test_an_invalid_watch_is_refused_before_it_is_sent(options: dict[str, object]) -> None:
    with pytest.raises(ValueError, match=r"negative|filter|range"):
        Watch(b"k", **options)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "garbage",
    [
        b"x",
        wire.encode(Method.PUT, Kind.STREAM_MESSAGE, 0, 1, b""),
        wire.encode(Method.WATCH, Kind.REPLY, 0, 1, b""),
        wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, b"\xff\xff"),
        wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, b"abc")[:-1],
    ],
    ids=["a byte", "another method", "a reply", "no message", "half a payload"],
)
def test_after_garbage_the_watch_continues_at_another_node(garbage: bytes) -> None:
    harness = Harness(nodes=2)
    stream = harness.live(Watch(b"k"))
    assert stream == 1
    assert harness.core.current is not None
    first = harness.core.current.endpoint
    harness.core.received(harness.core.current, garbage, harness.now)
    assert harness.given() == []
    assert harness.connect().endpoint != first
    assert harness.created()[1].start_revision == 11


def test_a_watch_leaves_a_node_of_another_cluster() -> None:
    """Its revisions belong to another history."""
    harness = Harness(nodes=2)
    harness.add(Watch(b"k"))
    harness.connect()
    stream, _ = harness.created()
    harness.say(stream, pb.WatchResponse(header=pb.ResponseHeader(cluster_id=8, revision=10), created=True))
    assert harness.given() == []
    harness.connect()
    assert harness.created()[1].start_revision == 0


# ---- time


def test_after_a_node_that_does_not_answer_the_next_is_tried() -> None:
    harness = Harness(nodes=2)
    harness.add(Watch(b"k"))
    harness.advance(0)
    (connection,) = harness.core.opening
    harness.core.opening.clear()
    harness.advance(DIAL_SECONDS)
    assert harness.core.closing == [connection]
    assert harness.connect().endpoint != connection.endpoint


def test_a_quiet_node_is_probed_and_left_if_it_does_not_answer() -> None:
    """A hanging process keeps its connection alive, so its watches would wait for ever."""
    harness = Harness(nodes=2)
    harness.live(Watch(b"k"))
    harness.sent()
    assert harness.core.current is not None
    connection = harness.core.current
    harness.core.received(connection, b"", harness.now)
    harness.advance(PROBE_AFTER_SECONDS)
    (asked,) = [record for record in harness.sent() if record.id == connection.probe_stream]
    assert pb.WatchRequest.FromString(asked.payload).HasField("progress_request")
    harness.say(asked.id, pb.WatchResponse(header=header(10), watch_id=-1))
    harness.advance(PROBE_AFTER_SECONDS)
    assert [record.id for record in harness.sent()].count(connection.probe_stream) == 1
    assert harness.core.current is connection
    harness.advance(PROBE_TIMEOUT_SECONDS)
    assert harness.core.current is not connection
    assert harness.given() == []


def test_a_node_that_is_silent_after_the_handshake_is_left() -> None:
    harness = Harness(nodes=2)
    harness.add(Watch(b"k"))
    connection = harness.connect()
    harness.advance(PROBE_TIMEOUT_SECONDS)
    assert harness.core.current is not connection


def test_without_a_working_node_hello_is_needed_again() -> None:
    """The cluster may have moved to other addresses."""
    harness = Harness(nodes=1)
    harness.add(Watch(b"k"))
    assert not harness.core.needs_endpoints
    harness.advance(0)
    harness.core.opening.clear()
    harness.lose()
    assert harness.core.needs_endpoints
    moved = [pb.Endpoint(member_id=9, watch="tcp://moved:2")]
    harness.core.learn(pb.HelloResponse(header=pb.ResponseHeader(cluster_id=CLUSTER), members=moved), "tcp://n1:1")
    harness.core.opening.clear()
    harness.core.closing.clear()
    if harness.core.current is not None:
        harness.lose()
    seen = {harness.core.opening[-1].endpoint} if harness.core.opening else {harness.connect().endpoint}
    assert seen <= {"tcp://moved:2", "tcp://n1:2"}
    assert "tcp://moved:2" in list(harness.core.endpoints)


def test_without_discovery_only_the_connected_member_is_used() -> None:
    harness = Harness(nodes=0)
    members = [pb.Endpoint(member_id=i, watch=f"tcp://n{i}:2") for i in (1, 2, 3)]
    hello = pb.HelloResponse(header=pb.ResponseHeader(member_id=2), members=members)
    harness.core.learn(hello, "tcp://n2:1", others=False)
    assert list(harness.core.endpoints) == ["tcp://n2:2"]


def test_a_watch_address_without_a_host_gets_the_host_of_the_endpoint() -> None:
    """The node listens on an "any" or a loopback address. The host of the endpoint reaches it."""
    harness = Harness(nodes=0)
    members = [pb.Endpoint(member_id=1, watch="tcp://0.0.0.0:2"), pb.Endpoint(member_id=2, watch="tcp://127.0.0.1:2")]
    hello = pb.HelloResponse(header=pb.ResponseHeader(member_id=1), members=members)
    harness.core.learn(hello, "tcp://db1:2381")
    assert list(harness.core.endpoints) == ["tcp://db1:2"]


def test_an_idle_connection_is_closed_after_a_while() -> None:
    harness = Harness()
    watch = Watch(b"k")
    harness.live(watch)
    connection = harness.core.current
    assert connection is not None
    harness.core.cancel(watch, harness.now)
    for _ in range(int(IDLE_SECONDS) - 1):
        harness.advance(1)
        harness.core.received(connection, b"", harness.now)
    assert harness.core.current is connection
    harness.advance(1)
    assert harness.core.current is None
    assert harness.core.closing == [connection]
    assert harness.core.wake_at == NEVER


# ---- a slow reader


def test_the_watch_of_a_slow_reader_is_paused_and_resumes_where_it_stopped() -> None:
    harness = Harness()
    watch = Watch(b"k")
    stream = harness.live(watch)
    harness.sent()
    big = events(11)
    big.events[0].kv.value = b"x" * BACKLOG_BYTES_MAX
    harness.say(stream, big)
    (closed,) = harness.sent()
    assert (closed.kind, closed.id) == (Kind.STREAM_CLOSE, stream)
    harness.say(stream, events(12))
    assert len(harness.core.deliveries) == 1
    harness.core.caught_up(watch, harness.now)
    watch.read_bytes = watch.delivered_bytes
    stream, asked = harness.created()
    assert asked.start_revision == 12
    harness.say_created(stream, 13)
    harness.say(stream, events(12, 13))
    assert revisions(harness.given()[-1]) == [12, 13]


def test_a_paused_watch_stays_paused_on_a_new_connection() -> None:
    harness = Harness()
    watch = Watch(b"k")
    stream = harness.live(watch)
    other = harness.add(Watch(b"other"))
    big = events(11)
    big.events[0].kv.value = b"x" * BACKLOG_BYTES_MAX
    harness.say(stream, big)
    harness.sent()
    harness.lose()
    harness.connect()
    assert harness.created()[1].key == b"other"
    assert watch.state is State.PAUSED
    assert other.state is State.OPENING
