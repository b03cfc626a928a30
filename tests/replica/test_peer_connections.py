"""Which of the two connections to a peer carries a message."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import zmq

from cluster.ipc.transport import Sockets, Ticker
from cluster.replica.peer_connections import PROBATION_SECONDS, STALLED_TIMEOUTS, PeerConnections
from native.poller import Dealer, Poller
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS


class Link:
    def __init__(self, peer: zmq.Socket[bytes]) -> None:
        self.peer, self.sockets = peer, Sockets(Ticker(0.01))
        dealer = Dealer("127.0.0.1", str(peer.bind_to_random_port("tcp://127.0.0.1")), discard_input=True)
        self.connections = PeerConnections(self.sockets, dealer)
        self.main = eventually(lambda: self.carrier(express=False))

    def carrier(self, *, express: bool) -> bytes:
        """The peer's name for the connection that a message takes now; empty if there is none."""
        self.sockets.wait(idle=True)
        return self.peer.recv_multipart()[0] if self.connections.send(b"x", b"", express) else b""

    def uses_express(self, now: float, *, heard: bool = True) -> bool:
        self.connections.wants_express = heard
        self.connections.tick(now)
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


@pytest.mark.parametrize("is_main", [True, False])
def test_after_a_stall_all_messages_take_the_main_connection_for_a_while(link: Link, is_main: bool) -> None:
    def retransmissions(_: Poller, source: int) -> int:
        return STALLED_TIMEOUTS if (source == link.connections.main) == is_main else 0

    eventually(lambda: link.uses_express(0))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Poller, "retransmissions", retransmissions)
        assert not link.uses_express(0)
    assert not any(link.uses_express(PROBATION_SECONDS / 2) for _ in range(10))
    eventually(lambda: link.uses_express(PROBATION_SECONDS))
