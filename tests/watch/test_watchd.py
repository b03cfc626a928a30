"""Watchers of one member: what they are told, in which order, and what is kept for them."""

from __future__ import annotations

import struct

import pytest

from cluster.apply.watch_feed import WatchFeed
from cluster.ipc.message_types import Changes, Tick, WatchAck
from cluster.ipc.shared_records import ACCEPTS_SHARED, SHARED_HEAD
from cluster.watch.session import ACKNOWLEDGE_BYTES
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from storage.sizes.memory import SIZES
from tests.support.sizes import scale_budget
from tests.watch.harness import World


@pytest.mark.parametrize("world", [5000, 0], indirect=True)
def test_created_comes_first_and_events_follow_in_order(world: World) -> None:
    world.watch(b"c", key=b"a", range_end=b"z")
    for i in range(5):
        world.put(b"b%d" % i, b"v")
    world.delete(b"b0", b"b9")
    world.settle()
    first, *rest = world.responses(b"c")
    assert first.created
    assert first.watch_id == 0
    events = [(e.kv.mod_revision, e.type, e.kv.key) for r in rest for e in r.events]
    assert events == [(2 + i, 0, b"b%d" % i) for i in range(5)] + [(7, 1, b"b%d" % i) for i in range(5)]


@pytest.mark.parametrize("world", [5000, 0], indirect=True)
def test_all_events_of_a_revision_come_in_one_response(world: World) -> None:
    """docs/reference/guarantees.md, W4: the events of a revision come together."""
    for i in range(50):
        world.put(b"k%02d" % i, b"v" * 100)
    world.watch(b"c", key=b"k", range_end=b"l", start_revision=1)
    world.delete(b"k", b"l")
    world.settle()
    holding = [{e.kv.mod_revision for e in r.events} for r in world.responses(b"c") if r.events]
    for i, revisions in enumerate(holding):
        assert all(not revisions & others for others in holding[i + 1 :])
    assert sum(len(r.events) for r in world.responses(b"c")) == 100


@pytest.mark.parametrize("world", [5000, 0], indirect=True)
def test_a_response_over_the_limit_is_fragmented_only_if_asked(world: World) -> None:
    world.watchd._delivery.response_bytes_max = 500
    for i in range(10):
        world.put(b"k%d" % i, b"v" * 100)
    world.watch(b"whole", key=b"k", range_end=b"l", prev_kv=True)
    world.watch(b"parts", key=b"k", range_end=b"l", prev_kv=True, fragment=True)
    world.delete(b"k", b"l")
    world.settle()
    whole = [r for r in world.responses(b"whole") if r.events]
    parts = [r for r in world.responses(b"parts") if r.events]
    assert [len(r.events) for r in whole] == [10]
    assert len(parts) > 1
    assert [r.fragment for r in parts] == [True] * (len(parts) - 1) + [False]
    assert [e for r in parts for e in r.events] == list(whole[0].events)


def test_recent_changes_come_from_the_ring(world: World) -> None:
    """Apply is not asked for changes that this process has got a moment ago."""
    world.watch(b"c", key=b"k")
    world.stall(b"c")
    for i in range(20):
        world.put(b"k", b"%d" % i)
        world.settle(1)
    world.stalled.clear()
    world.watch(b"late", key=b"k", start_revision=5)
    world.settle(3)
    assert [e.kv.mod_revision for r in world.responses(b"c") for e in r.events] == list(range(2, 22))
    assert [e.kv.mod_revision for r in world.responses(b"late") for e in r.events] == list(range(5, 22))
    assert world.asked_history == 0


def test_changes_that_the_ring_has_dropped_come_from_apply(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SIZES, "event_ring", 100)
    world = World()
    world.settle(2)
    world.watch(b"c", key=b"k")
    world.stall(b"c")
    for i in range(20):
        world.put(b"k", b"%d" % i)
        world.settle(1)
    world.stalled.clear()
    world.settle(3)
    assert [e.kv.mod_revision for r in world.responses(b"c") for e in r.events] == list(range(2, 22))
    assert world.asked_history > 0


