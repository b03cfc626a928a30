"""Apply learns what each client of the real edge has not read, and can have its connection closed."""

from __future__ import annotations

import socket
from contextlib import closing

import pytest

from cluster.gateway.backlogs import STEP_BYTES
from cluster.gateway.gateway_link import ResponseFrame
from cluster.ipc.origins import WITHHELD
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Kind, Method
from tests.gateway.real_edge import Client, Node, running
from tests.native.edges import framed

LISTING = pb.RangeResponse(kvs=[pb.KeyValue(key=b"k", value=bytes(4 * STEP_BYTES))]).SerializeToString()


def disconnect(node: Node, connection: int) -> None:
    node.link.arriving.append(ResponseFrame(wire.encode(0, Kind.CLIENT, 0, connection, b"")))
    node.gateway.turn()


@pytest.mark.parametrize("end", ["read", "cancelled", "closed", "dropped"])
def test_an_unread_grpc_response_is_reported_until_it_is_gone(end: str) -> None:
    with running() as node, closing(Client(node, window=0)) as client:
        stream = client.call(b"", wire.METHODS[Method.RANGE].path)
        call = client.at_apply()
        node.respond(call, LISTING)
        ((connection, size),) = node.link.unread.items()
        assert connection == call.id >> 32 << 32
        assert len(LISTING) <= size - WITHHELD < len(LISTING) + 200
        if end == "read":
            client.h2.increment_flow_control_window(1 << 30)
            client.h2.increment_flow_control_window(1 << 30, stream)
            assert client.result(stream) == (0, "", framed(LISTING))
        elif end == "cancelled":
            client.h2.reset_stream(stream)
            client.flush()
        elif end == "closed":
            client.close()
        else:
            disconnect(node, connection)
            client.until(lambda: client.ended)
        node.gateway.turn()
        assert (node.link.unread, node.edge.stats()["outbound"]) == ({}, 0)


def test_a_json_client_that_does_not_read_is_reported_and_can_be_dropped() -> None:
    ours, theirs = socket.socketpair()
    with running() as node, ours:
        node.edge.adopt(theirs.detach())
        ours.sendall(b"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}")
        while not node.link.apply:
            node.gateway.turn()
        node.respond(node.link.apply.pop(), LISTING)
        while node.gateway.dispatcher.jobs.busy:
            node.gateway.turn()
        ((connection, size),) = node.link.unread.items()
        assert size > len(LISTING) > node.edge.stats()["outbound"] > 0
        disconnect(node, connection)
        assert (node.link.unread, node.gateway.dispatcher.backlogs.json_bytes) == ({}, 0)
        assert [node.edge.stats()[name] for name in ("connections", "outbound", "dropped")] == [0, 0, 1]
