"""Tickets, with which a process that fetches a snapshot proves to a peer which member it belongs to.

A ticket is a salt and its HMAC under the node's secret token. The peer sends it to the member that it names, whose raft
process confirms it (cluster/replica/links/snapshot_relay.py).
"""

from __future__ import annotations

import hmac
import os

_SALT_BYTES = 16
TICKET_BYTES = _SALT_BYTES + 32


def make_ticket(node_token: str, salt: bytes = b"") -> bytes:
    """A ticket of TICKET_BYTES that no other node can create."""
    salt = salt or os.urandom(_SALT_BYTES)
    return salt + hmac.digest(node_token.encode(), salt, "sha256")


def is_own_ticket(node_token: str, ticket: bytes) -> bool:
    """Whether a process of this node created the ticket."""
    return len(ticket) == TICKET_BYTES and hmac.compare_digest(make_ticket(node_token, ticket[:_SALT_BYTES]), ticket)