def test_prev_kv_is_looked_up_only_after_a_watcher_has_asked_for_it(world: World) -> None:
    """From then on it is sent, even for changes that are in the ring without it."""
    world.watch(b"plain", key=b"k")
    world.put(b"k", b"1")
    world.put(b"k", b"2")
    world.settle(1)
    assert not world.feed.wants_prev
    world.watch(b"prev", key=b"k", prev_kv=True, start_revision=2)
    world.settle(3)
    assert world.feed.wants_prev
    world.put(b"k", b"3")
    world.settle(3)
    plain = [(e.kv.value, e.prev_kv.value) for r in world.responses(b"plain") for e in r.events]
    assert plain == [(b"1", b""), (b"2", b""), (b"3", b"")]
    prev = [(e.kv.value, e.prev_kv.value) for r in world.responses(b"prev") for e in r.events]
    assert prev == [(b"1", b""), (b"2", b"1"), (b"3", b"2")]


@pytest.mark.parametrize("another", [False, True])
def test_prev_kv_is_missing_up_to_the_compacted_revision_whoever_else_watches(world: World, another: bool) -> None:
    """etcd reads the key's state before the event, which is compacted then. This process may still have it, because
    another watcher wants previous values."""
    if another:
        world.watch(b"another", key=b"k", prev_kv=True)
    else:
        world.watch(b"another", key=b"k")
    for value in (b"1", b"2", b"3", b"4"):
        world.put(b"k", value)
    world.settle(2)
    world.compact(4)
    world.settle(2)
    world.watch(b"late", key=b"k", prev_kv=True, start_revision=4)
    world.settle()
    told = [(e.kv.value, e.prev_kv.value) for r in world.responses(b"late") for e in r.events]
    assert told == [(b"3", b""), (b"4", b"3")]


@pytest.mark.parametrize("world", [5000, 0], indirect=True)
def test_a_key_created_by_a_txn_has_no_prev_kv_even_if_the_txn_deleted_it_first(world: World) -> None:
    """As in etcd 3.5.1, for a live watcher and for one that starts later."""
    world.watch(b"live", key=b"k", prev_kv=True)
    world.put(b"k", b"1")
    ops = [
        pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"a", range_end=b"\0")),  # no end: no overlap
        pb.RequestOp(request_put=pb.PutRequest(key=b"k", value=b"2")),
    ]
    world.commit((Method.TXN, pb.TxnRequest(success=ops).SerializeToString()))
    world.put(b"k", b"3")
    world.settle(3)
    world.watch(b"late", key=b"k", prev_kv=True, start_revision=2)
    world.settle(3)
    for who in (b"live", b"late"):
        told = [(e.type, e.kv.value, e.prev_kv.value) for r in world.responses(who) for e in r.events]
        assert told == [
            (pb.Event.PUT, b"1", b""),
            (pb.Event.DELETE, b"", b"1"),
            (pb.Event.PUT, b"2", b""),
            (pb.Event.PUT, b"3", b"2"),
        ]


def test_a_paused_stream_gets_nothing_and_continues_where_it_was(world: World) -> None:
    """Other streams of the same connection continue."""
    world.watch(b"c", key=b"k")
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")).SerializeToString()
    world.ask(
        b"c",
        wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, 2, b""),
        wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 2, create),
        wire.encode(Method.WATCH, Kind.STREAM_PAUSE, 0, 1, b""),
    )

    def heard() -> dict[int, list[int]]:
        found: dict[int, list[int]] = {1: [], 2: []}
        for record in world.inbox[b"c"]:
            for event in pb.WatchResponse.FromString(record.payload).events:
                found[record.id].append(event.kv.mod_revision)
        return found

    for i in range(3):
        world.put(b"k", b"%d" % i)
        world.settle(3)
    assert heard() == {1: [], 2: [2, 3, 4]}
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_RESUME, 0, 1, b""))
    world.put(b"k", b"last")
    world.settle(3)
    assert heard() == {1: [2, 3, 4, 5], 2: [2, 3, 4, 5]}


