"""Encodes and decodes what follows the header of a peer message (cluster/ipc/peer_protocol.py).

The consensus core encodes its own messages (cluster/raft/message.py). All other messages are control messages: a u64
directly after the header and, for some types, a body in a second frame. The real link and the simulator's both use
this module.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from cluster.config.settings import ConfigError
from cluster.config.urls import peer_address
from cluster.ipc import peer_protocol as protocol
from cluster.ipc.change_request import is_request
from cluster.ipc.peer_messages import (
    DurableIndex,
    ForcedOut,
    Introduced,
    Introduction,
    Members,
    PeerChange,
    PeerRefusal,
    PeerRequest,
    PeerResponse,
    QuorumSilence,
    Removed,
    SnapshotNeeded,
    Verdict,
)
from cluster.ipc.sighting import Sighting, from_roster
from cluster.raft import message as peer
from cluster.replica.links.interface import FromPeer
from kvorum import etcd_pb2 as pb
from storage.log import configuration
from storage.log.entry import RESTORED

_NUMBER: Final = struct.Struct("<Q")
_INTRODUCED_BODY: Final = struct.Struct("<BQ")
_CLOCKS: Final = struct.Struct("<qq")
_CANNOT_LEAD: Final = b"\1"
"""The body of a DURABLE_INDEX message whose sender is not eligible to lead."""
_VERDICTS: Final = tuple(Verdict)
_AFTER_ADMISSION: Final = (protocol.RAFT, protocol.RAFT_WITH_SESSIONS, protocol.DURABLE_INDEX, protocol.MEMBERS)

Encoded = tuple[int, bytes, bytes]
"""The message type, the bytes that follow the header in the first frame, and the second frame."""


class Ping(NamedTuple):
    sender: int
    number: int


class Pong(NamedTuple):
    """The response to a Ping. `sent` is when the ping was sent, by its sender's monotonic clock. `wall` and `cluster`
    are the responder's own clock and the cluster's as it knows it, or 0. All are nanoseconds."""

    sender: int
    sent: int
    wall: int
    cluster: int


class VerifyTicket(NamedTuple):
    """Asks whether the receiver's node has issued `ticket`, a proof of identity. A process has presented it to `sender`
    to fetch a snapshot in the receiver's name (snapshot_relay.py). If the ticket is genuine, the receiver returns
    `number` in a TicketVerified."""

    sender: int
    number: int
    ticket: bytes


class TicketVerified(NamedTuple):
    """The response to VerifyTicket."""

    sender: int
    number: int


LinkMessage = Ping | Pong | VerifyTicket | TicketVerified
"""Messages that the link handles itself. Raftd never sees them."""


def encode_control(kind: int, number: int, body: bytes = b"") -> Encoded:
    return kind, _NUMBER.pack(number), body


def encode_durable_index(index: int, can_lead: bool) -> Encoded:
    return encode_control(protocol.DURABLE_INDEX, index, b"" if can_lead else _CANNOT_LEAD)


def encode_introduced(log_id: int, verdict: Verdict, held: int) -> Encoded:
    return encode_control(protocol.INTRODUCED, log_id, _INTRODUCED_BODY.pack(verdict, held))


def encode_ping(sent: int) -> Encoded:
    return encode_control(protocol.PING, sent | protocol.WANTS_CLOCKS | protocol.RECENT_RELEASE)


def encode_pong(ping: Ping, wall: int, cluster: int) -> Encoded:
    body = _CLOCKS.pack(wall, cluster) if ping.number & protocol.WANTS_CLOCKS else b""
    return encode_control(protocol.PONG, ping.number, body)


def encode_refusal(number: int, refusal: int) -> Encoded:
    return encode_control(protocol.REFUSAL, number, bytes([refusal]))


def decode(kind: int, sender: int, to: int, head: bytes, body: bytes) -> FromPeer | peer.Message | LinkMessage | None:
    """Decode a message whose header has `kind`, `sender` and `to`. Returns None if it is malformed."""
    if kind != protocol.RAFT and kind != protocol.RAFT_WITH_SESSIONS:
        return _decode_control(kind, sender, head, body)
    try:
        message = peer.decode(head, body)
    except peer.MalformedMessage:
        return None
    return message if message.sender == sender and message.to == to else None


def decode_sighting(kind: int, history_id: int, sender: int, to: int, head: bytes, body: bytes) -> Sighting | None:
    """Decode a message that is meant for another cluster or member into a `Sighting`: evidence that a running cluster
    has this node's address. Returns None for the types that a member also sends before it participates in a cluster."""
    if kind not in _AFTER_ADMISSION:
        return None
    item = decode(kind, sender, to, head, body)
    if isinstance(item, Members):
        roster = pb.Membership.FromString(configuration.decode(body, joins=True)[1])
        return from_roster(sender, history_id, to, roster)
    # The first members of a new cluster also send DurableIndex and PRE_VOTE before their first election. Only an index
    # beyond that of a freshly restored log shows that their cluster has begun.
    has_begun = True
    if isinstance(item, DurableIndex):
        _, durable, _ = item
        has_begun = durable > RESTORED[0]
    elif isinstance(item, peer.Message) and item.type is peer.MessageType.PRE_VOTE:
        has_begun = item.index > RESTORED[0]
    return Sighting(sender, history_id, to, {}, {}, has_begun=has_begun)


