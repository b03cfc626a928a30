"""Watches, renewals of leases, snapshots and ranges in parts: where their messages go, and how they end."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from cluster.gateway import watch_frames
from cluster.gateway.gateway_link import Disconnected, ResponseFrame, WatchFrame
from cluster.gateway.internal_calls import CONNECTION_LOST
from cluster.ipc.message_types import Tick
from cluster.ipc.shared_records import ACCEPTS_SHARED
from cluster.scheduler import Scheduler
from cluster.serving.budget import Budget
from cluster.watch.encoding import shared_records
from cluster.watch.streams import Client, Stream, WatchConnection, Watcher
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from native import edge
from tests.gateway.harness import CALL, Said, World, local


def watch_client() -> Client:
    """The gateway, as the watch process knows it."""
    scheduler = Scheduler(lambda: 0.0)
    share, holder = scheduler.connect(""), Budget(scheduler, lambda: None).open("", None)
    return Client(WatchConnection(b"gateway", "", holder, share), 0, "", share, holder)


def test_a_watch_stream_is_passed_on_to_the_watch_process(world: World) -> None:
    world.event(edge.BEGUN, CALL, method=Method.WATCH)
    world.event(edge.MESSAGE, CALL, payload=b"create")
    world.arrives(WatchFrame(b""))
    world.arrives(WatchFrame(wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, CALL, b"created")))
    world.event(edge.HALF_CLOSED, CALL)
    assert [(record.kind, record.payload) for record in world.link.watch] == [
        (Kind.STREAM_OPEN, ACCEPTS_SHARED),
        (Kind.STREAM_MESSAGE, b"create"),
    ], "it goes on after its client has said all"
    world.event(edge.CANCELLED, CALL, status=1)
    assert world.link.watch[-1].kind == Kind.STREAM_CLOSE
    assert world.front.said == {CALL: [Said(edge.SEND, 0, b"created")]}


def test_one_message_for_many_streams_has_each_ones_watch_id(world: World) -> None:
    watchers, client = [], watch_client()
    for at, watch_id in ((0, 0), (2, 7), (4, -1)):
        world.event(edge.BEGUN, CALL + at, method=Method.WATCH)
        stream = Stream(client, CALL + at, accepts_shared=True)
        watchers.append(Watcher(stream, watch_id, pb.WatchCreateRequest(key=b"k"), 1))
    assert {record.payload for record in world.link.watch} == {ACCEPTS_SHARED}
    header = pb.WatchResponse(header=pb.ResponseHeader(revision=9)).SerializeToString()
    event = pb.WatchResponse(events=[pb.Event(kv=pb.KeyValue(key=b"k", value=b"v"))]).SerializeToString()
    world.arrives(WatchFrame(shared_records(watchers, [(header, event)], separate=False)))
    told = {id: pb.WatchResponse.FromString(said.payload) for id, (said,) in world.front.said.items()}
    assert {id: one.watch_id for id, one in told.items()} == {CALL: 0, CALL + 2: 7, CALL + 4: -1}
    assert all(one.header.revision == 9 and one.events[0].kv.value == b"v" for one in told.values())


@pytest.mark.parametrize("joined_bytes", [0, 30, 1 << 20])
def test_waiting_events_of_the_same_watchers_are_joined_in_order(
    world: World, joined_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_frames, "JOINED_BYTES", joined_bytes)
    rng, client = random.Random(joined_bytes), watch_client()
    watchers = [Watcher(Stream(client, CALL + 2 * at), at, pb.WatchCreateRequest(key=b"k"), 1) for at in range(3)]
    frame, expected = b"", {one.stream.id: list[int]() for one in watchers}
    for revision in range(1, 300):
        header = pb.WatchResponse(header=pb.ResponseHeader(revision=revision)).SerializeToString()
        event = pb.WatchResponse(events=[pb.Event(kv=pb.KeyValue(key=b"k", mod_revision=revision))]).SerializeToString()
        some = rng.choice([watchers, watchers, watchers, watchers[1:], watchers[:1]])
        if len(some) > 1:
            frame += shared_records(some, [(header, event)], separate=False)
        else:
            frame += wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, CALL, header + event)
        for one in some:
            expected[one.stream.id].append(revision)
    world.arrives(WatchFrame(frame))
    for one in watchers:
        responses = [pb.WatchResponse.FromString(said.payload) for said in world.front.said[one.stream.id]]
        assert [event.kv.mod_revision for each in responses for event in each.events] == expected[one.stream.id]
        assert all(each.header.revision == each.events[-1].kv.mod_revision for each in responses)
        assert {each.watch_id for each in responses} == {one.id}
        assert max(len(each.events) for each in responses) in {0: [1], 30: [3], 1 << 20: range(4, 300)}[joined_bytes]


def test_separate_responses_share_a_write_and_are_never_merged(world: World) -> None:
    rng, client = random.Random(1), watch_client()
    watchers = [Watcher(Stream(client, CALL + 2 * at), at, pb.WatchCreateRequest(key=b"k"), 1) for at in range(3)]
    frame, expected, was_separate = b"", list[list[int]](), True
    for revision in range(1, 100):
        header = pb.WatchResponse(header=pb.ResponseHeader(revision=revision)).SerializeToString()
        event = pb.WatchResponse(events=[pb.Event(kv=pb.KeyValue(key=b"k", mod_revision=revision))]).SerializeToString()
        is_separate = rng.random() < 0.5
        frame += shared_records(watchers, [(header, event)], separate=is_separate)
        if is_separate or was_separate:
            expected.append([])
        expected[-1].append(revision)
        was_separate = is_separate
    world.arrives(WatchFrame(frame))
    assert world.front.fan_out_writes == 1
    for one in watchers:
        responses = [pb.WatchResponse.FromString(said.payload) for said in world.front.said[one.stream.id]]
        assert [[event.kv.mod_revision for event in each.events] for each in responses] == expected
        assert [each.header.revision for each in responses] == [revisions[-1] for revisions in expected]
        assert {each.watch_id for each in responses} == {one.id}


def test_a_watch_whose_reader_is_slow_is_paused(world: World) -> None:
    world.event(edge.BEGUN, CALL, method=Method.WATCH)
    world.event(edge.BLOCKED, CALL)
    world.event(edge.WRITABLE, CALL)
    world.event(edge.BLOCKED, CALL + 2)
    assert [record.kind for record in world.link.watch[1:]] == [Kind.STREAM_PAUSE, Kind.STREAM_RESUME]


class NeverWalked(dict[int, None]):
    """A dict that fails when it is iterated over."""

    def __iter__(self) -> Iterator[int]:
        raise AssertionError("went through all that is open")


def test_a_closed_connection_ends_its_streams_without_a_scan_of_the_others(world: World) -> None:
    """A scan of 100,000 streams for each closed connection once made a mass reconnect take an hour."""
    world.gateway.dispatcher.watches.ids, world.gateway.dispatcher._ranges = NeverWalked(), NeverWalked()
    world.event(edge.BEGUN, CALL, method=Method.WATCH)
    world.event(edge.BEGUN, CALL + 2, method=Method.LEASE_KEEP_ALIVE)
    world.event(edge.BEGUN, CALL + (1 << 32), method=Method.WATCH)
    world.event(edge.CANCELLED, CALL, status=1)  # as the edge reports it
    world.event(edge.CANCELLED, CALL + 2, status=1)
    world.event(edge.CLOSED, 5 << 32)
    assert [record.id for record in world.link.watch if record.kind == Kind.STREAM_CLOSE] == [CALL]
    assert list(world.gateway.dispatcher.watches.ids.keys()) == [CALL + (1 << 32)]
    assert len(world.gateway.dispatcher.keepalives) == 0


def test_the_edge_ends_keep_alive_streams_without_metadata(world: World) -> None:
    """Its messages arrive as calls, mostly in the edge's batch, and are answered as calls."""
    world.event(edge.BEGUN, CALL, method=Method.LEASE_KEEP_ALIVE)
    world.event(edge.MESSAGE, CALL, payload=b"1")
    assert world.link.apply == [wire.Record(Method.LEASE_KEEP_ALIVE, Kind.CALL, 0, CALL, b"1")]
    answer = wire.encode(Method.LEASE_KEEP_ALIVE, Kind.REPLY, 0, CALL, b"first")
    world.arrives(ResponseFrame(answer))
    assert world.front.said == {CALL: [Said(edge.REPLY, 0, b"first")]}
    world.event(edge.CANCELLED, CALL, status=0)
    world.event(edge.MESSAGE, CALL, payload=b"2")
    assert len([record for record in world.link.apply if record.method == Method.LEASE_KEEP_ALIVE]) == 1