def test_a_paused_stream_that_keeps_sending_requests_is_closed_alone(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    scale_budget(monkeypatch, 400_000)
    world.watch(b"c", key=b"k")
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, 2, b""))
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_PAUSE, 0, 2, b""))
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"x")).SerializeToString()
    for _ in range(1100):
        world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 2, create))
    closed = [record for record in world.inbox[b"c"] if record.kind == Kind.STREAM_CLOSE and record.id == 2]
    assert closed
    assert closed[0].status == 8
    world.put(b"k", b"v")
    world.settle(3)
    assert [
        e.kv.value
        for record in world.inbox[b"c"]
        if record.id == 1 and record.kind == Kind.STREAM_MESSAGE
        for e in pb.WatchResponse.FromString(record.payload).events
    ] == [b"v"]


def test_watchers_of_the_same_keys_get_a_shared_record(world: World) -> None:
    """If their client accepts shared records. A watcher at another revision, or on a paused stream, gets its own."""
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")).SerializeToString()
    late = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k", start_revision=4)).SerializeToString()
    for id, request in ((1, create), (2, create), (3, create), (4, late)):
        world.ask(
            b"gateway",
            wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, id, ACCEPTS_SHARED),
            wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, id, request),
        )
    world.ask(b"gateway", wire.encode(Method.WATCH, Kind.STREAM_PAUSE, 0, 3, b""))
    world.inbox.clear()
    heard: dict[int, list[int]] = {1: [], 2: [], 3: [], 4: []}

    def listen() -> set[int]:
        kinds = set()
        for record in world.inbox.pop(b"gateway", []):
            kinds.add(record.kind)
            payload, whom = record.payload, [record.id]
            if record.kind == Kind.STREAM_SHARE:
                (count,) = SHARED_HEAD.unpack_from(payload)
                whom = [id for id, _ in struct.iter_unpack("<Qq", payload[4 : 4 + 16 * count])]
                payload = payload[4 + 16 * count :]
            for id in whom:
                heard[id] += [event.kv.mod_revision for event in pb.WatchResponse.FromString(payload).events]
        return kinds

    world.put(b"k", b"2")
    world.settle(2)
    assert listen() == {Kind.STREAM_SHARE}
    assert heard == {1: [2], 2: [2], 3: [], 4: []}
    world.ask(b"gateway", wire.encode(Method.WATCH, Kind.STREAM_RESUME, 0, 3, b""))
    for value in (b"3", b"4", b"5"):
        world.put(b"k", value)
        world.settle(2)
    listen()
    assert heard == {1: [2, 3, 4, 5], 2: [2, 3, 4, 5], 3: [2, 3, 4, 5], 4: [4, 5]}
    world.stalled.add(b"gateway")
    world.put(b"k", b"6")
    world.settle(2)
    world.stalled.clear()
    world.settle(2)
    listen()
    assert [revisions[-1] for revisions in heard.values()] == [6, 6, 6, 6]


def test_changes_that_have_waited_together_are_delivered_together(world: World) -> None:
    world.watch(b"c", key=b"k")
    for i in range(10):
        world.put(b"k", b"%d" % i)
    world.settle(1)
    assert [len(r.events) for r in world.responses(b"c")[1:]] == [10]


