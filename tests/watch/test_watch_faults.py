"""Rare paths of the watch process: restarts of apply, full queues, and its limits on memory."""

from __future__ import annotations

import random

import pytest

import storage.mvcc.range_tombstones
from cluster.apply.watch_feed import WatchFeed
from cluster.ipc.message_types import Progress, Rules, Tick, WatchAttach, WatchLost
from cluster.ipc.subscribers import Subscription
from cluster.serving import budget, connection, intake, outbox
from cluster.watch import broadcast, catch_up
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.core.watch import Watch
from kvorum.wire import Kind, Method
from storage.keyspace import Keyspace
from storage.sizes.memory import SIZES
from storage.state import auth
from tests.support.memory_engine import MemoryEngine
from tests.support.sizes import scale_budget
from tests.watch.broadcast_world import BroadcastWorld, Subscriber
from tests.watch.harness import World

PROGRESS = pb.WatchRequest(progress_request=pb.WatchProgressRequest()).SerializeToString()


def record(kind: Kind, stream: int, payload: bytes = b"") -> bytes:
    return wire.encode(Method.WATCH, kind, 0, stream, payload)


def create(stream: int, **fields: object) -> bytes:
    request = pb.WatchRequest(create_request=pb.WatchCreateRequest(**fields))  # type: ignore[arg-type]
    return record(Kind.STREAM_MESSAGE, stream, request.SerializeToString())


def closes(world: World, identity: bytes) -> list[tuple[int, int]]:
    """(stream, status) of each stream that the node has ended."""
    return [(one.id, one.status) for one in world.inbox.get(identity, []) if one.kind == Kind.STREAM_CLOSE]


def events(world: World, identity: bytes) -> list[pb.Event]:
    return [event for response in world.responses(identity) for event in response.events]


# ---- the session with apply


def test_headers_do_not_fall_while_a_restarted_apply_process_replays(world: World) -> None:
    world.watch(b"c", key=b"k", progress_notify=True)
    world.stalled.add(b"c")
    for value in (b"1", b"2", b"3"):
        world.put(b"k", value)
    world.settle(1)
    world.keyspace, world.number = Keyspace(MemoryEngine()), 0
    world.feed = WatchFeed(world.keyspace, world.to_watch.append, first_session=1 << 32)
    world.put(b"k", b"1")
    world.settle(3)
    world.stalled.clear()
    world.settle(15)
    for value in (b"2", b"3"):
        world.put(b"k", value)
    world.feed.recovered(1)
    world.settle(3)
    assert {response.header.revision for response in world.responses(b"c")[1:]} == {4}
    assert [event.kv.value for event in events(world, b"c")] == [b"1", b"2", b"3"]


def test_higher_term_reaches_the_watch_process_at_once(world: World) -> None:
    world.watch(b"c", key=b"k")
    for term in (1, 2, 2):
        world.feed.term_changed(term)
    assert [item.term for item in world.to_watch if isinstance(item, Progress)] == [2]


def test_prev_kv_watch_waits_for_the_session_that_has_previous_values(world: World) -> None:
    """Apply is slow, so two attach requests are in flight, and only the second asks for previous values."""
    world.put(b"k", b"old")
    world.prompt = False
    world.watch(b"plain", key=b"k")
    world.watch(b"c", key=b"k", prev_kv=True, start_revision=3)
    world.to_watch.append(Tick())
    world.watchd.turn()
    first = world.to_apply.popleft()
    assert isinstance(first, WatchAttach)
    world.feed.handle(first, 1)
    world.watchd.turn()
    world.put(b"k", b"new")
    world.settle(3)
    assert [(event.kv.value, event.prev_kv.value) for event in events(world, b"c")] == [(b"new", b"old")]


