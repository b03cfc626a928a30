"""The peer port of a raft process's link, with a caller that the test controls."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest
import zmq

from cluster.config.node import NodeConfig, resolve
from cluster.ipc.message_types import PeerLost, PeerReconnected, Tick
from cluster.ipc.peer_messages import JoinRequest
from cluster.ipc.peer_protocol import HEAD, JOIN, VERSION
from cluster.replica.links.raft_link import RaftLink
from cluster.runtime.metrics import RaftMetrics
from tests.conftest import PortBlock
from tests.system.harness.cluster import eventually

FLOOR, INTRODUCTION, MEMBERS = 1, 4, 11
PEER, UNKNOWN = 2, 7


class Port:
    """The link of a member whose only peer is PEER, and a caller at its peer port."""

    def __init__(self, config: NodeConfig, wal_fd: int, caller: zmq.Socket[bytes]) -> None:
        metrics = RaftMetrics()
        metrics.open(None)
        self.config, self.caller, self.link = config, caller, RaftLink(config, metrics, wal_fd)

    def poll(self) -> list[object]:
        self.link.wait(idle=False, disk=False)
        return [item for item in self.link.receive() if not isinstance(item, Tick | PeerLost | PeerReconnected)]

    def next_loss(self) -> PeerLost:
        def losses() -> list[PeerLost]:
            self.link.wait(idle=True, disk=False)
            return [item for item in self.link.receive() if isinstance(item, PeerLost)]

        return eventually(losses)[0]

    def deliver(
        self, what: int, sender: int, *, same_history: bool = True, body: bytes = b"", number: int = 9
    ) -> list[object]:
        """What the link makes of this message. A request to join follows it, to mark the end."""
        history = self.config.history_id ^ (not same_history)
        head = HEAD.pack(VERSION, what, history, sender, self.config.member_id) + struct.pack("<Q", number)
        self.caller.connect(self.config.listen_peers[0])
        self.caller.send_multipart([head, body] if body else [head])
        self.caller.send(HEAD.pack(VERSION, JOIN, 0, 0, 0))
        items: list[object] = []

        def is_complete() -> bool:
            items.extend(self.poll())
            return bool(items) and isinstance(items[-1], JoinRequest)

        eventually(is_complete)
        return items[:-1]


@pytest.fixture
def port(tmp_path: Path, ports: PortBlock, request: pytest.FixtureRequest) -> Iterator[Port]:
    """Its parameter is the id of the snapshot that the member was restored from."""
    config = resolve({"listen-peer-urls": f"http://127.0.0.1:{ports.base}"})
    config = config._replace(run_dir=str(tmp_path), snapshot_id=getattr(request, "param", 0))
    reader, writer = os.pipe()
    with zmq.Context() as context, context.socket(zmq.DEALER) as caller:
        caller.linger = 0
        made = Port(config, reader, caller)
        made.link.connect({PEER: f"http://127.0.0.1:{ports.base + 1}"}, {})
        yield made
    del made.link  # closes its sockets
    os.close(reader)
    os.close(writer)
