"""Requests, responses and events that take longer on a link than the heartbeat timeout."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum._connections import sockets
from kvorum.wire import Kind, Method
from tests.support.relay import Relay
from tests.system.harness.cluster import Cluster

BYTES_PER_SECOND = 125_000
VALUE = bytes(4 * BYTES_PER_SECOND)


@contextlib.contextmanager
def slow_connection(port: int) -> Iterator[sockets.Socket]:
    """The client's socket, with its heartbeats, at a relay of 1 Mbit/s to this port."""
    with Relay(f"127.0.0.1:{port}") as relay:
        relay.bytes_per_second = BYTES_PER_SECOND
        with contextlib.closing(sockets.Socket(f"tcp://{relay.address}")) as client:
            yield client


def exchange(client: sockets.Socket, batch: bytes) -> bytes:
    """Send a batch, unless it is empty, and return the payload of the next record."""
    deadline = time.monotonic() + 30
    while True:
        client.read_monitor()
        assert not client.reason
        assert time.monotonic() < deadline
        if batch and client.send(batch):
            batch = b""
        if client.socket.poll(50) and (received := client.receive()):
            [record] = wire.decode(received)
            assert not record.status, record.payload
            return record.payload


def call(method: Method, request: pb.HelloRequest | pb.PutRequest | pb.RangeRequest) -> bytes:
    return wire.encode(method, Kind.CALL, 0, 1, request.SerializeToString())


@pytest.mark.soak
@pytest.mark.alone
def test_a_large_value_is_written_read_and_watched_at_one_megabit(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster, slow_connection(int(cluster.endpoint(0).split(":")[1])) as calls:
        hello = exchange(calls, call(Method.HELLO, pb.HelloRequest(protocol=wire.PROTOCOL, chunks=True)))
        exchange(calls, call(Method.PUT, pb.PutRequest(key=b"large", value=VALUE)))
        found = exchange(calls, call(Method.RANGE, pb.RangeRequest(key=b"large")))
        assert pb.RangeResponse.FromString(found).kvs[0].value == VALUE

        with slow_connection(int(pb.HelloResponse.FromString(hello).members[0].watch.split(":")[2])) as watches:
            options = pb.WatchStreamOptions(chunks=True).SerializeToString()
            create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"large", start_revision=1))
            batch = wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, 1, options)
            batch += wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, 1, create.SerializeToString())
            assert pb.WatchResponse.FromString(exchange(watches, batch)).created
            assert pb.WatchResponse.FromString(exchange(watches, b"")).events[0].kv.value == VALUE
