"""One of a client's connections for calls. Its phases are drawn in kvorum.core.channel.

Over gRPC, kvorum._connections.grpc plays the node's part. It reports events that the native protocol lacks as replies
with the special statuses below. Hello is the first call on each connection.
"""

from __future__ import annotations

import struct
from enum import IntEnum

from kvorum import etcd_pb2 as pb
from kvorum.core.call import Call
from kvorum.core.dial import Dial
from kvorum.core.endpoints import usable
from kvorum.core.hello import is_direct
from kvorum.core.route import Route
from kvorum.wire import Kind, encode

UNPROCESSED = 0x100
"""The status of a reply from kvorum._connections.grpc: the server has not seen the request. No gRPC code is as high."""
GOING_AWAY = 0x101
"""The status of a reply with ID 0 that reports HTTP/2's GOAWAY: the connection takes no new calls, but completes the
pending ones. The payload lists the IDs of its open snapshots, and the reply is repeated when one of them ends."""
SNAPSHOT_ID = struct.Struct("<Q")


class Phase(IntEnum):
    DIALING = 0
    CONNECTED = 1
    HELLO_SENT = 2
    READY = 3
    DRAINING = 4
    CLOSED = 5


class Connection(Dial):
    """One connection, and the calls that were sent over it."""

    __slots__ = (
        "advertised",
        "cancellations",
        "cancels",
        "direct",
        "farewell",
        "hello_at",
        "hello_due",
        "hello_id",
        "is_receiving",
        "may_be_etcd",
        "member_id",
        "member_list_due",
        "member_list_id",
        "name",
        "open_id",
        "open_sent_at",
        "pending",
        "phase",
        "probe_at",
        "probe_due",
        "probe_id",
        "ready_at",
        "route",
        "sessions",
        "silent_since",
        "timeouts",
        "token",
        "unfit",
    )

    def __init__(self, route: Route, now: float, limit_seconds: float) -> None:
        super().__init__(route.endpoint, now, limit_seconds)
        self.route = route
        self.direct = True  # another connection to the endpoint would lead to the same member
        self.advertised: list[str] = []  # that member's own address, if it is usable
        self.ready_at = now  # the time of the latest response to Hello, a login or SessionOpen, which calls wait for
        self.phase = Phase.DIALING
        self.pending: dict[int, Call] = {}
        self.is_receiving = False  # a large response has arrived in part
        self.hello_id = 0
        self.hello_at = float("inf")  # when to repeat Hello, because the node's timeline had not begun
        self.hello_due = False  # Hello is to be repeated, for the list of members
        self.member_list_due = False  # Hello listed only one member, and a MemberList is to confirm that
        self.member_list_id = 0
        self.member_id = 0
        self.name = ""  # the member's, if it has told it
        self.may_be_etcd = False  # the server does not know Hello
        self.sessions = False  # the node supports client sessions, with which a resent write is applied only once
        self.unfit = False  # the node lacks sessions, and a write with an unknown outcome needs a node that has them
        self.open_id = 0  # the ID of the SessionOpen in flight
        self.open_sent_at = 0.0
        self.probe_at = float("inf")  # when to look for calls that have waited too long (kvorum.core.probe)
        self.probe_due = False
        self.probe_id = 0  # the ID of the probe in flight: a Status request that asks whether the node has a leader
        self.farewell = b""  # a last batch, to be sent when the client closes
        self.cancels = False  # the node supports the cancellation of calls
        self.cancellations: list[bytes] = []  # records that the transport has to send
        self.timeouts = 0  # calls that were given up since the last response
        self.silent_since = 0.0  # when the first of them was submitted
        self.token: bytes | None = b""  # the token last sent on this connection; None if unknown

    def become_ready(self, hello: pb.HelloResponse, now: float) -> None:
        """Note the node and its features, from the first response to Hello."""
        self.phase = Phase.READY
        self.ready_at = now
        self.sessions = hello.sessions
        self.cancels = hello.cancellation
        self.direct = is_direct(self.route.address, hello)
        self.member_id = hello.header.member_id
        self.name = hello.name
        # A server without Hello leaves these fields empty, because the gRPC bridge has made up its response.
        self.may_be_etcd = not (hello.name or hello.version or hello.sessions)
        own_addresses = (member.native for member in hello.members if member.member_id == self.member_id)
        self.advertised = usable(own_addresses, self.endpoint)

    def give_up(self, id: int) -> None:
        """Remove a pending call that has timed out or is no longer wanted here, and count it in `timeouts`.

        For a read, a cancellation is queued for the node. A streamed range gets none, because its reader closes it.
        """
        call = self.pending.pop(id)
        if self.cancels and call.idempotent and call.stream is None:
            self.cancellations.append(encode(call.method, Kind.STREAM_CLOSE, 0, id, b""))
        if not self.timeouts:
            self.silent_since = call.submitted_at
        self.timeouts += 1
