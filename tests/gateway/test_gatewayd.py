"""Calls: where they go, how long they wait, and what clients get when a process ends."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.gateway.batcher import NEVER_MS
from cluster.gateway.gateway_link import Disconnected, ResponseFrame
from cluster.gateway.gatewayd import HANG_SECONDS, STATUS_SECONDS
from cluster.gateway.internal_calls import CONNECTION_LOST
from cluster.gateway.methods import methods
from cluster.ipc.message_types import Tick
from cluster.ipc.token_limits import TOKEN_BYTES_MAX
from cluster.ipc.transport import RETRY_MS
from cluster.runtime import call_counts
from cluster.runtime.call_counts import BOUNDS_SECONDS, ENDED, LASTED, LASTED_MS, RECEIVED, SENT, STARTED
from kvorum import errors, wire
from kvorum.wire import Kind, Method
from native import edge
from native.edge import Batch
from storage.sizes.memory import SIZES
from tests.gateway.busy import busy, gets
from tests.gateway.harness import CALL, Said, World, local
from tests.gateway.http.jsonclient import Client


def test_plain_calls_and_their_answers_are_passed_on_unchanged(world: World) -> None:
    put = wire.encode(Method.PUT, Kind.CALL, 0, CALL, b"a put")
    world.calls(put)
    assert world.link.apply == wire.decode(put)
    world.arrives(ResponseFrame(wire.encode(Method.PUT, Kind.REPLY, 0, CALL, b"its answer")))
    assert world.front.said == {CALL: [Said(Kind.REPLY, 0, b"its answer")]}


def test_calls_wait_for_others_while_many_are_unanswered(world: World) -> None:
    busy(world)
    world.calls(*gets(15), under_way=60)
    assert not world.link.apply
    assert 1 <= world.gateway.wait_ms <= 9
    world.calls(*gets(15, CALL + 1000), under_way=75)
    assert len(world.link.apply) == 30
    assert world.gateway.wait_ms == NEVER_MS


def test_waiting_calls_leave_when_their_time_is_up(world: World) -> None:
    busy(world)
    world.calls(*gets(3), under_way=97)
    world.now += world.gateway.wait_ms / 1000
    world.gateway.turn()
    assert len(world.link.apply) == 3


def test_waiting_calls_leave_with_any_other_record(world: World) -> None:
    busy(world)
    world.calls(*gets(3), under_way=97)
    world.event(edge.CALL, CALL + 1001, method=Method.RANGE, payload=b"with a token", status=edge.TOKEN)
    assert [record.payload for record in world.link.apply] == [b"0", b"1", b"2", b"with a token"]


def test_calls_that_waited_when_apply_ended_are_not_sent_to_the_next_one(world: World) -> None:
    busy(world)
    world.calls(*gets(3), under_way=97)
    world.arrives(Disconnected("apply"))
    assert Method.RANGE in world.front.failed
    world.now += 1
    world.gateway.turn()
    assert not world.link.apply


def test_no_call_arrives_without_the_token_that_was_sent_before_it(world: World) -> None:
    """An apply process that only hangs still knows the slots, and their users are others."""

    def put(payload: bytes, token: bytes) -> None:
        world.gateway.dispatcher.internal.call(Method.PUT, payload, lambda status, answer: None, token)

    put(b"1", b"token of root")
    world.arrives(Disconnected("apply"))
    world.link.room = False
    put(b"." * (wire.BATCH_BYTES_MAX - wire.HEADER.size), b"token of ada")
    put(b"2", b"token of ada")
    world.gateway.turn()
    world.link.room = True
    world.link.apply.clear()
    world.arrives(Disconnected("apply"))
    assert world.link.apply == []


def test_while_too_much_waits_for_apply_the_edge_is_not_polled(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SIZES, "unsent", 3 * 17)
    world.link.refusing = "apply"
    for get in gets(4):
        world.calls(get)
    assert (world.gateway.wait_ms, len(world.front.batches), world.gateway.has_sent_all) == (RETRY_MS, 1, False)
    world.link.refusing = ""
    world.gateway.turn()
    assert [record.payload for record in world.link.apply] == [b"0", b"1", b"2", b"3"]
    assert world.gateway.wait_ms == NEVER_MS


def test_watch_does_not_wait_for_apply(world: World) -> None:
    world.link.refusing = "apply"
    world.calls(*gets(1))
    world.event(edge.BEGUN, CALL + 2, method=Method.WATCH)
    world.event(edge.BLOCKED, CALL + 2)
    assert [record.kind for record in world.link.watch] == [Kind.STREAM_OPEN, Kind.STREAM_PAUSE]


def test_apply_does_not_wait_for_watch_whose_queue_is_bounded(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SIZES, "unsent", 2500)
    world.link.refusing = "watch"
    world.event(edge.BEGUN, CALL, method=Method.WATCH)
    for _ in range(10):
        world.event(edge.MESSAGE, CALL, payload=bytes(1000))
    assert world.front.said == {CALL: [Said(edge.END, 8, errors.TooManyRequests.text.encode())]}
    world.calls(*gets(1, CALL + 2))
    assert (len(world.link.apply), world.gateway.has_sent_all) == (1, True)
    world.link.refusing = ""
    world.gateway.turn()
    kinds = [record.kind for record in world.link.watch]
    assert kinds == [Kind.STREAM_OPEN, *[Kind.STREAM_MESSAGE] * 3, Kind.STREAM_CLOSE]


def test_watch_is_told_the_clients_that_it_may_hear_from(world: World) -> None:
    connection = CALL >> 32 << 32
    for id in (connection, 9 << 32):
        world.event(edge.OPENED, id, payload=b"10.0.0.1:5000", status=edge.HTTP1)
    world.event(edge.CLOSED, 9 << 32)
    Client(world, connection).post("/v3/watch", b"{}")
    assert world.link.announced_to_watch == [(0, Kind.CLIENT, 0, connection, b"10.0.0.1")]
    assert {record.id >> 32 << 32 for record in world.link.watch} == {connection}


def test_calls_fail_when_apply_accepts_nothing_for_long(world: World) -> None:
    world.link.room = False
    world.event(edge.BEGUN, CALL, method=Method.LEASE_KEEP_ALIVE, status=edge.TOKEN)
    world.event(edge.MESSAGE, CALL, payload=b"1")
    for _ in range(60):
        world.arrives(Tick())
    assert Method.PUT in world.front.failed
    assert world.front.said == {CALL: [Said(edge.END, CONNECTION_LOST.code, CONNECTION_LOST.text.encode())]}


def test_apply_is_told_the_address_of_each_client_once_before_its_calls(world: World) -> None:
    put = wire.encode(Method.PUT, Kind.CALL, 0, CALL, b"a put")
    connection = CALL >> 32 << 32
    for peer in (b"10.0.0.1:5000", b"[::ffff:10.0.0.1]:5000"):
        opened = (connection, 0, 0, len(peer), 0, edge.OPENED, 0, edge.HTTP2)
        world.front.batches.append(Batch(put, 1, [opened], peer, 1))
        world.gateway.turn()
        told, call = world.link.all
        assert told == (0, Kind.CLIENT, 0, connection, b"10.0.0.1")
        assert call.method == Method.PUT
        world.calls(put)
        assert len(world.link.all) == 3
        world.event(edge.CLOSED, connection)
        world.calls(put)
        assert world.link.all[3:] == [call, (0, Kind.CLIENT, 0, connection, b"")]
        world.link.all.clear()


def test_the_next_apply_process_is_told_all_addresses_and_gets_no_frame_that_is_too_long(world: World) -> None:
    peer, connections = b"10.0.0.1:5000", range(1, 20_001)
    opened = [(number << 32, 0, 0, len(peer), 0, edge.OPENED, 0, edge.HTTP2) for number in connections]
    world.front.batches.append(Batch(b"", 0, opened, peer))
    world.gateway.turn()
    assert not world.link.apply, "that alone sends nothing"
    world.arrives(Disconnected("apply"))
    frames: list[int] = []
    world.link.to_apply = lambda frame: frames.append(len(wire.decode(frame))) or True  # type: ignore[method-assign,func-returns-value]
    world.calls(*gets(1))
    assert sum(frames) == len(connections) + 1
    assert max(frames) <= wire.BATCH_RECORDS_MAX // 2


def test_a_call_with_credentials_is_passed_on_too(world: World) -> None:
    world.event(edge.CALL, CALL, method=Method.RANGE, payload=b"a range", status=edge.TOKEN)
    assert world.link.apply == [wire.Record(Method.RANGE, Kind.CALL, 0, CALL, b"a range")]


def test_little_is_kept_of_a_token_that_is_too_long(world: World) -> None:
    """The gateway remembers thousands of tokens, and a client over HTTP/1.1 may send 1 MiB as one."""
    token = b"Bearer " + b"x" * (1 << 20)
    world.gateway.dispatcher.on_call(CALL, Method.RANGE, b"a range", edge.AUTHORIZATION, token)
    world.gateway.turn()
    told, call = world.link.apply
    assert (told.kind, len(told.payload), call.status) == (Kind.TOKEN, TOKEN_BYTES_MAX + 1, told.id)


def test_an_apply_process_that_hangs_counts_as_lost(world: World) -> None:
    """It accepts frames and answers none. A client without a deadline once waited for ever."""
    world.event(edge.CALL, CALL, method=Method.RANGE_STREAM)
    for _ in range(round((HANG_SECONDS + STATUS_SECONDS) / 0.1)):
        world.arrives(Tick())
    assert (world.front.failed, world.front.said) == ([], {})
    world.arrives(Tick())
    assert Method.PUT in world.front.failed
    assert world.front.said == {CALL: [Said(edge.END, CONNECTION_LOST.code, CONNECTION_LOST.text.encode())]}
    assert not world.gateway.dispatcher.has_apply
    assert world.link.reconnected == ["apply"], "so that apply ends the stream when it continues"


def test_only_one_status_call_is_in_progress(world: World) -> None:
    for _ in range(20):
        world.arrives(Tick())
    assert [record.method for record in world.link.apply] == [Method.STATUS]


def test_calls_with_an_invalid_client_version_are_refused(world: World) -> None:
    world.event(edge.CALL, CALL, method=Method.PUT, status=edge.BAD_VERSION | edge.HAS_LEADER)
    world.event(edge.BEGUN, CALL + 2, method=Method.WATCH, status=edge.BAD_VERSION)
    refused = Said(edge.END, 3, b"etcdserver: invalid client api version")
    assert world.front.said == {CALL: [refused], CALL + 2: [refused]}


def test_calls_are_counted_by_type_and_version_and_the_next_process_continues(tmp_path: Path) -> None:
    file = call_counts.path(str(tmp_path), "gateway")
    assert call_counts.read(file) == {}
    for life in (1, 2):
        world = World(counts_file=call_counts.CountsFile(file))
        started = [0] * 256
        started[Method.PUT], started[local("/v3lockpb.Lock/Lock")], started[Method.WATCH] = 5, 1, 2
        started[local("/v3electionpb.Election/Observe")] = started[Method.RANGE_STREAM] = 1
        world.front.versions = [("unknown", [0] * 256), ("3.5", started)]
        dispatcher = world.gateway.dispatcher
        dispatcher.on_call(dispatcher.open_json_call(lambda *_: None), Method.PUT, b"", 0, b"")
        world.arrives(Tick())
        counted = {("unary", "unknown"): 1, ("unary", "3.5"): 6, ("stream", "3.5"): 4}
        clients = {key[1:]: row[0] for key, row in call_counts.read(file).items() if key[0] == "client"}
        assert clients == {series: life * count for series, count in counted.items()}


def test_calls_in_json_count_as_grpc_calls(tmp_path: Path) -> None:
    """In etcd the JSON API is a client of the gRPC API."""
    file = call_counts.path(str(tmp_path), "gateway")
    world = World(counts_file=call_counts.CountsFile(file))
    row = [0] * (LASTED_MS + 1)
    row[STARTED], row[RECEIVED], row[ENDED.start + 14], row[LASTED.start], row[LASTED_MS] = 3, 3, 2, 2, 5
    world.front.methods[Method.PUT] = row
    dispatcher = world.gateway.dispatcher
    for status in (0, 14):
        dispatcher.on_call(dispatcher.open_json_call(lambda *_: None), Method.PUT, b"a put", 0, b"")
        world.arrives(Tick())  # sends it
        world.now += 0.03
        put = next(record for record in reversed(world.link.apply) if record.method == Method.PUT)
        world.applied(put, b"answer" if not status else b"an error", status)
    gone = dispatcher.open_json_call(lambda *_: None)
    dispatcher.on_call(gone, Method.PUT, b"a put", 0, b"")
    dispatcher.close_json_call(gone)
    world.front.bytes_in = 1
    for _ in range(10):
        world.arrives(Tick())
    counts = call_counts.read(file)
    found = counts["method", "unary", "/etcdserverpb.KV/Put"]
    assert (found[STARTED], found[RECEIVED], found[SENT]) == (6, 6, 1)
    assert {code: count for code, count in enumerate(found[ENDED]) if count} == {0: 1, 1: 1, 14: 3}
    assert found[LASTED][:5] == [3, 0, 0, 2, 0], "the two answers took 30 ms"
    assert found[LASTED_MS] == 65
    assert counts["bytes",] == [50 + 15, 60 + 6]


def test_the_buckets_of_the_edge_are_those_of_the_metrics() -> None:
    assert [ms / 1000 for ms in edge.lib.edge_bounds_ms] == list(BOUNDS_SECONDS)


def test_malformed_requests_and_unknown_paths_are_refused(world: World) -> None:
    world.event(edge.CALL, CALL, method=local("/v3lockpb.Lock/Lock"), payload=b"\xff")
    world.event(edge.UNKNOWN, CALL + 2, payload=b"/etcdserverpb.KV/Nothing")
    world.event(edge.UNKNOWN, CALL + 4, payload=b"/nobody.Nothing/At")
    assert [said.status for (said,) in world.front.said.values()] == [errors.Malformed.code, 12, 12]
    assert world.front.said[CALL + 2][0].payload == b"unknown method Nothing for service etcdserverpb.KV"
    assert world.front.said[CALL + 4][0].payload == b"unknown service nobody.Nothing"


def test_the_table_has_every_path_once() -> None:
    table = methods()
    assert len({one.path for one in table}) == len({one.number for one in table}) == len(table)


def test_ticks_are_deferred_until_apply_is_to_be_polled(world: World) -> None:
    deferred = []
    while not world.link.apply:
        deferred.append(world.gateway.deferred_ticks)
        world.arrives(Tick())
    assert deferred == [0, 3, 2, 1, 0]
    assert world.gateway.deferred_ticks == 4
    world.link.reports.raft = {"leader": 0}
    world.applied(world.link.apply[0], b"")
    assert world.gateway.deferred_ticks == 0


def test_no_tick_is_deferred_while_a_client_of_http_may_have_a_deadline(world: World) -> None:
    world.arrives(Tick())
    world.event(edge.BYTES, CALL, payload=b"GET /health HT")
    assert world.gateway.deferred_ticks == 0
    world.event(edge.CLOSED, CALL)
    assert world.gateway.deferred_ticks == 3
