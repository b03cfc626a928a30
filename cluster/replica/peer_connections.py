"""The two connections on which this member sends to another one.

    main      entries, proposals, votes and everything else; on a slow link, seconds of them can be queued
    express   heartbeats, acknowledgements, read indexes and lease calls, which are small and must not wait for those

Both lead to the same port, where members of all releases accept any message on any connection. Raft tolerates the
reordering, and no message is sent on both. A message that the express connection refuses takes the main one.

The express connection is closed when either connection stalls or the main one is lost, and is opened again once the
main one has worked for PROBATION_SECONDS. Otherwise heartbeats would keep a leader in office whose entries never
arrive, for example on a path that drops large packets. It also waits for a message of the peer's core, so a peer that
has not joined a cluster yet sees one connection of each member, as cluster/replica/listening.py expects.
"""

from __future__ import annotations

from typing import Final

from cluster.ipc.transport import Sockets
from cluster.raft.message import MessageType
from native.poller import Dealer

STALLED_TIMEOUTS: Final = 3
"""A connection stalls with so many of TCP's retransmission timeouts in a row: after 1.4 s on a LAN."""
PROBATION_SECONDS: Final = 1.0
"""Long enough for a new connection to carry entries, and to retransmit them if they are lost."""
EXPRESS_TYPES: Final = frozenset(
    {
        MessageType.HEARTBEAT,
        MessageType.HEARTBEAT_REPLY,
        MessageType.APPEND_REPLY,
        MessageType.READ_INDEX,
        MessageType.READ_INDEX_REPLY,
    }
)
_NONE: Final = -1


class PeerConnections:
    """`dealer` describes the main connection. Times are seconds of a monotonic clock."""

    def __init__(self, sockets: Sockets, dealer: Dealer) -> None:
        self._sockets, self._dealer = sockets, dealer
        self.main = sockets.add(dealer)
        """The socket that reports failures."""
        self.wants_express = False
        """Set this at each message of the peer's core."""
        self._express = _NONE
        self._probation_until = 0.0

    def send(self, head: bytes, body: bytes, express: bool) -> bool:
        """Returns False if the message was not sent: the queue is full, or there is no connection."""
        if express and self._express != _NONE and self._sockets.send(self._express, head, body):
            return True
        return self._sockets.send(self.main, head, body)

    def tick(self, now: float) -> None:
        if not self.wants_express:
            return
        poller = self._sockets.poller
        main = poller.retransmissions(self.main)
        express = None if self._express == _NONE else poller.retransmissions(self._express)
        if main is None or max(main, express or 0) >= STALLED_TIMEOUTS:
            self.failed(now)
        elif self._express == _NONE and not main and now >= self._probation_until:
            self._express = self._sockets.add(self._dealer._replace(notify_disconnect=False, notify_closed_port=False))

    def failed(self, now: float) -> None:
        self.close_express()
        self._probation_until = now + PROBATION_SECONDS

    def close_express(self) -> None:
        if self._express != _NONE:
            self._sockets.remove(self._express)
        self._express, self.wants_express = _NONE, False

    def close(self) -> None:
        self.close_express()
        self._sockets.remove(self.main)
