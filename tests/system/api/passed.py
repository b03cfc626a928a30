"""Opens watches on the request port with a plain ZeroMQ socket."""

from __future__ import annotations

from collections.abc import Callable

import zmq

from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Kind, Method
from tests.system.harness.batches import next_batch
from tests.system.harness.cluster import eventually


def hello(protocol: int = wire.PROTOCOL, client: str = "") -> bytes:
    request = pb.HelloRequest(protocol=protocol, client=client, watches=True)
    return wire.encode(Method.HELLO, Kind.CALL, 0, 77, request.SerializeToString())


def say_hello(socket: zmq.Socket[bytes]) -> wire.Record:
    socket.send(hello())
    (record,) = next_batch(socket)
    assert (record.method, record.kind, record.id) == (Method.HELLO, Kind.REPLY, 77)
    return record


def passed_socket(connect: Callable[[], zmq.Socket[bytes]]) -> tuple[zmq.Socket[bytes], pb.HelloResponse]:
    """A connection that the watch process has taken, and its response. It tries again as a client must."""

    def attempt() -> tuple[zmq.Socket[bytes], pb.HelloResponse] | None:
        socket = connect()
        socket.send(hello())
        if socket.poll(1500):
            (record,) = next_batch(socket)
            if record.status != Code.UNAVAILABLE:
                assert (record.status, record.id) == (0, 77), record
                return socket, pb.HelloResponse.FromString(record.payload)
        socket.close(linger=0)
        return None

    return eventually(attempt, what="a connection for watches")


def create_watch(socket: zmq.Socket[bytes], key: bytes, stream: int = 1) -> pb.WatchResponse:
    request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)).SerializeToString()
    socket.send(
        wire.encode(Method.WATCH, Kind.STREAM_OPEN, 0, stream, b"")
        + wire.encode(Method.WATCH, Kind.STREAM_MESSAGE, 0, stream, request)
    )
    (record,) = next_batch(socket)
    response = pb.WatchResponse.FromString(record.payload)
    assert response.created
    return response
