"""The link to one other member. Two members communicate if either can dial the other.

    the dialled connection is confirmed (peer_probe.py) ────▶ send on it or its express one (peer_connections.py)
    it is not, and there is a return path (return_path.py) ─▶ send on the connection that the member has dialled
    neither ────────────────────────────────────────────────▶ try the dialled connection

Dialling and probing continue meanwhile, so messages return to the member's URL once it is right again. An open
connection that stays unconfirmed is dialled again, which resolves the name again. Each message takes one connection,
and Raft tolerates the reordering at a switch.

Only responses show that a connection works. The sockets end one that stays silent (cluster/ipc/sockets.py), whichever
member has dialled it, and then the rules above apply. A path can also pass probes and stop at the first large message.
So if the dialled connection gets stuck repeatedly, the return path is preferred for a while.

A connection that ends can lose requests of this member, and responses for which the other one waits. So as soon as
another connection takes messages, this member sends a RECONNECTED notice on it, and both members repeat what is pending
(`Raftd._resend`). Releases up to 0.6.0 send no notice, but their probes show that a connection is new. A full queue
causes no notice, because copies would only fill it further.

A connection is used in both directions only if the member's URL and all of this member's peer ports agree in their use
of TLS. Otherwise it could carry entries in plain text to an https member, or admit messages without a certificate.
"""

from __future__ import annotations

from typing import Final

from cluster.config.listeners import encrypted
from cluster.config.node import NodeConfig
from cluster.config.urls import for_clients
from cluster.ipc import peer_protocol as protocol
from cluster.ipc import sockets
from cluster.ipc.message_types import PeerLost
from cluster.ipc.peer_protocol import HEAD, VERSION
from cluster.ipc.transport import Sockets
from cluster.replica.links.peer_codec import Encoded, encode_control
from cluster.replica.links.peer_connections import PeerConnections, is_suspect
from cluster.replica.links.peer_failures import PeerFailures
from cluster.replica.links.peer_route import PeerRoute
from cluster.replica.links.return_path import ReturnPath

_IDS: Final = slice(2, HEAD.size)