def test_a_keep_alive_stream_with_metadata_ends_when_everything_is_answered(world: World) -> None:
    world.event(edge.BEGUN, CALL, method=Method.LEASE_KEEP_ALIVE, status=edge.TOKEN)
    world.event(edge.MESSAGE, CALL, payload=b"1")
    world.event(edge.MESSAGE, CALL, payload=b"2")
    world.event(edge.HALF_CLOSED, CALL)
    one, two = world.link.apply
    assert (one.method, one.payload, two.payload) == (Method.LEASE_KEEP_ALIVE, b"1", b"2")
    world.applied(one, b"first")
    assert world.front.said == {CALL: [Said(edge.SEND, 0, b"first")]}
    world.applied(two, b"second")
    assert world.front.said[CALL][1:] == [Said(edge.SEND, 0, b"second"), Said(edge.END, 0, b"")]


def test_an_answer_may_be_larger_than_a_batch(world: World) -> None:
    """A Range without a limit while an internal call is in progress; and the events of a huge revision."""
    large = bytes(wire.BATCH_BYTES_MAX + 1)
    for _ in range(5):
        world.arrives(Tick())
    (status,) = world.link.apply
    response = pb.StatusResponse(cluster_version="3.7.0")
    told = wire.encode(Method.STATUS, Kind.REPLY, 0, status.id, response.SerializeToString())
    world.arrives(ResponseFrame(wire.encode(Method.RANGE, Kind.REPLY, 0, CALL, large) + told))
    assert world.gateway.dispatcher.cluster_version == "3.7.0"
    id = world.gateway.dispatcher.internal.watch(pb.WatchRequest(), lambda _, payload: heard.append(len(payload)), b"")
    heard: list[int] = []
    world.arrives(WatchFrame(wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, id, large)))
    assert heard == [len(large)]


SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"


def snapshot_begun(world: World) -> wire.Record:
    """Begin a snapshot call. Returns the request for its first piece."""
    world.event(edge.CALL, CALL, method=local(SNAPSHOT))
    world.applied(world.link.apply.pop(), pb.SnapshotResponse(snapshot=9).SerializeToString())
    (asked,) = world.link.apply
    world.link.apply.clear()
    assert (asked.method, pb.SnapshotRequest.FromString(asked.payload)) == (22, pb.SnapshotRequest(snapshot=9))
    return asked


def test_a_snapshot_is_fetched_piece_by_piece_while_its_client_reads(world: World) -> None:
    asked = snapshot_begun(world)
    world.event(edge.BLOCKED, CALL)
    world.applied(asked, pb.SnapshotResponse(blob=bytes(40_000), remaining_bytes=0).SerializeToString())
    assert [(one.kind, len(pb.SnapshotResponse.FromString(one.payload).blob)) for one in world.front.said[CALL]] == [
        (edge.SEND, 32 << 10),
        (edge.SEND, 40_000 - (32 << 10)),
    ]
    assert world.link.apply == []
    world.event(edge.WRITABLE, CALL)
    world.applied(world.link.apply.pop(), pb.SnapshotResponse(blob=bytes(32)).SerializeToString())
    assert [one.kind for one in world.front.said[CALL][2:]] == [edge.SEND, edge.END]


