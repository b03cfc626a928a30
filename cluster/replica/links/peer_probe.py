"""Finds out whether a connection that this member has dialled leads to the member that it was meant for.

An open connection does not show that. DNS may still have a member's old address, where another member now accepts the
connection and drops its messages, or where the machine has vanished. So a PING with a random number is sent on the
connection, and the PONG with that number confirms it, whichever way it arrives. All releases respond to it.
"""

from __future__ import annotations

import os
from typing import Final

from cluster.ipc import peer_protocol as protocol
from cluster.ipc.transport import Sockets
from cluster.replica.links.peer_codec import encode_control

RETRY_SECONDS: Final = 0.3
"""The interval between probes until one is confirmed. A member drops the probes of a peer that it does not know yet,
and may have no way to respond."""
REPEAT_SECONDS: Final = 5.0
"""The interval between probes on a confirmed connection. They remind the peer that it may also send on this connection
(return_path.py), which it may have forgotten."""


class Probe:
    """Confirms that one connection leads to the intended member. Times are seconds of a monotonic clock.

    `head` is the header of a PING to the member. `flags` are bits to set in the PING's number, such as OFFERS_RETURN,
    which tells the member that it may also send on this connection.
    """

    def __init__(self, sockets: Sockets, head: bytes, flags: int = 0) -> None:
        self._sockets = sockets
        self._head = head
        self._flags = flags
        self.confirmed = False
        self._number = 0
        self._due = 0.0
        self._first_sent: float | None = None
        self.reset()

    def reset(self) -> None:
        """Require a new confirmation. Responses to earlier probes no longer count."""
        self._number = int.from_bytes(os.urandom(7), "little") | protocol.PROBE | self._flags
        self.confirmed = False
        self._due = 0.0
        self._first_sent = None

    def tick(self, socket: int, now: float) -> bool | None:
        """Send a probe if one is due. Returns whether the connection took it; None if none was due."""
        if now < self._due:
            return None
        if not self._sockets.send(socket, self._head + encode_control(protocol.PING, self._number)[1]):
            return False
        self._due = now + (REPEAT_SECONDS if self.confirmed else RETRY_SECONDS)
        if self._first_sent is None:
            self._first_sent = now
        return True

    def on_pong(self, number: int) -> None:
        if number == self._number:
            self.confirmed = True

    def unanswered_seconds(self, now: float) -> float:
        """For how long an open connection has awaited its confirmation."""
        return 0.0 if self.confirmed or self._first_sent is None else now - self._first_sent
