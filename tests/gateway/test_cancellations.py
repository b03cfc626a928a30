"""Apply hears of every read that no one waits for, after the read itself. The gateway expects no response to it."""

from __future__ import annotations

import socket
import struct
import time
from contextlib import closing

import pytest

from cluster.gateway.batcher import NEVER_MS
from cluster.ipc.message_types import Tick
from kvorum import wire
from kvorum.wire import Kind, Method
from native import edge
from tests.gateway import real_edge
from tests.gateway.busy import busy, gets
from tests.gateway.harness import CALL, World
from tests.gateway.http.jsonclient import Client
from tests.native.edges import WAIT

RANGE = wire.METHODS[Method.RANGE].path


def cancellation(call: wire.Record) -> wire.Record:
    return wire.Record(call.method, Kind.STREAM_CLOSE, 0, call.id, b"")


@pytest.mark.parametrize("metadata", [{}, {"hasleader": "true"}])
@pytest.mark.parametrize("end", ["reset", pytest.param("deadline", marks=pytest.mark.integration), "disconnect"])
@pytest.mark.parametrize("begun", [False, True])
def test_a_grpc_read_is_cancelled(metadata: dict[str, str], end: str, begun: bool) -> None:
    with real_edge.running() as node, closing(real_edge.Client(node)) as client:
        stream = client.call(b"", RANGE, grpc_timeout="100m" if end == "deadline" else "1H", **metadata)
        call, first = client.at_apply(), struct.pack("<I", 3) + b"a"
        if begun:
            node.respond(call, first, 1, Kind.PART)
        if end == "reset":
            client.h2.reset_stream(stream)
        elif end == "disconnect":
            client.socket.shutdown(socket.SHUT_RDWR)
        deadline = time.monotonic() + WAIT
        while not node.link.apply:
            assert time.monotonic() < deadline
            client.flush()
            client.work()
        assert node.link.apply == [cancellation(call)]
        node.respond(call, b"bc" if begun else first, not begun, Kind.PART)
        node.respond(call, b"late")
        assert node.edge.poll().waiting == node.edge.stats()["streams"] == node.edge.stats()["outbound"] == 0
        assert node.link.apply == [cancellation(call)]


def test_only_calls_that_can_be_pending_reads_are_cancelled() -> None:
    with real_edge.running() as node, closing(real_edge.Client(node)) as client:
        answered = client.call(b"", RANGE)
        node.respond(client.at_apply(), b"")
        client.result(answered)
        streams = [client.call(b"", wire.METHODS[method].path) for method in (Method.PUT, Method.TXN)]
        _, txn = client.at_apply(), client.at_apply()
        for stream in (*streams, client.open(RANGE)):
            client.h2.reset_stream(stream)
        assert client.at_apply() == cancellation(txn)
        assert not node.link.apply


@pytest.mark.parametrize("room", [True, False])
def test_a_cancellation_follows_a_call_that_was_held_for_batching(world: World, room: bool) -> None:
    busy(world)
    world.calls(*gets(3), under_way=97)
    assert not world.link.apply
    world.link.room = room
    world.event(edge.CANCELLED, CALL + 2, method=Method.RANGE, status=1)
    world.link.room = True
    world.gateway.turn()
    *calls, last = world.link.apply
    assert (len(calls), last) == (3, cancellation(calls[1]))
    assert world.gateway.wait_ms == NEVER_MS


@pytest.mark.parametrize("end", ["deadline", "disconnect"])
def test_a_json_read_is_cancelled(world: World, end: str) -> None:
    client = Client(world)
    client.post("/v3/kv/range", b"{}", "Grpc-Timeout: 100m\r\n")
    (call,) = world.link.apply
    if end == "disconnect":
        world.event(edge.CLOSED, client.id)
    for _ in range(2):
        world.arrives(Tick())
    assert world.link.apply == [call, cancellation(call)]
    client.got()
    world.applied(call, b"")
    assert client.got() == b""
