"""Relays snapshot requests from the peer port to the apply process.

    a member's fetcher ──peer port──▶ raft process ──local socket──▶ apply process     a request, then its response
    (fetcher.py)                      (this module)                 (sender.py)      both in cluster/apply/snapshots/

So a snapshot is encrypted like all peer traffic, and the member needs no client credentials. The raft process only
forwards the chunks, of 256 KiB each. It forwards no other method, so the peer port does not bypass authorization. It
authenticates to the apply process with the node's internal token (cluster/apply/auth/logins.py).

The requester must prove that it is the member that it claims to be, because a snapshot holds every key and the password
hashes. The fetcher presents a ticket that only the processes of its node can create. This process sends the ticket and
a random number to that member, and starts the transfer when the member returns the number. They go to the member's peer
URL, or over a connection that the member has dialled and on which it has proved its identity (return_path.py). An
unauthenticated client at the peer port gets nothing, unless it can read or intercept the member's traffic, or has
introduced itself before the member ever did. Peer TLS protects against both.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol

from cluster.ipc import sockets
from cluster.ipc.tickets import TICKET_BYTES
from cluster.replica.links.link_limits import FETCHERS_MAX
from cluster.runtime import log
from kvorum import wire
from kvorum.wire import Kind, Method
from native.poller import Dealer

_SLOT = 1
WAITING_MAX = 16
"""The limit on fetchers whose tickets are not verified yet."""
CALL_BYTES_MAX = 1 << 20
"""The size limit of a fetcher's first request, which is held in memory until its ticket is verified. The request can be
large, because it lists the store's files that the member already has (HAVE_MAX in cluster/apply/snapshots/sender.py).
"""


class Sockets(Protocol):
    """The part of cluster.ipc.transport's sockets that is used here."""

    def add(self, source: Dealer) -> int: ...
    def remove(self, socket: int) -> None: ...
    def send(self, socket: int, head: bytes, body: bytes = b"") -> bool: ...


def is_snapshot_call(frame: bytes) -> bool:
    try:
        records = wire.decode(frame)
    except wire.MalformedBatch:
        return False
    return bool(records) and all(record[:2] == (Method.SNAPSHOT, Kind.CALL) for record in records)


class Challenge(NamedTuple):
    """A request to `member` to verify a ticket. The member returns `number` if the ticket is its own."""

    member: int
    number: int
    ticket: bytes


class _Waiting(NamedTuple):
    challenge: Challenge
    frame: bytes


class SnapshotRelay:
    """Relays the fetchers' requests to apply. Each fetcher gets its own socket, because apply ties a snapshot transfer
    to the connection that began it."""

    def __init__(self, own: Sockets, path: str, token: bytes = b"") -> None:
        self._sockets = own
        self._path = path
        self._login = wire.encode(0, Kind.TOKEN, 0, _SLOT, token)
        self._waiting: dict[bytes, _Waiting] = {}
        self._dropped = log.RateLimited()
        self.fetchers: dict[bytes, int] = {}
        """Each fetcher's socket to apply, by its connection at the peer port.
        The most recently active one comes last."""

    def on_request(self, identity: bytes, member: int, ticket: bytes, frame: bytes) -> Challenge | None:
        """Handle a request on the connection `identity`, which claims to come from `member`.

        If the connection is verified, forward the request to apply. Otherwise hold it, and return the challenge that
        the caller must send to `member`. A request that is too large, or whose ticket has the wrong size, is dropped.
        """
        if identity in self.fetchers:
            self._forward(identity, frame)
            return None
        if len(ticket) != TICKET_BYTES:
            self._log_dropped(member, "it has no valid ticket")
            return None
        if len(frame) > CALL_BYTES_MAX:
            self._log_dropped(member, f"it has {len(frame)} bytes, and the limit is {CALL_BYTES_MAX}")
            return None
        if len(self._waiting) == WAITING_MAX:
            oldest = self._waiting.pop(next(iter(self._waiting)))
            self._log_dropped(oldest.challenge.member, f"{WAITING_MAX} newer requests wait for their confirmation")
        challenge = Challenge(member, int.from_bytes(os.urandom(8), "little"), ticket)
        self._waiting[identity] = _Waiting(challenge, frame)
        return challenge

    def _log_dropped(self, member: int, reason: str) -> None:
        self._dropped.warn(f"dropped a request for a snapshot for member {member:x}: {reason}")

    def forget_closed(self, is_closed: Callable[[bytes], bool]) -> None:
        """Free the sockets and the held calls of fetchers whose connections at the peer port have ended."""
        for identity in [*filter(is_closed, self.fetchers)]:
            self.end(identity)
        for identity in [*filter(is_closed, self._waiting)]:
            del self._waiting[identity]

    def challenges(self) -> Iterator[Challenge]:
        """The pending challenges. Resend them periodically, because a peer message can be lost."""
        return (waiting.challenge for waiting in self._waiting.values())

    def on_verified(self, member: int, number: int) -> None:
        """Start the transfer whose challenge `member` has confirmed."""
        for identity, (challenge, frame) in self._waiting.items():
            if (challenge.member, challenge.number) == (member, number):
                del self._waiting[identity]
                self._begin(identity, frame)
                return

    def _begin(self, identity: bytes, frame: bytes) -> None:
        if len(self.fetchers) == FETCHERS_MAX:
            self.end(next(iter(self.fetchers)))
        self.fetchers[identity] = self._sockets.add(sockets.local_dealer(self._path))
        self._forward(identity, frame)

    def _forward(self, identity: bytes, frame: bytes) -> None:
        """Send a verified fetcher's calls to apply, and mark it as the most recently active one. The calls follow a
        record that stores the node's token in a slot, and their `status` names that slot, which authenticates them."""
        socket = self.fetchers[identity] = self.fetchers.pop(identity)
        calls = [wire.encode(*record._replace(status=_SLOT)) for record in wire.decode(frame)]
        self._sockets.send(socket, b"".join([self._login, *calls]))

    def end(self, identity: bytes) -> None:
        self._sockets.remove(self.fetchers.pop(identity))
