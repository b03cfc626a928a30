"""The request port sends chunks to the clients whose Hello asks for them."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
import zmq

from cluster.apply.link import ApplyLink
from cluster.config.node import resolve
from cluster.ipc.transport import ClientFrame, asks_for_chunks
from cluster.runtime.metrics import ApplyMetrics
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.core.chunks import Chunks
from kvorum.wire import Kind, Method
from tests.conftest import PortBlock
from tests.timing import HANG_SECONDS

ASKS = pb.HelloRequest(protocol=wire.PROTOCOL, chunks=True).SerializeToString()
SILENT = pb.HelloRequest(protocol=wire.PROTOCOL).SerializeToString()


def call(method: Method, payload: bytes) -> bytes:
    return wire.encode(method, Kind.CALL, 0, 1, payload)


def test_only_a_hello_can_ask() -> None:
    assert asks_for_chunks(call(Method.HELLO, ASKS) + call(Method.PUT, b"\xff"))
    others = [b"", b"?", call(Method.HELLO, SILENT) + ASKS, call(Method.HELLO, b"\xff"), call(Method.RANGE, ASKS)]
    assert not any(map(asks_for_chunks, others))


@pytest.mark.parametrize(
    ("hello", "is_gateway", "frames"), [(ASKS, False, 4), (SILENT, False, 1), (ASKS, True, 1)], ids=str
)
def test_who_gets_chunks(tmp_path: Path, ports: PortBlock, hello: bytes, is_gateway: bool, frames: int) -> None:
    """The gateway passes on the Hello of any JSON client, and cannot join chunks."""
    node = resolve({"listen-native-url": f"tcp://127.0.0.1:{ports.base}"})._replace(run_dir=str(tmp_path))
    metrics = ApplyMetrics()
    metrics.open(None)
    link = ApplyLink(node, metrics)
    response = wire.encode(Method.RANGE, Kind.REPLY, 0, 1, bytes(100_000))
    with zmq.Context() as context, context.socket(zmq.DEALER) as client:
        client.linger = 0
        client.connect(f"ipc://{node.ipc('calls')}" if is_gateway else node.listen_native)
        client.send(call(Method.HELLO, hello))
        received, deadline = list[bytes](), time.monotonic() + HANG_SECONDS
        while len(received) < frames:
            assert time.monotonic() < deadline
            link.wait(idle=True, retry=True)
            for item in link.receive():
                if isinstance(item, ClientFrame):
                    assert link.send(item.identity, response)
            if client.poll(0):
                received.append(client.recv())
    chunks = Chunks(1 << 20)
    assert [chunks.join(frame) for frame in received] == [b""] * (frames - 1) + [response]
