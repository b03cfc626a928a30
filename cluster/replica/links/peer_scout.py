"""Finds out when a member answers at its new peer URLs, while its messages still take the connection to the old one."""

from __future__ import annotations

from cluster.config.node import NodeConfig
from cluster.config.urls import for_clients
from cluster.ipc import sockets
from cluster.ipc.transport import Sockets
from cluster.replica.links.peer_failures import PeerFailures
from cluster.replica.links.peer_probe import Probe
from cluster.replica.links.peer_route import PeerRoute


class Scout:
    """A connection that probes the addresses of `route` in turn. It takes one of the Poller's sources until `close`.

    Once `probe` is confirmed, `route.address` leads to the member. `ping_head` is the header of a PING to the member.
    """

    def __init__(self, node: NodeConfig, own: Sockets, route: PeerRoute, member: int, ping_head: bytes) -> None:
        self._node = node
        self._sockets = own
        self.route = route
        self._failures = PeerFailures(member)
        self.probe = Probe(own, ping_head)
        self._socket = self._dial()

    def _dial(self) -> int:
        return self._sockets.add(sockets.peer_dealer(self.route.address, self._node.peer_tls, self._node.peer_network))

    def tick(self, now: float) -> None:
        """Probe the address, and log why it fails. Dial the next, which may be the same, if it has failed for long."""
        if reason := self._sockets.poller.refusal(self._socket):
            self._failures.failed(for_clients(self.route.address), f"{reason}. Its previous peer URL is still in use")
        probed = self.probe.tick(self._socket, now)
        if self.probe.unanswered_seconds(now) >= self._node.peer_network.unconfirmed_seconds:
            self.route.advance()
        elif not self.route.switch(now, sent=bool(probed), failed=probed is False):
            return
        self.close()
        self.probe.reset()
        self._socket = self._dial()

    def send(self, head: bytes, body: bytes) -> None:
        self._sockets.send(self._socket, head, body)

    def close(self) -> None:
        self._sockets.remove(self._socket)
