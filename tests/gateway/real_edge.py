"""The gateway with the real edge and etcd's methods. Apply and watch only record what they get."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

from cluster.gateway.gateway_link import ResponseFrame
from cluster.gateway.gatewayd import Gateway
from cluster.gateway.methods import methods
from cluster.runtime.metrics import GatewayMetrics
from kvorum import wire
from kvorum.wire import Kind
from native.edge import Edge, Limits
from tests.gateway.harness import Link
from tests.native.edges import DEFAULT, Answering, Peer


class Node:
    """The test takes the gateway's turns, and gives apply's responses."""

    def __init__(self, front: Edge) -> None:
        self.edge, self.link, metrics = front, Link(), GatewayMetrics()
        metrics.open(None)
        self.gateway = Gateway(front, self.link, metrics)

    def respond(self, to: wire.Record, payload: bytes, status: int = 0, kind: int = Kind.REPLY) -> None:
        self.link.arriving.append(ResponseFrame(wire.encode(to.method, kind, status, to.id, payload)))
        self.gateway.turn()


class Client(Peer):
    """An HTTP/2 connection to a Node, which takes a turn whenever the client waits."""

    def __init__(self, node: Node, *, window: int | None = None) -> None:
        self.node = node
        super().__init__(node.edge, Answering(node.edge), window=window)

    def work(self) -> None:
        self.node.gateway.turn()

    def at_apply(self) -> wire.Record:
        """Wait for the next request at apply, and remove it."""
        self.until(lambda: self.node.link.apply)
        return self.node.link.apply.pop(0)


@contextmanager
def running(limits: Limits = DEFAULT) -> Iterator[Node]:
    with closing(Edge(methods(), limits)) as front:
        yield Node(front)