def test_a_change_is_sent_only_to_watchers_of_its_key(world: World) -> None:
    """The others watch keys, prefixes, ranges, and everything from a key on."""
    for number in range(300):
        key = b"x%03d" % number
        world.watch(b"key%d" % number, key=key)
        world.watch(b"range%d" % number, key=key, range_end=key + b"zz")
        world.watch(b"from%d" % number, key=key, range_end=b"\0")
    world.watch(b"c", key=b"k", range_end=b"l")
    sent_to = []
    delivery = world.watchd._delivery
    send = delivery._send_whole
    delivery._send_whole = lambda watcher, *rest: (sent_to.append(watcher), send(watcher, *rest))[1]  # type: ignore[method-assign,func-returns-value,assignment]
    world.put(b"k", b"v")
    world.settle()
    assert [watcher.spec.key for watcher in sent_to] == [b"k"]
    assert [len(r.events) for r in world.responses(b"c")] == [0, 1]


def test_a_watcher_without_matching_changes_continues_after_them_in_a_new_session(world: World) -> None:
    """It asks for what follows the last session, not for what follows its creation."""
    world.watch(b"c", key=b"k")
    for _ in range(5):
        world.put(b"other", b"v")
    world.settle()
    (watcher,) = next(iter(world.watchd._clients.streams)).watchers.values()
    assert watcher.next == 2
    world.watchd._session.restart()
    world.put(b"k", b"while nobody heard")
    world.to_watch.clear()
    world.settle()
    assert watcher.next == 8
    assert [e.kv.mod_revision for r in world.responses(b"c") for e in r.events] == [7]
    assert world.asked_history == 1


def test_a_future_start_delivers_nothing_before_it(world: World) -> None:
    """etcd's issue 20221: a watch with a future start got earlier events."""
    world.watch(b"c", key=b"k", start_revision=5)
    for i in range(6):
        world.put(b"k", b"%d" % i)
        world.settle(3)
    assert [e.kv.mod_revision for r in world.responses(b"c") for e in r.events] == [5, 6, 7]


@pytest.mark.parametrize(
    ("create", "reason"),
    [
        ({"key": b"b", "range_end": b"a"}, "mvcc: watcher range is empty"),
        ({"key": b"b", "range_end": b"b"}, "mvcc: watcher range is empty"),
        ({"key": b"b", "start_revision": -1}, "etcdserver: mvcc: required revision has been compacted"),
    ],
)
def test_an_invalid_watch_is_created_and_canceled_with_the_reason(
    world: World, create: dict[str, object], reason: str
) -> None:
    world.watch(b"c", **create)
    (answer,) = world.responses(b"c")
    assert (answer.watch_id, answer.created, answer.canceled, answer.cancel_reason) == (-1, True, True, reason)


def test_a_duplicate_watch_id_is_refused_and_the_first_goes_on(world: World) -> None:
    world.watch(b"c", key=b"k", watch_id=7)
    request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"x", watch_id=7)).SerializeToString()
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, request))
    world.put(b"k", b"v")
    world.settle()
    first, second, event = world.responses(b"c")
    assert (first.watch_id, second.watch_id) == (7, -1)
    assert second.cancel_reason == "mvcc: duplicate watch ID provided on the WatchStream"
    assert event.watch_id == 7


def test_a_start_before_the_compaction_is_created_then_canceled_with_its_revision(world: World) -> None:
    for _ in range(5):
        world.put(b"k", b"v")
    world.compact(4)
    world.settle()
    world.watch(b"c", key=b"k", start_revision=3)
    world.watch(b"d", key=b"k", start_revision=4)
    world.settle()
    created, canceled = world.responses(b"c")
    assert created.created
    assert not created.canceled
    assert (canceled.canceled, canceled.compact_revision, canceled.header.revision) == (True, 4, 0)
    assert canceled.cancel_reason == ""
    assert [e.kv.mod_revision for r in world.responses(b"d") for e in r.events] == [4, 5, 6]