class MemberLink:
    """`urls`: the peer URLs of member `id`, separated by commas. `listener`: the peer port. `raft_type`: the type of
    the core's messages. Times are seconds of a monotonic clock."""

    def __init__(self, node: NodeConfig, own: Sockets, listener: int, id: int, urls: str, raft_type: int) -> None:
        self._node, self._sockets, self._listener, self._id = node, own, listener, id
        self._network = node.peer_network
        self.route = PeerRoute(urls, self._network.redial_seconds)
        self._failures = PeerFailures(id)
        self._return = ReturnPath(own, listener)
        self._incoming_ids = HEAD.pack(VERSION, 0, node.history_id, id, node.member_id)[_IDS]
        self.raft_head = self.head(raft_type)
        self.identity = b""
        """The connection at the peer port that last brought a message of this member."""
        self.sent = self.received = 0
        """Bytes since the last tick."""
        self.has_ponged = False
        self._has_used_return = False  # the member has sent on the connection that this one has dialled
        self._dialled_sent = self._dialled_failed = False  # since the last tick
        self._heard_at = 0.0
        self.is_stuck = False
        """A connection with entries, to or from the member, has gone silent, and no other has replaced it yet."""
        self._was_suspect = False  # the dialled connection, at the last tick
        self._stuck_at: float | None = None  # when it was last lost in that state
        self._avoid_until = 0.0
        self._avoids_dialled = False
        self._used_return = False  # at the last call of `resume`
        self._probed_on: dict[int, bytes] = {}  # the connections of the member's last probes, by their OFFERS_RETURN
        self._peer_has_reconnected = False
        self.connections = self._dial()

    def head(self, kind: int) -> bytes:
        return HEAD.pack(VERSION, kind, self._node.history_id, self._node.member_id, self._id)

    def _is_two_way(self) -> bool:
        return {encrypted(url) for url in self._node.listen_peers} == {encrypted(self.route.address)}

    def _dial(self) -> PeerConnections:
        dealer = sockets.peer_dealer(self.route.address, self._node.peer_tls, self._network, notify=True)
        dealer = dealer._replace(discard_input=not self._is_two_way())
        return PeerConnections(self._sockets, dealer, self.head(protocol.PING), self._network)

    def _wants_return(self) -> bool:
        return self._avoids_dialled or not self.connections.probe.confirmed

    def _uses_return(self) -> bool:
        return self._return.is_proven and self._wants_return()

    def send(self, head: bytes, body: bytes, express: bool) -> bool:
        """Returns False if the message was not sent: the queue is full, or there is no connection."""
        if express and self.connections.send_express(head, body):
            return True
        if self._uses_return():
            if self._return.send(head, body):
                return True
            if self._return.is_proven:
                return False
            self._on_return_ended()
        if self.connections.send(head, body):
            self._dialled_sent = True
            return True
        self._dialled_failed = True
        if not self.connections.is_open():
            self.connections.has_lost_messages = True
        return False

    def resume(self, now: float) -> bool:
        """Call this when a connection may have changed. Returns whether pending messages must be sent again now."""
        connections = self.connections
        if not connections.probe.confirmed and connections.probe.tick(connections.main, now):
            self._dialled_sent = True
        if self._uses_return() != self._used_return:  # the connection that was left may be dead
            connections.has_lost_messages = True
        must_resend = self._peer_has_reconnected
        self._peer_has_reconnected = False
        if connections.has_lost_messages:
            must_resend = self.send(self._ping(protocol.RECONNECTED), b"", express=False)
            connections.has_lost_messages = not must_resend
        self._used_return = self._uses_return()
        return must_resend

    def on_probe(self, identity: bytes, number: int) -> None:
        """Note whether this PING shows that the member has replaced a connection."""
        if number == protocol.RECONNECTED:
            self._peer_has_reconnected = True
            return
        kind = number & protocol.OFFERS_RETURN
        if self._probed_on.get(kind, identity) != identity:
            self._peer_has_reconnected = True
        self._probed_on[kind] = identity

    def receive(self) -> list[list[bytes]]:
        """The member's messages on the dialled connection, with an empty identity as their first frame. Whoever is at
        that address cannot speak for other members."""
        arrived = self._sockets.receive(self.connections.main)
        found = [[b"", *frames] for frames in arrived if frames[0][_IDS] == self._incoming_ids]
        self._has_used_return |= bool(found)
        return found

    def loss(self, now: float) -> PeerLost | None:
        """The failure of the dialled connection since the last call, if any."""
        poller, main = self._sockets.poller, self.connections.main
        has_ended, refusals = poller.disconnected(main), poller.closed_ports(main)
        if not has_ended and not refusals:
            return None
        if self._was_suspect:
            self._on_stuck(now)
        self.connections.lost()
        if has_ended and not self._used_return:
            self.connections.has_lost_messages = True
        self._has_used_return = False
        return PeerLost(self._id, refusals)

    def _on_stuck(self, now: float) -> None:
        if self._stuck_at is not None and now - self._stuck_at < 2 * self._network.avoid_seconds:
            self._avoid_until = now + self._network.avoid_seconds
        self._stuck_at = now
        self._was_suspect = False

    def is_at_port(self) -> bool:
        """Whether the member has a connection at the peer port."""
        return self._sockets.address(self._listener, self.identity) is not None

    def is_only_on_return_path(self) -> bool:
        """Whether the member is heard without a connection at the peer port."""
        return self._has_used_return and not self.is_at_port()

    def on_offer(self, identity: bytes) -> None:
        """A new connection of the member may come from a new address, while the old one still looks open."""
        used_return = self._uses_return()
        if self._is_two_way() and self._return.on_offer(identity):
            self.connections.doubt()
            if used_return:
                self._on_return_ended()
            if not self.connections.is_open():
                self._ask_for_introduction()

    def _on_return_ended(self) -> None:
        self.connections.suspend_express()
        self.connections.has_lost_messages = True

    def _ask_for_introduction(self) -> None:
        self._return.ask(self._ping(protocol.ASKS_INTRODUCTION))

    def _ping(self, number: int) -> bytes:
        return self.head(protocol.PING) + encode_control(protocol.PING, number)[1]

    def introduce(self, log_id: int) -> None:
        """Respond to the member's request on the dialled connection, because only there does the response count."""
        kind, number, _ = encode_control(protocol.INTRODUCTION, log_id)
        self.connections.send(self.head(kind) + number, b"")

    def announce(self, members: Encoded) -> None:
        """Send the membership if another node may be at the member's URL. An empty one needs it before this cluster
        stops, or it stays in doubt about it (lookout.py)."""
        if not self.connections.probe.confirmed:
            kind, number, body = members
            self.connections.send(self.head(kind) + number, body)

    def on_introduction(self, identity: bytes, log_id: int) -> None:
        if identity:
            self._return.on_introduction(identity, log_id)

    def on_verdict(self, log_id: int, head: bytes, body: bytes, *, is_recorded: bool) -> None:
        """Call this before the INTRODUCED message `head` and `body` is sent."""
        is_claimed = self._return.on_verdict(log_id, is_recorded=is_recorded)
        if is_claimed and not is_recorded and not self.connections.probe.confirmed:
            self._return.send_verdict(head, body)

    def tick(self, now: float) -> None:
        """Call this before `received` is cleared."""
        if self.received:
            self._heard_at = now
        self._avoids_dialled = now < self._avoid_until
        probe = self.connections.probe
        if reason := self._sockets.poller.refusal(self.connections.main):
            self._failures.failed(for_clients(self.route.address), reason)
        elif probe.confirmed:
            self._failures.connected()
        probed = probe.tick(self.connections.main, now)
        is_first_probe = bool(probed) and not probe.unanswered_seconds(now)
        if self._wants_return() and not is_first_probe:
            self._ask_for_introduction()
        sent, failed = self._dialled_sent or bool(probed), self._dialled_failed or probed is False
        self._dialled_sent = self._dialled_failed = False
        if self.route.switch(now, sent=sent, failed=failed) or self._give_up_address(now):
            self.connections.close()
            has_lost_messages = self.connections.has_lost_messages or not self._used_return
            self.connections = self._dial()
            self.connections.has_lost_messages = has_lost_messages
            if not self._is_two_way():
                self._return = ReturnPath(self._sockets, self._listener)
        self._check_silence(now)

    def _check_silence(self, now: float) -> None:
        self._was_suspect = is_suspect(self._network, self._sockets, self.connections.main)
        is_return_suspect = self._return.is_suspect(self._network)
        uses_return = self._uses_return()
        if is_return_suspect or (self._was_suspect and not uses_return):
            self.is_stuck = True
        elif uses_return or self.connections.probe.confirmed:
            self.is_stuck = False
        self.connections.tick(now, is_stuck=is_return_suspect if uses_return else self._was_suspect)

    def _give_up_address(self, now: float) -> bool:
        """Move on to the next URL, which may be the same, if the open connection has been unconfirmed for too long."""
        network = self._network
        is_idle = self._return.is_proven or now - self._heard_at >= network.redial_seconds
        seconds_max = network.redial_seconds if is_idle else network.unconfirmed_seconds
        if self.connections.probe.unanswered_seconds(now) < seconds_max:
            return False
        if self._return.is_proven:
            self._failures.failed(for_clients(self.route.address), "the member is no longer at that address")
        self.route.advance()
        return True
