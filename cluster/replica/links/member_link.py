"""The link to one other member. Two members communicate if either can dial the other.

                       it has ended, stays unconfirmed (peer_probe.py) or keeps getting stuck
    dialled connection ──────────────────────────────────────────────────────────────────────▶ return path
    (peer_connections.py) ◀─────────────────────────────────────────────────────────────────── (return_path.py)
                       it has ended, or it has delivered all data and the dialled one is confirmed

This member opens the *dialled connection* to the other's peer URL. It is *confirmed* once the other member has answered
a *probe*, a PING with a random number. The *return path* is the connection that the other member has dialled, used in
the opposite direction. The other member *offers* it by a flag in a probe. It is *proven* once that member has sent an
*introduction* on it, with the random ID that is recorded for its log. Heartbeats and other small, urgent messages have
a third, *express* connection.

One of the first two is the *carrier*, which takes all messages that do not go express. It is left only when it has
failed or is empty, because a message that overtakes entries or proposals causes copies of them. Dialling and probing
continue meanwhile, so messages return to the member's URL once it is right again and the load has a gap. An open
connection that stays unconfirmed is dialled again, which resolves the name again.

Only responses show that a connection works. The sockets end one that stays silent (cluster/ipc/sockets.py), whichever
member has dialled it. A path can also pass probes and stop at the first large message. So if the dialled connection
gets stuck repeatedly, the return path is preferred for a while. A backlog makes no connection look stuck: the sockets'
heartbeats count every byte, a probe is the first message of its connection, and its response comes back on it.

A connection that ends can lose requests of this member, and responses for which the other one waits. So as soon as
another connection takes messages, this member sends a RECONNECTED notice on it, and both members repeat what is pending
(`Raftd._resend`). Releases up to 0.6.0 send no notice, but their probes show that a connection is new. A full queue
causes no notice, because copies would only fill it further. Notices can come several times, and timers repeat requests
too. That is cheap except for proposals, and the carrier takes each of those only once (forwarded_proposals.py).

When the member's peer URLs change, a confirmed dialled connection stays until the member has answered at a new one
(peer_scout.py). Otherwise, updating all URLs before the restarts would end the quorum that could take them back. Once
that connection has ended, this link sends nothing to the old URL: another machine may have it by then, or it may
lack TLS. A restarted member begins with the URLs in its store, which can be the old ones until it learns of the update.

The return path is used only if the member's URL and all of this member's peer ports agree in their use of TLS. It could
otherwise carry entries in plain text to an https member. A plain dialled connection is read only if no peer port has
TLS, or it would admit messages without a certificate.
"""

from __future__ import annotations

import time
from typing import Final

from cluster.config.listeners import encrypted
from cluster.config.node import NodeConfig
from cluster.config.urls import for_clients
from cluster.ipc import peer_protocol as protocol
from cluster.ipc import sockets
from cluster.ipc.message_types import PeerLost
from cluster.ipc.peer_protocol import HEAD, VERSION
from cluster.ipc.transport import Sockets
from cluster.replica.links.forwarded_proposals import ForwardedProposals
from cluster.replica.links.peer_codec import Encoded, Ping, encode_control, encode_pong
from cluster.replica.links.peer_connections import PeerConnections, is_suspect
from cluster.replica.links.peer_failures import PeerFailures
from cluster.replica.links.peer_route import PeerRoute
from cluster.replica.links.peer_scout import Scout
from cluster.replica.links.return_path import ReturnPath, reply_briefly

_IDS: Final = slice(2, HEAD.size)