def test_progress_is_reported_only_when_nothing_is_outstanding(world: World) -> None:
    """docs/reference/guarantees.md, W6; etcd's issue 15220: progress was reported before the events."""
    world.put(b"k", b"v")
    world.prompt = False  # the history takes a while
    world.watch(b"other", key=b"other")
    world.settle(2)
    world.watch(b"c", key=b"k", start_revision=1)
    progress = pb.WatchRequest(progress_request=pb.WatchProgressRequest()).SerializeToString()
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, progress))
    world.settle()
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, progress))
    kinds = [(r.created, len(r.events), r.watch_id) for r in world.responses(b"c")]
    assert kinds == [(True, 0, 0), (False, 1, 0), (False, 0, -1)]


def test_a_client_that_is_gone_is_removed_completely(world: World) -> None:
    world.watch(b"c", key=b"k")
    world.gone.add(b"c")
    world.put(b"k", b"v")
    world.settle()
    clients = world.watchd._clients
    assert not clients.streams
    assert not clients.behind_count
    assert not clients.connections.by_identity
    assert not world.watchd._delivery.synced.ranges.containing(b"k")


def test_a_client_that_sends_requests_and_never_reads_is_removed(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    scale_budget(monkeypatch, 400_000)
    world.watch(b"c", key=b"k")
    world.stalled.add(b"c")
    cancel = pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=0)).SerializeToString()
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"x")).SerializeToString()
    for _ in range(1100):
        world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, create))
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, cancel))
    assert not world.watchd._clients.streams


def test_a_malformed_frame_is_answered_and_closes_only_its_stream(world: World) -> None:
    world.watch(b"good", key=b"k")
    world.ask(b"bad", b"garbage")
    world.ask(b"bad", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 9, b""))
    world.ask(b"bad", wire.encode(Method.PUT, Kind.CALL, 0, 9, b""))
    world.ask(b"bad", wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, 3, b""))
    world.ask(b"bad", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 3, b"\xff\xff"))
    world.put(b"k", b"v")
    world.settle()
    refusals = world.inbox[b"bad"]
    assert all(r.kind == Kind.STREAM_CLOSE and r.status for r in refusals)
    assert [r.id for r in refusals] == [0, 9, 9, 3]
    assert [len(r.events) for r in world.responses(b"good")] == [0, 1]


def test_without_watchers_apply_sends_nothing_and_the_next_watcher_misses_nothing(world: World) -> None:
    world.watch(b"c", key=b"k")
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_CLOSE, 0, 1, b""))
    world.settle(60)
    assert world.watchd._session.id == 0
    world.put(b"k", b"unseen")
    assert not [item for item in world.to_watch if isinstance(item, Changes)]
    world.watch(b"d", key=b"k", start_revision=2)
    world.put(b"k", b"seen")
    world.settle()
    assert [e.kv.value for r in world.responses(b"d") for e in r.events] == [b"unseen", b"seen"]


def test_ticks_are_rare_only_when_nothing_is_left_of_any_watcher(world: World) -> None:
    world.watch(b"c", key=b"k")
    world.settle(60)
    unused = [world.watchd.unused]
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_CLOSE, 0, 1, b""))
    for rounds in (5, 60):  # at first, apply still sends its changes
        world.settle(rounds)
        unused.append(world.watchd.unused)
    world.watch(b"d", key=b"k")
    assert [*unused, world.watchd.unused] == [False, False, True, False]


def test_a_watch_without_a_start_revision_waits_until_apply_has_recovered() -> None:
    """A store that was just opened is as old as its last flush; it replays what clients have seen already."""
    world = World(caught_up=False)
    world.watch(b"c", key=b"k")
    world.put(b"k", b"replayed")
    world.settle()
    assert not world.responses(b"c")
    world.feed.recovered(1)
    world.put(b"k", b"new")
    world.settle()
    created, event = world.responses(b"c")
    assert created.header.revision == 2
    assert [e.kv.value for e in event.events] == [b"new"]


