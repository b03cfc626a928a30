"""Which of the two connections to a peer carries a message."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import zmq

from cluster.ipc.peer_protocol import HEAD
from cluster.ipc.transport import Sockets, Ticker
from cluster.replica.peer_connections import PROBATION_SECONDS, STALLED_TIMEOUTS, UNCONFIRMED_SECONDS, PeerConnections
from cluster.replica.peer_probe import RETRY_SECONDS
from native.poller import Dealer, Poller
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS


class Link:
    def __init__(self, peer: zmq.Socket[bytes]) -> None:
        self.peer, self.sockets = peer, Sockets(Ticker(0.01))
        dealer = Dealer("127.0.0.1", str(peer.bind_to_random_port("tcp://127.0.0.1")), discard_input=True)
        self.connections = PeerConnections(self.sockets, dealer, bytes(HEAD.size))
        self.main = b""
        self.express_leads_elsewhere = False
        self.probed: set[bytes] = set()
        self.main = eventually(lambda: self.carrier(express=False))
        self.connections.probe.tick(self.connections.main, 0)

    def carrier(self, *, express: bool) -> bytes:
        """The peer's name for the connection that a message takes now; empty if there is none."""
        self.sockets.wait(idle=True)
        if not self.connections.send(b"x", b"", express):
            return b""
        while (frames := self.peer.recv_multipart())[1] != b"x":
            self.probed.add(frames[0])
            if frames[0] == self.main or not self.express_leads_elsewhere:
                self.connections.on_pong(int.from_bytes(frames[1][HEAD.size :], "little"))
        return frames[0]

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


def test_an_express_connection_to_another_member_is_not_used_and_is_replaced(link: Link) -> None:
    link.express_leads_elsewhere = True
    eventually(lambda: not link.uses_express(0) and len(link.probed) == 2)
    assert not any(link.uses_express(RETRY_SECONDS * step) for step in range(10))
    assert not link.uses_express(UNCONFIRMED_SECONDS)
    link.express_leads_elsewhere = False
    eventually(lambda: link.uses_express(UNCONFIRMED_SECONDS + PROBATION_SECONDS))
    assert len(link.probed) == 3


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
