"""The two connections on which this member sends to another one.

    main      entries, proposals, votes and everything else; on a slow link, seconds of them can be queued
    express   heartbeats, acknowledgements, read indexes and lease calls, which are small and must not wait for those

Both lead to the same port, where members of all releases accept any message on any connection. Raft tolerates the
reordering, and no message is sent on both. A message that the express connection refuses takes the main one.

The express connection is closed when the connection that carries the entries is lost, and is opened again once the main
one has worked for a probation time. Otherwise heartbeats would keep a leader in office whose entries never arrive, for
example on a path that drops large packets. It is also not opened before a Raft message has come from the peer, so
a peer that has not joined a cluster yet sees one connection of each member, as cluster/replica/identity/decision.py
expects.

Each connection resolves the member's name by itself, and DNS servers can disagree. So the express connection carries
messages only after its own *probe* has *confirmed* it: a PING with a random number was sent on it, and the intended
member has returned that number (cluster/replica/links/peer_probe.py).
"""

from __future__ import annotations

from typing import Final

from cluster.config.peer_network import PeerNetwork
from cluster.ipc.peer_protocol import OFFERS_RETURN
from cluster.ipc.transport import Sockets
from cluster.raft.message import MessageType
from cluster.replica.links.peer_probe import Probe
from native.poller import Dealer

EXPRESS_TYPES: Final = frozenset(
    {
        MessageType.HEARTBEAT,
        MessageType.HEARTBEAT_REPLY,
        MessageType.APPEND_REPLY,
        MessageType.READ_INDEX,
        MessageType.READ_INDEX_REPLY,
        MessageType.READ_BOUND,
        MessageType.UNCONFIRMED_BOUND,
        MessageType.REPORT,
    }
)
_NONE: Final = -1


def is_suspect(network: PeerNetwork, sockets: Sockets, socket: int, identity: bytes = b"") -> bool:
    """Whether this connection is open, but has received nothing for `network.suspect_ms`, and so is probably stuck."""
    return (sockets.poller.silence_ms(socket, identity) or 0) >= network.suspect_ms


class PeerConnections:
    """The main and the express connection that this member dials to one peer. Times are seconds of a monotonic clock.

    Args:
      dealer: the socket options of the main connection. Unless they discard its input, the peer is told that it may
        send on this connection too, while this member's peer URL does not lead here (return_path.py).
      ping_head: the header of a PING to the member.
    """

    def __init__(self, sockets: Sockets, dealer: Dealer, ping_head: bytes, network: PeerNetwork) -> None:
        self._network = network
        self._sockets = sockets
        self._dealer = dealer
        self.probe = Probe(sockets, ping_head, 0 if dealer.discard_input else OFFERS_RETURN)
        """The probe that confirms that the main connection leads to the intended member.
        `MemberLink` calls its `tick`."""
        self._express_probe = Probe(sockets, ping_head)
        self.main = sockets.add(dealer)
        """The socket of the main connection, which also reports failures."""
        self.wants_express = False
        """Whether an express connection should be opened. `RaftLink` sets it at each Raft message from the peer."""
        self.has_lost_messages = False
        """Whether a connection has ended with messages that may not have arrived. `MemberLink` clears it once it has
        told the peer."""
        self._express = _NONE
        self._has_used_express = False
        self._has_failed = False  # until the main connection is confirmed again
        self._probation_until = 0.0

    def send(self, head: bytes, body: bytes) -> bool:
        """Send on the main connection. Returns False if the queue is full, or there is no connection."""
        return self._sockets.send(self.main, head, body)

    def send_express(self, head: bytes, body: bytes) -> bool:
        """Send on the express connection, if it is confirmed.
        Returns False if the message must take another connection."""
        is_sent = self._express_probe.confirmed and self._sockets.send(self._express, head, body)
        if is_sent:
            self._has_used_express = True
        return is_sent

    def is_open(self) -> bool:
        """Whether the main connection is open."""
        return self._sockets.poller.silence_ms(self.main) is not None

    def has_missed_heartbeats(self) -> bool:
        """Whether the main connection is open, but has received nothing for at least half of `suspect_ms`, not even the
        socket's own heartbeats."""
        return 2 * (self._sockets.poller.silence_ms(self.main) or 0) >= self._network.suspect_ms

    def check_express(self) -> bool:
        """Handle the end of the express connection. Returns whether it has just ended. Call this after each wait."""
        if self._express == _NONE or not self._sockets.disconnected(self._express):
            return False
        self._on_express_ended()
        return True

    def _on_express_ended(self) -> None:
        self._express_probe.reset()
        if self._has_used_express:
            self.has_lost_messages = True
        self._has_used_express = False

    def on_pong(self, number: int) -> None:
        self.probe.on_pong(number)
        self._express_probe.on_pong(number)

    def doubt(self) -> None:
        """Mark both connections as unconfirmed, until new probes show that they still lead to the member."""
        self.probe.reset()
        self._express_probe.reset()

    def tick(self, now: float, *, is_stuck: bool) -> None:
        """Open the express connection once the main one has passed its probation, probe it, and close it if it stays
        unconfirmed. `is_stuck` says that the connection which carries the entries has gone silent,
        which restarts the probation."""
        if self._has_failed or is_stuck:
            self._probation_until = now + self._network.probation_seconds
        if self.probe.confirmed:
            self._has_failed = False
        if not self.wants_express:
            return
        if self._express == _NONE:
            if self.probe.confirmed and now >= self._probation_until:
                # The express connection only sends, and the main one already reports whether the member's port is open.
                quiet = self._dealer._replace(discard_input=True, notify_open=False, notify_closed_port=False)
                self._express = self._sockets.add(quiet)
        elif self._express_probe.unanswered_seconds(now) >= self._network.unconfirmed_seconds:
            self.suspend_express()
        elif not self._express_probe.confirmed:
            self._express_probe.tick(self._express, now)

    def lost(self) -> None:
        """Handle the end or refusal of the main connection: require a new confirmation, and close the express one."""
        self.probe.reset()
        self.suspend_express()

    def suspend_express(self) -> None:
        self.close_express()
        self._has_failed = True

    def close_express(self) -> None:
        if self._express != _NONE:
            self._sockets.remove(self._express)
            self._on_express_ended()
        self._express = _NONE
        self.wants_express = False

    def close(self) -> None:
        self.close_express()
        self._sockets.remove(self.main)
