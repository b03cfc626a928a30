"""Connections and calls that end in every way, hundreds of times, leave nothing behind in the gateway and its edge."""

from __future__ import annotations

import gc
import os
import socket
from collections import deque
from collections.abc import Callable
from contextlib import closing
from types import FunctionType, ModuleType

import pytest

from cluster.gateway.gateway_link import Disconnected
from cluster.gateway.local_calls import LOCAL
from cluster.ipc.message_types import Tick
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from tests.gateway.real_edge import Client, Node, running

PATHS = sorted({shape.path for shape in [*wire.METHODS.values(), *LOCAL.values()]})
STREAMS = ("Watch", "LeaseKeepAlive")
SOME = [path for path in PATHS if path.rpartition("/")[2] in (*STREAMS, "Put", "RangeStream", "Snapshot", "Lock")]


def references(root: object) -> int:
    """The number of references that are reachable from `root`, without those of classes, functions and modules."""
    count, seen, pending = 0, {id(root)}, [root]
    while pending:
        one = pending.pop()
        found = [*one, *one.values()] if isinstance(one, dict) else gc.get_referents(one)
        count += len(found)
        for other in found:
            if id(other) not in seen and not isinstance(other, type | FunctionType | ModuleType):
                seen.add(id(other))
                pending.append(other)
    return count


def settle(node: Node) -> None:
    """Apply fails all requests until none is left and all connections are closed. The test forgets the records."""
    for _ in range(10):
        node.link.arriving.append(Tick())
        node.gateway.turn()
        requests, node.link.apply = deque(node.link.apply), []
        for request in requests:
            if request.method == Method.STATUS:
                node.respond(request, pb.StatusResponse(leader=1).SerializeToString())
            elif request.kind == Kind.CALL:
                node.respond(request, errors.TimedOut.text.encode(), errors.TimedOut.code)
    assert node.edge.stats()["connections"] == 0
    node.link.all.clear()
    node.link.watch.clear()
    node.link.announced_to_watch.clear()


def begin_calls(client: Client, paths: list[str]) -> list[int]:
    streams = []
    for path in paths:
        for metadata in ({}, {"hasleader": "true", "grpc_timeout": "1H"}):
            streams.append(client.open(path, **metadata))
            client.message(streams[-1], b"", end=not path.endswith(STREAMS))
    client.flush()
    client.turn()
    return streams


def put_only(node: Node) -> None:
    with closing(Client(node)) as client:
        stream = client.call(b"", wire.METHODS[Method.PUT].path)
        node.respond(client.at_apply(), b"")
        assert client.result(stream)[0] == 0


def disconnect(node: Node) -> None:
    with closing(Client(node)) as client:
        begin_calls(client, SOME)


def cancel(node: Node) -> None:
    with closing(Client(node)) as client:
        for stream in begin_calls(client, SOME):
            client.h2.reset_stream(stream)
        client.flush()
        client.turn()


def processes_die(node: Node) -> None:
    with closing(Client(node)) as client:
        begin_calls(client, SOME)
        node.link.arriving += [Disconnected("apply"), Disconnected("watch")]
        client.work()  # h2 cannot read the responses that follow a GOAWAY


def json_clients_leave(node: Node) -> None:
    head = "POST /v3/{} HTTP/1.1\r\nHost: a\r\nGrpc-Timeout: 1H\r\nContent-Length: 2\r\n\r\n{{}}"
    requests = [head.format(path) for path in ("kv/put", "watch", "lease/keepalive", "lock/lock")]
    for request in [*requests, requests[0][:-1], requests[0][:10], "GET /health HTTP/1.1\r\nHost: a\r\n\r\n"]:
        ours, theirs = socket.socketpair()
        with ours:
            node.edge.adopt(theirs.detach())
            ours.sendall(request.encode())
            node.gateway.turn()


@pytest.mark.parametrize("rounds", [30, pytest.param(500, marks=pytest.mark.soak)])
@pytest.mark.parametrize("step", [put_only, disconnect, cancel, processes_die, json_clients_leave])
def test_nothing_grows_with_repetitions(step: Callable[[Node], None], rounds: int) -> None:
    """The counts are exact, so one leaked object in a round shows."""
    with running() as node:

        def usage(times: int) -> tuple[int, int, int]:
            for _ in range(times):
                step(node)
                settle(node)
            assert node.gateway.dispatcher.stream_count == 0
            return references(node.gateway), node.edge.stats()["memory"], len(os.listdir("/proc/self/fd"))

        gc.collect()  # earlier tests may have left descriptors
        before = usage(5)
        after = usage(rounds)
    assert after[0] < before[0] + rounds, "references in Python"
    assert after[1] <= before[1], "bytes in the edge"
    assert after[2] <= before[2], "descriptors"