def test_a_turn_looks_only_at_watchers_that_can_be_sent_something(world: World) -> None:
    """100,000 watchers that waited for slow clients, or for history after a mass reconnect, were gone through in every
    turn."""
    clients = world.watchd._clients
    world.watch(b"c", key=b"k")
    world.stalled.add(b"c")
    for _ in range(2):
        world.put(b"k", b"v")
        world.settle()
    assert clients.behind_count == 1
    work = clients.work
    world.settle(5)
    assert clients.work == work
    world.stalled.clear()
    world.settle(2)
    assert not clients.behind_count
    assert [event.kv.mod_revision for response in world.responses(b"c") for event in response.events] == [2, 3]


def test_apply_is_asked_for_its_session_only_when_it_is_silent(world: World) -> None:
    """Its progress comes with each of its ticks. A new apply process is silent, because it knows no session."""
    world.watch(b"c", key=b"a")
    for _ in range(20):
        world.feed.tick(1)
        world.to_watch.append(Tick())
        world.watchd.turn()
    assert not world.to_apply
    world.to_watch.append(Tick())
    world.watchd.turn()
    assert [type(message) for message in world.to_apply] == [WatchAck]


def test_changes_are_acknowledged_by_their_size_and_at_a_tick(world: World) -> None:
    world.watch(b"c", key=b"a")
    for size, acknowledgements in (1, 0), (ACKNOWLEDGE_BYTES // 2, 0), (ACKNOWLEDGE_BYTES // 2, 1), (1, 1):
        world.put(b"a", bytes(size))
        world.watchd.turn()
        assert len(world.to_apply) == acknowledgements
    world.feed.tick(1)
    world.to_watch.append(Tick())
    world.watchd.turn()
    assert list(world.to_apply) == [WatchAck(1, 3, 0), WatchAck(1, 4, 0)]


@pytest.mark.parametrize("lost", [False, True])
def test_requests_wait_in_order_for_changes_that_their_client_may_know(world: World, lost: bool) -> None:
    """`lost`: apply has died between the answer and sending the changes."""
    world.watch(b"other", key=b"b")
    world.put(b"a", b"known")
    late = world.to_watch.pop()
    world.watch(b"c", key=b"a")
    cancel = pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=0))
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, cancel.SerializeToString()))
    assert (world.responses(b"c"), world.watchd.awaits_changes) == ([], True)
    if lost:
        world.feed = WatchFeed(world.keyspace, world.to_watch.append, first_session=1 << 32)
        world.feed.recovered(1)
        world.settle(3)
    else:
        world.to_watch.append(late)
        world.watchd.turn()
    told = [(r.created, r.canceled, r.header.revision, len(r.events)) for r in world.responses(b"c")]
    assert (told, world.watchd.awaits_changes) == ([(True, False, 2, 0), (False, True, 2, 0)], False)


def test_a_request_does_not_wait_for_changes_that_came_after_it(world: World) -> None:
    world.watch(b"other", key=b"b")
    world.put(b"a", b"known")
    late = world.to_watch.pop()
    world.watch(b"c", key=b"a")
    world.put(b"a", b"still on its way")
    world.to_watch[0] = late
    world.watchd.turn()
    assert [response.created for response in world.responses(b"c")] == [True]


def test_a_burst_of_requests_that_wait_for_a_change_is_not_refused(world: World) -> None:
    world.watch(b"c", key=b"b")
    world.put(b"a", b"known")
    late = world.to_watch.pop()
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")).SerializeToString()
    world.ask(b"c", wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, create) * 10_001)
    world.to_watch.append(late)
    world.watchd.turn()
    assert sum(response.created for response in world.responses(b"c")) == 10_002


def test_a_request_that_has_waited_for_a_change_knows_of_the_compaction_behind_it(world: World) -> None:
    world.watch(b"other", key=b"b")
    world.put(b"a", b"1")
    world.put(b"a", b"2")
    world.compact(3)
    late = list(world.to_watch)
    world.to_watch.clear()
    world.watch(b"c", key=b"a", start_revision=2)
    world.to_watch += late
    world.watchd.turn()
    assert [response.compact_revision for response in world.responses(b"c")] == [0, 3]