def test_a_snapshot_is_cancelled_when_its_client_disconnects(world: World) -> None:
    snapshot_begun(world)
    world.event(edge.CANCELLED, CALL)
    (said,) = world.link.apply
    assert pb.SnapshotRequest.FromString(said.payload) == pb.SnapshotRequest(snapshot=9, cancel=True)
    assert not world.gateway.dispatcher.snapshots


def test_a_snapshot_fails_when_apply_ends(world: World) -> None:
    snapshot_begun(world)
    world.arrives(Disconnected("apply"))
    assert world.front.said[CALL] == [Said(edge.END, CONNECTION_LOST.code, CONNECTION_LOST.text.encode())]


def test_a_failed_keep_alive_ends_its_stream_with_the_reason(world: World) -> None:
    world.event(edge.BEGUN, CALL, method=Method.LEASE_KEEP_ALIVE, status=edge.TOKEN)
    for payload in (b"1", b"2"):
        world.event(edge.MESSAGE, CALL, payload=payload)
    one, two = world.link.apply
    world.applied(one, b"no leader", status=14)
    world.applied(two, b"late")
    assert world.front.said == {CALL: [Said(edge.END, 14, b"no leader")]}


def test_when_apply_ends_everything_in_progress_there_fails(world: World) -> None:
    world.event(edge.BEGUN, CALL, method=Method.LEASE_KEEP_ALIVE, status=edge.TOKEN)
    world.event(edge.MESSAGE, CALL, payload=b"1")
    world.event(edge.BEGUN, CALL + 2, method=Method.WATCH)
    world.arrives(Disconnected("apply"))
    assert {Method.PUT, Method.LEASE_KEEP_ALIVE} <= set(world.front.failed)
    assert Method.WATCH not in world.front.failed
    assert world.front.said == {CALL: [Said(edge.END, CONNECTION_LOST.code, CONNECTION_LOST.text.encode())]}


def test_a_range_stream_is_passed_on_to_apply_and_paused_for_a_slow_reader(world: World) -> None:
    world.event(edge.CALL, CALL, method=Method.RANGE_STREAM, payload=b"a range")
    world.arrives(ResponseFrame(wire.encode(Method.RANGE_STREAM, Kind.STREAM_MESSAGE, 0, CALL, b"part")))
    world.event(edge.BLOCKED, CALL)
    world.event(edge.WRITABLE, CALL)
    world.arrives(ResponseFrame(wire.encode(Method.RANGE_STREAM, Kind.STREAM_CLOSE, 0, CALL, b"")))
    world.event(edge.BLOCKED, CALL)
    said = [(record.kind, record.id, record.payload) for record in world.link.apply]
    assert said == [
        (Kind.STREAM_OPEN, CALL, b"a range"),
        (Kind.STREAM_PAUSE, CALL, b""),
        (Kind.STREAM_RESUME, CALL, b""),
    ]
    assert world.front.said[CALL] == [Said(edge.SEND, 0, b"part"), Said(edge.END, 0, b"")]


@pytest.mark.parametrize("how", ["cancelled", "apply died"])
def test_a_range_stream_ends_with_its_client_and_with_apply(world: World, how: str) -> None:
    world.event(edge.CALL, CALL, method=Method.RANGE_STREAM)
    if how == "apply died":
        world.arrives(Disconnected("apply"))
        assert world.front.said[CALL] == [Said(edge.END, CONNECTION_LOST.code, CONNECTION_LOST.text.encode())]
        return
    world.event(edge.CANCELLED, CALL)
    assert world.link.apply[-1] == (Method.RANGE_STREAM, Kind.STREAM_CLOSE, 0, CALL, b"")
    world.event(edge.CANCELLED, CALL)
    assert len(world.link.apply) == 2
