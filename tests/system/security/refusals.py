"""Sends one request natively and over gRPC, and returns how the node refuses it."""

from __future__ import annotations

from collections.abc import Iterator

import grpc
import zmq
from google.protobuf.message import Message

from kvorum import wire
from kvorum.wire import METHODS, Kind, Method
from tests.system.harness.batches import next_batch
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS


def refusal(node: Cluster, request: Message, token: str) -> set[str]:
    """What a node answers to a kvorum client and to an etcd client; "" if it does the call."""
    method = next(number for number, shape in METHODS.items() if shape.request is type(request))
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.linger = 0
        socket.connect(f"tcp://{node.endpoint(0)}")
        call = wire.encode(method, Kind.CALL, 1 if token else 0, 5, request.SerializeToString())
        socket.send(wire.encode(0, Kind.TOKEN, 0, 1, token.encode()) + call)
        assert socket.poll(int(HANG_SECONDS * 1000))
        (answer,) = next_batch(socket)
    natively = answer.payload.decode() if answer.status else ""
    with grpc.insecure_channel(node.gateway(0)) as channel:
        shape = METHODS[method]
        form, sent = {
            Method.LEASE_KEEP_ALIVE: (channel.stream_stream, iter([request])),
            Method.SNAPSHOT: (channel.unary_stream, request),
        }.get(method, (channel.unary_unary, request))
        function = form(shape.path, shape.request.SerializeToString, shape.response.FromString)
        try:
            answer = function(sent, metadata=[("token", token)] if token else None, timeout=HANG_SECONDS)
            if isinstance(answer, Iterator):
                next(answer)
        except grpc.RpcError as error:
            return {natively, error.details()}
    return {natively, ""}
