"""Sends to a member on the connection that the member has dialled, while its peer URL does not lead to it.

    the member                                            this member
    PING with OFFERS_RETURN, on its main connection ────▶ notes the connection
                                                    ◀──── PING with ASKS_INTRODUCTION, while the URL is unconfirmed
    INTRODUCTION, with the ID of its log ───────────────▶ compares it with the recorded ID (participation.py)
                                                    ◀──── INTRODUCED; if the IDs are equal, all other messages too

Such a connection is a *return path*. Releases that never read from the connections they dial make no offer, so
nothing is sent to them this way.

Anyone at an unauthenticated peer port can claim a member's ID, and must not get the member's entries or confirm its
snapshot tickets (snapshot_relay.py). The ID of its log is the proof: it is random, and is sent only to other members.
As with all introductions, the first ID is believed: only peer TLS protects a member that has never contacted this one.
"""

from __future__ import annotations

from typing import Final

from cluster.config.peer_network import PeerNetwork
from cluster.ipc.transport import Sockets
from cluster.replica.links.peer_connections import is_suspect

QUEUE_BYTES_MAX: Final = 16 << 20
"""The limit on bytes queued on a return path, above which messages are refused.
The peer port has no queue limit of its own."""


def reply_briefly(sockets: Sockets, listener: int, identity: bytes, head: bytes, body: bytes = b"") -> bool:
    """Send a short message to a caller whose identity is unproven, unless earlier ones are still queued for it. Returns
    whether it was sent."""
    return not sockets.poller.queued_bytes(listener, identity) and bool(sockets.reply(listener, identity, head, body))


class ReturnPath:
    """The return path to one member: the latest connection that the member has dialled to the peer port `listener`, and
    has offered for messages in the opposite direction. It is *proven* once the member has sent the right log ID on it.
    """

    def __init__(self, sockets: Sockets, listener: int) -> None:
        self._sockets = sockets
        self._listener = listener
        self._identity = b""
        self._claimed_log: int | None = None
        self._has_verdict = False
        self.is_proven = False

    def on_offer(self, identity: bytes) -> bool:
        """Adopt the offered connection, which is unproven at first. Returns whether it is a new one."""
        if identity == self._identity:
            return False
        self._use(identity)
        return True

    def _use(self, identity: bytes) -> None:
        self._identity = identity
        self._claimed_log = None
        self._has_verdict = False
        self.is_proven = False

    def is_open(self) -> bool:
        """Whether the connection is proven to be the member's, and has not ended."""
        if self.is_proven and self._sockets.address(self._listener, self._identity) is None:
            self._use(b"")
        return self.is_proven

    def is_suspect(self, network: PeerNetwork) -> bool:
        """Whether the member's messages have stopped on the connection that it has offered."""
        return is_suspect(network, self._sockets, self._listener, self._identity)

    def ask(self, head: bytes) -> None:
        """Send `head`, a request for an introduction, on the offered connection, unless an introduction on it has
        already been accepted or rejected."""
        if self._identity and not self._has_verdict:
            reply_briefly(self._sockets, self._listener, self._identity, head)

    def on_introduction(self, identity: bytes, log_id: int) -> None:
        if identity == self._identity:
            self._claimed_log = log_id
        else:  # the member has restarted, perhaps with an earlier release, and the old connection may never close
            self._use(b"")

    def on_verdict(self, log_id: int, *, is_recorded: bool) -> bool:
        """Record whether the log ID `log_id` is the one known for the member (`is_recorded`), which proves the
        connection. Returns False, and changes nothing, if `log_id` is not the ID that was sent on this connection."""
        if log_id != self._claimed_log:
            return False
        self._has_verdict = True
        self.is_proven = is_recorded
        return True

    def send_verdict(self, head: bytes, body: bytes) -> None:
        """Send the INTRODUCED response that rejects the member's log ID, although the connection is unproven. A member
        that has lost its log cannot prove a connection, but must learn of the loss."""
        reply_briefly(self._sockets, self._listener, self._identity, head, body)

    def send(self, head: bytes, body: bytes) -> bool:
        """Send a message on the proven connection. Returns False if the queue is full, or if the connection has ended,
        which clears `is_proven`."""
        assert self.is_proven
        if self._sockets.poller.queued_bytes(self._listener, self._identity) >= QUEUE_BYTES_MAX:
            return False
        sent = self._sockets.reply(self._listener, self._identity, head, body)
        if sent is None:
            self._use(b"")
        return bool(sent)