def _decode_control(kind: int, sender: int, head: bytes, body: bytes) -> FromPeer | LinkMessage | None:
    if len(head) != _NUMBER.size:
        return None
    (number,) = _NUMBER.unpack(head)
    if kind in (protocol.REQUEST, protocol.RESPONSE):
        return (PeerRequest if kind == protocol.REQUEST else PeerResponse)(sender, number, body)
    if kind == protocol.CHANGE and is_request(body):
        return PeerChange(sender, number, body)
    if kind == protocol.REFUSAL and len(body) == 1:
        return PeerRefusal(sender, number, body[0])
    if kind == protocol.REMOVED and not body:
        return Removed(sender, number)
    if kind == protocol.FORCED_OUT and not body:
        return ForcedOut(sender, number)
    if kind == protocol.SNAPSHOT_NEEDED and body:
        return SnapshotNeeded(sender, number, body)
    if kind == protocol.MEMBERS and _is_membership(body):
        return Members(sender, number, body)
    if kind == protocol.INTRODUCED and len(body) == _INTRODUCED_BODY.size and body[0] < len(_VERDICTS):
        verdict, held = _INTRODUCED_BODY.unpack(body)
        return Introduced(sender, number, _VERDICTS[verdict], held)
    if kind == protocol.DURABLE_INDEX and body in (b"", _CANNOT_LEAD):
        return DurableIndex(sender, number, not body)
    if kind == protocol.QUORUM_SILENCE and not body:
        return QuorumSilence(sender, number)
    if kind == protocol.INTRODUCTION and not body:
        return Introduction(sender, number)
    if kind == protocol.PING and not body:
        return Ping(sender, number)
    if kind == protocol.PONG and len(body) in (0, _CLOCKS.size):
        wall, cluster = _CLOCKS.unpack(body) if body else (0, 0)
        if wall >= 0 and cluster >= 0:
            return Pong(sender, number & ~(protocol.WANTS_CLOCKS | protocol.RECENT_RELEASE), wall, cluster)
    if kind == protocol.VERIFY_TICKET:
        return VerifyTicket(sender, number, body)
    if kind == protocol.TICKET_VERIFIED and not body:
        return TicketVerified(sender, number)
    return None


def _is_membership(data: bytes) -> bool:
    """Whether cluster/replica/peers.py can decode `data`, and each member in it has valid peer URLs."""
    if not configuration.is_configuration(data):
        return False
    try:
        membership = pb.Membership.FromString(configuration.decode(data, joins=True)[1])
        lists = [member.peerURLs for member in [*membership.members, *membership.removed]]
        return all(urls and all("," not in url and peer_address(url) for url in urls) for urls in lists)
    except DecodeError, ConfigError:
        return False
