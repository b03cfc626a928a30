"""Which of the two connections to a peer carries a message."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import zmq

from cluster.config.peer_network import UNCONFIRMED_SECONDS, PeerNetwork
from cluster.ipc.peer_protocol import HEAD
from cluster.ipc.transport import Sockets, Ticker
from cluster.replica.links.peer_connections import PeerConnections
from cluster.replica.links.peer_probe import RETRY_SECONDS
from native.poller import Dealer
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS

PROBATION_SECONDS = PeerNetwork().probation_seconds


class Link:
    def __init__(self, peer: zmq.Socket[bytes]) -> None:
        self.peer, self.sockets = peer, Sockets(Ticker(0.01))
        dealer = Dealer("127.0.0.1", str(peer.bind_to_random_port("tcp://127.0.0.1")), discard_input=True)
        self.connections = PeerConnections(self.sockets, dealer, bytes(HEAD.size), PeerNetwork())
        self.main = b""
        self.express_leads_elsewhere = False
        self.probed: set[bytes] = set()
        self.main = eventually(lambda: self.carrier(express=False))
        self.connections.probe.tick(self.connections.main, 0)

    def carrier(self, *, express: bool) -> bytes:
        """The peer's name for the connection that a message takes now; empty if there is none."""
        self.sockets.wait(idle=True)
        is_sent = express and self.connections.send_express(b"x", b"")
        if not is_sent and not self.connections.send(b"x", b""):
            return b""
        while (frames := self.peer.recv_multipart())[1] != b"x":
            self.probed.add(frames[0])
            if frames[0] == self.main or not self.express_leads_elsewhere:
                self.connections.on_pong(int.from_bytes(frames[1][HEAD.size :], "little"))
        return frames[0]

    def uses_express(self, now: float, *, heard: bool = True, is_stuck: bool = False) -> bool:
        self.connections.wants_express = heard
        self.connections.tick(now, is_stuck=is_stuck)
        return self.carrier(express=True) != self.main


@pytest.fixture
def link() -> Iterator[Link]:
    with zmq.Context() as context, context.socket(zmq.ROUTER) as peer:
        peer.linger, peer.rcvtimeo = 0, int(HANG_SECONDS * 1000)
        made = Link(peer)
        yield made
        made.connections.close()


def test_the_express_connection_opens_once_the_peer_takes_part(link: Link) -> None:
    assert not any(link.uses_express(0, heard=False) for _ in range(10))
    eventually(lambda: link.uses_express(0))
    assert link.carrier(express=False) == link.main


def test_an_express_connection_to_another_member_is_not_used_and_is_replaced(link: Link) -> None:
    link.express_leads_elsewhere = True
    eventually(lambda: not link.uses_express(0) and len(link.probed) == 2)
    assert not any(link.uses_express(RETRY_SECONDS * step) for step in range(10))
    assert not any(link.uses_express(UNCONFIRMED_SECONDS) for _ in range(10))
    link.express_leads_elsewhere = False
    eventually(lambda: link.uses_express(UNCONFIRMED_SECONDS + PROBATION_SECONDS))
    assert len(link.probed) == 3


def test_after_a_loss_all_messages_take_the_main_connection_until_it_has_worked_for_a_while(link: Link) -> None:
    eventually(lambda: link.uses_express(0))
    link.connections.lost()
    assert not any(link.uses_express(100) for _ in range(10)), "it is not confirmed"
    link.connections.probe.tick(link.connections.main, 100)
    assert not any(link.uses_express(100) for _ in range(10))
    assert not link.uses_express(101, is_stuck=True)
    assert not any(link.uses_express(100 + PROBATION_SECONDS) for _ in range(10))
    eventually(lambda: link.uses_express(101 + PROBATION_SECONDS))