def test_rules_for_a_stuck_watch_process_stay_within_the_window(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.watch(b"c", key=b"k")
    monkeypatch.setattr(SIZES, "change_window", 1000)
    monkeypatch.setattr(auth, "packed", lambda before, after: bytes(300))
    for _ in range(10):
        world.feed._rules = auth.Auth(on=True)
        world.feed._send_rules()
    assert [type(item) for item in world.to_watch] == [Rules, Rules, Rules, WatchLost]


def test_waiting_requests_are_bounded_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(budget, "SMALL_BYTES", 0)
    scale_budget(monkeypatch, 4 * 12_000)
    world = World(caught_up=False)
    for stream in (1, 2, 3):
        world.ask(b"c", record(Kind.STREAM_OPEN, stream), create(stream, key=bytes(1000)))
    assert closes(world, b"c") == [(3, errors.TooManyRequests.code)]
    world.feed.recovered(1)
    world.settle(2)
    world.ask(b"c", create(1, key=bytes(2000), prev_kv=True))  # waits for a new session
    assert [response.created for response in world.responses(b"c")] == [True] * 3


# ---- a client whose queue is full


def test_end_of_a_stream_is_sent_when_the_queue_has_room(world: World) -> None:
    world.watch(b"c", key=b"k")
    world.stalled.add(b"c")
    world.ask(b"c", record(Kind.STREAM_MESSAGE, 1, b"\xff"), create(1, key=b"k"))
    world.stalled.clear()
    world.settle(3)
    assert closes(world, b"c") == [(1, errors.Malformed.code)]


def test_end_of_a_stream_precedes_the_responses_of_a_new_one_with_its_id(world: World) -> None:
    world.stalled.add(b"c")
    world.ask(b"c", create(1, key=b"k"))
    world.watch(b"c", key=b"k")
    world.stalled.clear()
    world.settle(3)
    assert [one.kind for one in world.inbox[b"c"]] == [Kind.STREAM_CLOSE, Kind.STREAM_MESSAGE]


def test_too_many_requests_without_reading_end_only_their_stream(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """All etcd clients of a node share the gateway's connection."""
    scale_budget(monkeypatch, 1_000_000)
    world.watch(b"gateway", key=b"k")
    world.stall(b"gateway")
    world.ask(b"gateway", record(Kind.STREAM_OPEN, 2))
    sent = 0
    while len(world.watchd._clients.streams) == 2:
        world.ask(b"gateway", record(Kind.STREAM_MESSAGE, 2, PROGRESS))
        sent += 1
        assert sent < 1100
    world.put(b"k", b"v")
    world.stalled.clear()
    world.settle(3)
    assert [event.kv.value for event in events(world, b"gateway")] == [b"v"]
    assert closes(world, b"gateway") == [(99, errors.Code.NOT_FOUND), (2, errors.TooManyRequests.code)]
    assert world.watchd.budget.total.held == 0


def test_burst_of_watches_on_one_stream_survives_a_full_queue(world: World) -> None:
    world.watch(b"c", key=b"k")
    world.stalled.add(b"c")
    world.ask(b"c", create(1, key=b"k") * 1500)
    world.stalled.clear()
    world.settle(2)
    assert sum(response.created for response in world.responses(b"c")) == 1501


def test_client_that_reads_its_errors_late_gets_them_all(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(intake, "SLICE_RECORDS", 5)
    monkeypatch.setattr(budget, "SMALL_BYTES", 1000)
    world.addresses[b"late"], world.step_seconds, world.prompt = "10.0.0.1", 1, False
    world.stalled.add(b"late")
    world.ask(b"late", *[create(stream, key=b"k") for stream in range(100)])
    assert world.not_read == {b"late"}
    world.settle(50)
    world.stalled.clear()
    world.settle(3)
    assert closes(world, b"late") == [(stream, errors.Code.NOT_FOUND) for stream in range(100)]
    assert (world.not_read, world.watchd.budget.total.held) == (set(), 0)


def test_client_that_never_reads_its_errors_is_disconnected(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    scale_budget(monkeypatch, 4000)
    world.addresses[b"deaf"] = "10.0.0.1"
    world.stalled.add(b"deaf")
    for stream in range(100):
        world.ask(b"deaf", create(stream, key=b"k"))
        assert world.watchd.budget.total.held < SIZES.unread // 4 + 100
    assert (world.gone, world.watchd.metrics.clients_dropped.value) == ({b"deaf"}, 1)


def test_quiet_client_that_is_gone_is_found_without_sending_to_it(world: World) -> None:
    world.watch(b"c", key=b"k")
    world.gone.add(b"c")
    world.settle(connection.CHECK_TICKS + 1)
    assert not world.watchd._clients.watcher_count


# ---- broadcasts


def test_groups_end_with_the_session() -> None:
    """The next session may lack the previous values that a group wants, and an idle process must come to rest."""
    world = BroadcastWorld(random.Random(1))
    subscriber = Subscriber(world)
    world.subscribers[b"c"] = subscriber
    world.ask(b"c", record(Kind.STREAM_OPEN, 1), create(1, key=b"k", prev_kv=True, broadcast=True))
    topic = pb.WatchResponse.FromString(wire.decode(subscriber.stream[0])[0].payload).topic
    assert topic in world.watchd._groups.topics
    world.to_watch += [Subscription(topic, True), Subscription(topic, False)]
    world.ask(b"c", record(Kind.STREAM_CLOSE, 1))
    world.settle(2 * broadcast.GRACE_TICKS)
    assert world.watchd.unused
    assert topic not in world.watchd._groups.topics


def test_events_too_large_for_a_publication_come_by_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    """libzmq limits the queue of a stopped subscriber in messages, so their size must be limited."""
    monkeypatch.setattr(broadcast, "PUBLICATION_BYTES_MAX", 500)
    world, watch, sizes = BroadcastWorld(random.Random(1)), Watch(b"k"), list[int]()
    publish = world.published
    monkeypatch.setattr(world, "published", lambda frame: (sizes.append(len(frame)), publish(frame)))
    subscriber = Subscriber(world)
    subscriber.watch(watch)
    values = [b"small", bytes(600), b"small again", bytes(5000)]
    for value in (None, *values):
        if value is not None:
            world.put(b"k", value)
        for _ in range(10):
            subscriber.turn()
            world.settle(1)
    assert [event.kv.value for event in subscriber.given[watch]] == values
    assert broadcast.HEAD.size < max(sizes) < 600


# ---- revisions that delete very many keys


@pytest.fixture
def filled(world: World, monkeypatch: pytest.MonkeyPatch) -> World:
    """20 keys of 100 bytes under each of a/ and b/. Their deletion is a range tombstone."""
    monkeypatch.setattr(storage.mvcc.range_tombstones, "KEYS_MAX", 5)
    for number in range(40):
        world.put(b"%s/%02d" % (b"ab"[number % 2 :][:1], number), bytes(100))
    return world


def test_revision_beyond_the_limit_ends_only_the_watches_that_need_it_all(
    filled: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SIZES, "revision_events", 3500)
    filled.watch(b"all", key=b"a", range_end=b"c", prev_kv=True)
    filled.watch(b"keys", key=b"a", range_end=b"c")
    filled.watch(b"a", key=b"a", range_end=b"b", prev_kv=True)  # each of these two fits, both together do not
    filled.watch(b"b", key=b"b", range_end=b"c", prev_kv=True)
    filled.delete(b"a", b"c")
    filled.put(b"a/", b"next")
    filled.settle()
    assert [len(events(filled, name)) for name in (b"all", b"keys", b"a", b"b")] == [0, 41, 21, 20]
    ended = filled.responses(b"all")[-1]
    assert ended.canceled
    assert "revision 42 exceed 3500 bytes" in ended.cancel_reason


def test_unsent_fragments_share_their_events(filled: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbox, "FRAME_BYTES", 100)
    filled.response_bytes_max = 300
    filled.restart_watch()
    names = (b"one", b"two")
    for name in names:
        filled.watch(name, key=b"a", range_end=b"c", prev_kv=True, fragment=True)
    send = filled.send
    monkeypatch.setattr(filled, "send", lambda name, frame: not events(filled, name) and send(name, frame))
    filled.delete(b"a", b"c")
    filled.settle(10)
    one, two = (stream.unsent[-1][-1] for stream in filled.watchd._clients.streams)
    assert isinstance(one, bytes)
    assert one is two
    monkeypatch.setattr(filled, "send", send)
    filled.settle(2)
    assert [len(events(filled, name)) for name in names] == [40, 40]


def test_cancelled_watch_gets_no_second_end_when_its_revision_is_compacted(filled: World) -> None:
    """The client has given the id to a new watch, which the second end would hit."""
    filled.watch(b"c", key=b"a", range_end=b"c", watch_id=7)
    filled.prompt = False
    filled.delete(b"a", b"c")
    filled.watchd.turn()
    cancel = pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=7)).SerializeToString()
    filled.ask(b"c", record(Kind.STREAM_MESSAGE, 1, cancel), create(1, key=b"x", watch_id=7))
    filled.put(b"x", b"v")
    filled.compact(43)
    filled.settle(3)
    assert [response.compact_revision for response in filled.responses(b"c") if response.canceled] == [0]


def test_revision_with_large_values_reaches_a_watch_without_deletions(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """History has such a revision as one range tombstone over all keys, although it contains puts."""
    monkeypatch.setattr("storage.mvcc.history.REVISION_BYTES_MAX", 150)
    monkeypatch.setattr(catch_up, "SLICE_BYTES", 100)
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=bytes(100))) for key in (b"a", b"b", b"c")]
    world.commit((Method.TXN, pb.TxnRequest(success=puts).SerializeToString()))
    world.watch(b"c", key=b"a", range_end=b"z", start_revision=2, filters=[pb.WatchCreateRequest.NODELETE])
    world.settle(10)
    assert world.watchd._session._revision_id == 1
    assert [[event.kv.key for event in one.events] for one in world.responses(b"c")[1:]] == [[b"a", b"b", b"c"]]
