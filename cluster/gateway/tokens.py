"""Maps the auth tokens of the gateway's clients to slots on its connection to apply or watch.

    a client's token ──▶ its slot on the connection ──▶ the `status` of the call
                            └─ new token: a TOKEN record precedes the call

A token is sent to each process once. When all slots are in use, the least recently used one is reassigned. Records stay
in order, so earlier calls still run with the old token. A restarted process has no slots, and rejects calls that refer
to one until the token is sent again.

The *edge*, the gateway's C code for client I/O, by itself adds a slot to the calls of a client that has a certificate
(cluster/gateway/certificate_users.py). So those slots are *pinned*: they are never reassigned. Pure.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.ipc.token_limits import PINNED_MAX, SLOTS_MAX, TOKEN_BYTES_MAX
from kvorum import wire
from kvorum.wire import Kind

_BEARER = b"bearer "


def strip_bearer(token: bytes) -> bytes:
    """The value of the `token` or `authorization` metadata, without the "Bearer " prefix."""
    start = len(_BEARER) if token[: len(_BEARER)].lower() == _BEARER else 0
    # An oversized token is cut, but keeps one byte too many, so that it is still rejected.
    return token[start : start + TOKEN_BYTES_MAX + 1]


class Tokens:
    """The token slots of one process. `send` queues a record for that process."""

    def __init__(self, send: Callable[[bytes], None]) -> None:
        self._send = send
        self._slots: dict[bytes, int] = {}  # least recently used first
        self._pinned: dict[bytes, int] = {}

    def slot(self, token: bytes) -> int:
        """The slot to put in the `status` field of a call with this token, or 0 for an empty token.

        A new token is assigned a slot, and sent to the process.
        """
        if not token:
            return 0
        slot = self._slots.pop(token, 0)
        if not slot:
            slot = len(self._slots) + 1
            if slot > SLOTS_MAX:
                slot = self._slots.pop(next(iter(self._slots)))
            self._send(wire.encode(0, Kind.TOKEN, 0, slot, token))
        self._slots[token] = slot
        return slot

    def pin(self, token: bytes) -> int:
        """Assign the token a slot for the lifetime of the process. Returns 0 if PINNED_MAX slots are already pinned."""
        slot = self._pinned.get(token, 0)
        if not slot and len(self._pinned) < PINNED_MAX:
            slot = self._pinned[token] = SLOTS_MAX + 1 + len(self._pinned)
            self._send(wire.encode(0, Kind.TOKEN, 0, slot, token))
        return slot

    def forget(self) -> None:
        """Clear all slots after the process has exited."""
        self._slots.clear()
        self._pinned.clear()