class MemberLink:
    """The connections to member `id`, and the choice among them. Times are seconds of a monotonic clock.

    Args:
      listener: the socket of this member's peer port.
      urls: the peer URLs of member `id`, separated by commas.
    """

    def __init__(self, node: NodeConfig, own: Sockets, listener: int, id: int, urls: str) -> None:
        self._node = node
        self._sockets = own
        self._listener = listener
        self._id = id
        self._network = node.peer_network
        self.route = PeerRoute(urls, self._network.redial_seconds)
        """The URLs that the dialled connection uses. They are the member's previous ones while there is a scout."""
        self._scout: Scout | None = None
        self._failures = PeerFailures(id)
        self._return = ReturnPath(own, listener)
        self._incoming_ids = HEAD.pack(VERSION, 0, node.history_id, id, node.member_id)[_IDS]
        self.raft_head = self.head(protocol.RAFT_WITH_SESSIONS)
        self.identity = b""
        """The ZeroMQ identity of the connection at the peer port on which the last message of member `id` arrived."""
        self.sent = 0
        """The bytes sent to the member since the last tick."""
        self.received = 0
        """The bytes received from the member since the last tick."""
        self.has_ponged = False
        self.is_recent = False
        """Whether the member's last timed PING showed 0.9.0 or later. An end of the dialled connection clears it,
        because the member may come back with an earlier release."""
        self._has_used_return = False  # the member has sent on the connection that this one has dialled
        self._dialled_sent = False  # a send on the dialled connection has succeeded since the last tick
        self._dialled_failed = False  # a send on it has failed since the last tick
        self._heard_at = 0.0
        self.is_stuck = False
        """Whether the carrier, or the connection on which the member sends its entries, has gone silent, and no working
        connection has replaced it yet."""
        self._was_suspect = False  # whether the dialled connection was suspect at the last tick
        self._stuck_at: float | None = None  # when the dialled connection was last lost while suspect
        self._avoid_until = 0.0
        self._avoids_dialled = False
        self._uses_return = False  # the return path is the carrier
        self._returned_data_ns = 0  # when the return path last took a message with data
        self._offered_at: float | None = None  # when the member last offered a new connection
        self.proposals = ForwardedProposals()
        """The proposals that were sent on the carrier, the connection now in use."""
        self._probed_on: dict[int, bytes] = {}  # the connection of the member's last probe, by its OFFERS_RETURN bit
        self._peer_has_reconnected = False
        self.connections = self._dial()

    def head(self, kind: int) -> bytes:
        return HEAD.pack(VERSION, kind, self._node.history_id, self._node.member_id, self._id)

    def _is_two_way(self) -> bool:
        """Whether any connection with the member may be used in both directions: its URL and all of this member's peer
        ports must agree in their use of TLS."""
        return {encrypted(url) for url in self._node.listen_peers} == {encrypted(self.route.address)}

    def _dial(self) -> PeerConnections:
        dealer = sockets.peer_dealer(self.route.address, self._node.peer_tls, self._network, notify=True)
        may_read = encrypted(self.route.address) or self._is_two_way()
        dealer = dealer._replace(discard_input=not may_read)
        return PeerConnections(self._sockets, dealer, self.head(protocol.PING), self._network)

    def _redial(self) -> None:
        """Replace the dialled connection by one to the route's present address."""
        self.connections.close()
        has_lost_messages = self.connections.has_lost_messages
        self.connections = self._dial()
        self.connections.has_lost_messages = has_lost_messages
        if not self._uses_return:
            self._on_carrier_lost()
        if not self._is_two_way():
            self._return = ReturnPath(self._sockets, self._listener)

    def set_urls(self, urls: str, *, has_second_socket: bool) -> None:
        """Follow the member's present peer URLs. The express connection and the scout share the link's second socket,
        so without `has_second_socket` new URLs take effect at once."""
        present = self.route if self._scout is None else self._scout.route
        if urls != present.urls:
            self._drop_scout()
            route = PeerRoute(urls, self._network.redial_seconds)
            if route.choose(self.route.address):
                self.route = route
            else:
                self.connections.close_express()
                self._scout = Scout(self._node, self._sockets, route, self._id, self.head(protocol.PING))
        if not has_second_socket:
            self.connections.close_express()
        self._finish_move(at_once=not has_second_socket)

    def _finish_move(self, *, at_once: bool = False) -> None:
        """Dial the member's new URL if it has answered there, or the connection to its old one has failed."""
        scout = self._scout
        if scout is not None and (at_once or scout.probe.confirmed or not self.connections.probe.confirmed):
            self._drop_scout()
            self.route = scout.route
            self._was_suspect = False
            self._stuck_at = None
            self._avoid_until = 0.0
            self._redial()

    def _drop_scout(self) -> None:
        if self._scout is not None:
            self._scout.close()
        self._scout = None

    def close(self) -> None:
        self._drop_scout()
        self.connections.close()

    @property
    def url_answers(self) -> bool:
        """Whether this member has a confirmed connection to one of the member's present peer URLs."""
        return self._scout is None and self.connections.probe.confirmed

    def _wants_return(self) -> bool:
        return self._avoids_dialled or not self.connections.probe.confirmed

    @property
    def awaits_empty_return(self) -> bool:
        """Whether messages still go over the return path, although the dialled connection works again.

        The link switches back only when all data that it has sent on the return path has arrived, so that nothing
        overtakes that data. While this is true, the caller pings the member at every tick, and `on_timed_pong` makes
        the switch.
        """
        return self._uses_return and not self._wants_return()

    def send(self, head: bytes, body: bytes, express: bool) -> bool:
        """Send a message on the express connection if `express` and possible, or else on the carrier. Returns False if
        it was not sent: the queue is full, or there is no connection."""
        if express and self.connections.send_express(head, body):
            return True
        if self._uses_return:
            if self._return.is_proven and self._return.send(head, body):
                if body:
                    self._returned_data_ns = time.monotonic_ns()
                return True
            if self._return.is_proven:  # it is still open, so its queue is full
                return False
            self._on_return_ended()
        if self.connections.send(head, body):
            self._dialled_sent = True
            return True
        self._dialled_failed = True
        if not self.connections.is_open():
            self._on_carrier_lost()
        return False

    def _on_carrier_lost(self) -> None:
        self.connections.has_lost_messages = True
        self.proposals.forget()

    def resume(self, now: float) -> bool:
        """Bring the link up to date after a connection may have opened or ended: probe the dialled connection if it is
        unconfirmed, choose the carrier, and send the RECONNECTED notice if messages may have been lost.

        Returns whether the caller must repeat its pending requests to the member, because either side
        has replaced a connection.
        """
        self._finish_move()
        connections = self.connections
        if not connections.probe.confirmed and connections.probe.tick(connections.main, now):
            self._dialled_sent = True
        self._choose_carrier(now)
        must_resend = self._peer_has_reconnected
        self._peer_has_reconnected = False
        if connections.has_lost_messages:
            must_resend = self.send(self._ping(protocol.RECONNECTED), b"", express=False)
            connections.has_lost_messages = not must_resend
        if must_resend:
            self.has_ponged = False  # so the member soon gets a PING, which shows it this member's release
        return must_resend

    def _choose_carrier(self, now: float) -> None:
        """Leave the return path if it has ended. Switch to it if it is open, and the dialled connection is closed, is
        being avoided, or has stayed unconfirmed for too long."""
        if self._uses_return and not self._return.is_open():
            self._on_return_ended()
        if self._uses_return or not self._wants_return() or not self._return.is_open():
            return
        connections = self.connections
        may_yet_respond = connections.probe.unanswered_seconds(now) < self._network.confirmation_seconds
        if self._avoids_dialled or not connections.is_open() or not may_yet_respond:
            self._uses_return = True
            self._returned_data_ns = time.monotonic_ns()
            self._on_carrier_lost()

    def on_probe_pong(self, number: int) -> None:
        """Handle the response to a probe, which confirms the connection on which that was sent."""
        self.connections.on_pong(number)
        if self._scout is not None:
            self._scout.probe.on_pong(number)

    def on_timed_pong(self, sent_ns: int) -> None:
        """Handle the response to a PING that this member sent at the monotonic time `sent_ns`.

        A PING queues behind the earlier messages of its connection. So if it was sent after the last data on the return
        path, that data has arrived. The dialled connection then becomes the carrier again, provided that it works.
        """
        self.has_ponged = True
        if self.awaits_empty_return and sent_ns > self._returned_data_ns:
            self._uses_return = False

    def respond_to_probe(self, identity: bytes, probe: Ping) -> bool:
        """Send the PONG for `probe` back on the connection `identity`, on which the probe arrived. On the dialled
        connection, it could wait behind this member's entries. Returns whether it was sent."""
        kind, head, body = encode_pong(probe, 0, 0)  # without the clocks, because the caller may be anybody
        return self._is_two_way() and reply_briefly(
            self._sockets, self._listener, identity, self.head(kind) + head, body
        )

    def on_probe(self, identity: bytes, number: int) -> None:
        """Check whether the member's PING with this `number`, which arrived on the connection `identity`, shows that
        the member has replaced a connection: it is a RECONNECTED notice, or a probe on a new connection. If so, the
        next `resume` returns True."""
        if number == protocol.RECONNECTED:
            self._peer_has_reconnected = True
            return
        # The member probes its main and its express connection, and only the main one is offered as a return path.
        kind = number & protocol.OFFERS_RETURN
        if self._probed_on.get(kind, identity) != identity:
            self._peer_has_reconnected = True
        self._probed_on[kind] = identity

    def receive(self) -> list[list[bytes]]:
        """Read the member's messages from the dialled connection. Each gets an empty identity as its first frame, to
        have the shape of a message at the peer port. Messages with another sender, receiver or cluster in their header
        are dropped, so that whoever is at the dialled address cannot speak for other members."""
        arrived = self._sockets.receive(self.connections.main)
        messages = [[b"", *frames] for frames in arrived if frames[0][_IDS] == self._incoming_ids]
        self._has_used_return |= bool(messages)
        return messages

    def loss(self, now: float) -> PeerLost | None:
        """Handle an end or a refusal of the dialled connection since the last call. Returns the event to report, or
        None.

        While the member is connected to this member's peer port, only the end of the carrier is reported, and without
        the refusals, because those would be taken for a sign of a crash.
        """
        poller = self._sockets.poller
        main = self.connections.main
        has_ended = poller.disconnected(main)
        refusals = poller.closed_ports(main)
        if not has_ended and not refusals:
            return None
        if self._was_suspect:
            self._on_stuck(now)
        self.connections.lost()
        if has_ended:
            self.is_recent = False
        has_lost_carrier = has_ended and not self._uses_return
        if has_lost_carrier:
            self._on_carrier_lost()
        self._has_used_return = False
        self._finish_move()
        if not self.is_at_port():
            return PeerLost(self._id, refusals)
        # The member is still connected, so a closed port at its URL shows that it has moved, not that it has crashed.
        return PeerLost(self._id, 0) if has_lost_carrier else None

    def _on_stuck(self, now: float) -> None:
        """Record that the dialled connection was lost after falling silent.
        If that recurs soon, avoid it for a while."""
        if self._stuck_at is not None and now - self._stuck_at < 2 * self._network.avoid_seconds:
            self._avoid_until = now + self._network.avoid_seconds
        self._stuck_at = now
        self._was_suspect = False

    def is_at_port(self) -> bool:
        """Whether the connection that member `id` has dialled to this member's peer port is open."""
        return self._sockets.address(self._listener, self.identity) is not None

    def is_only_on_return_path(self) -> bool:
        """Whether the member sends on the connection that this member has dialled, which is its return path, and has no
        connection of its own to this member's peer port."""
        return self._has_used_return and not self.is_at_port()

    def on_offer(self, identity: bytes, now: float) -> None:
        """Handle a probe by which the member offers the connection `identity` as the return path. A new connection
        replaces the previous return path. If the dialled connection is closed, ask the member at once to introduce
        itself on the new one, which proves that the connection is the member's."""
        if self._is_two_way() and self._return.on_offer(identity):
            self._offered_at = now
            if self._uses_return:
                self._on_return_ended()
            self._doubt_if_moved(now)
            if not self.connections.is_open():
                self._ask_for_introduction()

    def _doubt_if_moved(self, now: float) -> None:
        """Probe the dialled connection again if it falls silent soon after the member has offered a new return path.

        The member may have moved to a new address, while the connection to its old one still looks open. A connection
        that is not silent stays confirmed, because a probe would wait behind its backlog.
        """
        if self._offered_at is None:
            return
        if self.connections.has_missed_heartbeats():
            self.connections.doubt()
            self._offered_at = None
        elif now - self._offered_at > self._network.suspect_ms / 1000:
            self._offered_at = None

    def _on_return_ended(self) -> None:
        self._uses_return = False
        self.connections.suspend_express()
        self._on_carrier_lost()

    def _ask_for_introduction(self) -> None:
        self._return.ask(self._ping(protocol.ASKS_INTRODUCTION))

    def _ping(self, number: int) -> bytes:
        return self.head(protocol.PING) + encode_control(protocol.PING, number)[1]

    def introduce(self, log_id: int) -> None:
        """Send the ID of this member's log, which the other member has asked for before it uses the connection that
        this one has dialled as its return path. The introduction goes on that connection, because it proves only the
        connection on which it arrives."""
        kind, number, _ = encode_control(protocol.INTRODUCTION, log_id)
        self.connections.send(self.head(kind) + number, b"")

    def announce(self, members: Encoded) -> None:
        """Send the encoded membership to the member's URL, if that has not answered.

        A node without data may have taken over the member's URL. It must get the membership while this cluster still
        runs, or it can never tell whether the cluster that called it was its own (cluster/replica/identity/lookout.py).
        """
        kind, number, body = members
        if self._scout is not None:
            self._scout.send(self.head(kind) + number, body)
        elif not self.connections.probe.confirmed:
            self.connections.send(self.head(kind) + number, body)

    def on_introduction(self, identity: bytes, log_id: int) -> None:
        if identity:
            self._return.on_introduction(identity, log_id)

    def on_verdict(self, log_id: int, head: bytes, body: bytes, *, is_recorded: bool) -> None:
        """Record the result of checking the member's introduction, which named the log `log_id`, and choose the carrier
        again. `is_recorded` says whether that is the log known for the member. If so, a return path on which the
        introduction arrived may be used.

        `head` and `body` are the INTRODUCED response, which the caller sends after this call. A rejection is also sent
        on the return path if the dialled connection is unconfirmed, so that the member learns of it.
        """
        is_claimed = self._return.on_verdict(log_id, is_recorded=is_recorded)
        if is_claimed and not is_recorded and not self.connections.probe.confirmed:
            self._return.send_verdict(head, body)
        self._choose_carrier(time.monotonic())

    def tick(self, now: float) -> None:
        """Do the link's periodic work. Call this before `received` is cleared.

        It logs a failure to connect, probes the dialled connection, and asks the member to prove its return path if
        that is needed. It dials again if sends keep failing or the connection stays unconfirmed. Finally it updates
        `is_stuck` and the express connection.
        """
        if self.received:
            self._heard_at = now
        self._avoids_dialled = now < self._avoid_until
        self._doubt_if_moved(now)
        self._finish_move()
        if self._scout is not None:
            self._scout.tick(now)
        probe = self.connections.probe
        if reason := self._sockets.poller.refusal(self.connections.main):
            self._failures.failed(for_clients(self.route.address), reason)
        elif probe.confirmed:
            self._failures.connected()
        probed = probe.tick(self.connections.main, now)
        is_first_probe = bool(probed) and not probe.unanswered_seconds(now)
        # Give the first probe a tick to confirm the dialled connection, before asking for a return path.
        if self._wants_return() and not is_first_probe:
            self._ask_for_introduction()
        sent = self._dialled_sent or bool(probed)
        failed = self._dialled_failed or probed is False
        self._dialled_sent = False
        self._dialled_failed = False
        if self._scout is None and (self.route.switch(now, sent=sent, failed=failed) or self._give_up_address(now)):
            self._redial()
        self._check_silence(now)

    def _check_silence(self, now: float) -> None:
        """Update `is_stuck`, and tick the express connection. A connection is *suspect* if it is open, but has received
        nothing for the network's `suspect_ms`. The link is stuck from when the carrier or the return path is suspect,
        until neither is and the carrier is a proven or confirmed connection."""
        self._was_suspect = is_suspect(self._network, self._sockets, self.connections.main)
        is_return_suspect = self._return.is_suspect(self._network)
        uses_return = self._uses_return
        if is_return_suspect or (self._was_suspect and not uses_return):
            self.is_stuck = True
        elif uses_return or self.connections.probe.confirmed:
            self.is_stuck = False
        if self._scout is None:
            self.connections.tick(now, is_stuck=is_return_suspect if uses_return else self._was_suspect)

    def _give_up_address(self, now: float) -> bool:
        """Move on to the next URL, which may be the same, if the open connection has been unconfirmed for too long.
        Returns whether it did, in which case the caller must dial again."""
        network = self._network
        # On a busy link the response to a probe can be queued behind entries, so it gets more time. The short limit
        # applies if the member has been silent, or if its return path can take over.
        is_idle = self._return.is_proven or now - self._heard_at >= network.redial_seconds
        seconds_max = network.redial_seconds if is_idle else network.unconfirmed_seconds
        if self.connections.probe.unanswered_seconds(now) < seconds_max:
            return False
        if self._return.is_proven:
            self._failures.failed(for_clients(self.route.address), "the member is no longer at that address")
        self.route.advance()
        return True
