"""The header and the message types of the protocol between members. Pure.

    | u8 version | u8 type | u64 cluster | u64 from | u64 to |      little-endian

`cluster` is NodeConfig.history_id, except in JOIN and APPLICATION messages. Members of different releases exchange
these messages during a rolling upgrade, so the numbers never change. cluster/replica/links/peer_codec.py encodes what
follows the header.
"""

from __future__ import annotations

import struct
from typing import Final

HEAD: Final = struct.Struct("<BBQQQ")
VERSION: Final = 2

RAFT: Final = 0
"""Like RAFT_WITH_SESSIONS, but only received: 0.8.0 sends this type while its store has format 4."""
DURABLE_INDEX: Final = 1
REQUEST: Final = 2
RESPONSE: Final = 3
INTRODUCTION: Final = 4
INTRODUCED: Final = 5
JOIN: Final = 6
"""A new node's request for the member list, and the response (cluster/ipc/join.py). After 0.5.0, the response has
the fingerprint of the sender's token as a second frame (cluster/ipc/sighting.py), which earlier releases ignore."""
JOIN_REQUEST: Final = HEAD.pack(VERSION, JOIN, 0, 0, 0)
CHANGE: Final = 7
REFUSAL: Final = 8
REMOVED: Final = 9
SNAPSHOT_NEEDED: Final = 10
MEMBERS: Final = 11
PING: Final = 12
PONG: Final = 13
"""The response to a PING, with the same number. If the number has the bit WANTS_CLOCKS, the body has the
responder's clocks."""
FETCH: Final = 14
"""A request for a snapshot, or a chunk of one (cluster/replica/links/snapshot_relay.py)."""
VERIFY_TICKET: Final = 15
TICKET_VERIFIED: Final = 16
QUORUM_SILENCE: Final = 17
RAFT_WITH_SESSIONS: Final = 18
"""A message of the consensus core (cluster/raft/message.py). Release 89e0005, which has no client sessions and would
apply resent writes twice, drops this type, so it gets neither entries nor votes."""
FORCED_OUT: Final = 19
"""A notice that precedes REMOVED, the message that tells a member of its removal, if the cause was --force-new-cluster
(cluster/replica/identity/second_cluster.py)."""
APPLICATION: Final = 20
"""An empty member's request to be added, and the response (cluster/replica/identity/auto_join/)."""
APPLICATION_HEAD: Final = HEAD.pack(VERSION, APPLICATION, 0, 0, 0)

WANTS_CLOCKS: Final = 1 << 63
"""A bit in a PING's number that asks for the receiver's clocks. Releases before 0.3.0 never set this bit."""
RECENT_RELEASE: Final = 1 << 58
"""A bit that accompanies WANTS_CLOCKS if the sender runs 0.9.0 or later (cluster/replica/links/peer_releases.py)."""
PROBE: Final = 1 << 62
"""A bit in a PING's number that marks the PING as a probe, which checks that a connection leads to the intended member
(cluster/replica/links/peer_probe.py). The number is then random, instead of the time of sending."""
OFFERS_RETURN: Final = 1 << 61
"""A bit in a PING's number by which the sender, which has dialled the connection, offers it for messages in the
opposite direction too (cluster/replica/links/return_path.py)."""
ASKS_INTRODUCTION: Final = 1 << 60
"""A bit in a PING's number that asks for an INTRODUCTION instead of a PONG. A member sends it on a connection that was
offered with OFFERS_RETURN, so that the caller proves its identity."""
RECONNECTED: Final = PROBE | 1 << 59
"""The number of a special PING, which tells the receiver that the sender has replaced a connection, so that earlier
messages may be lost (cluster/replica/links/member_link.py). Releases up to 0.6.0 take it for an ordinary probe."""
