"""Logs peers that this member cannot talk to because they run another version of the peer protocol.

Release 03e358d speaks version 1 and drops every other message without a response. If it can reach this member, its
messages show the version. If only this member can connect, the only sign is a peer that accepts messages and sends
none, but that is far more often a member with other settings.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from cluster.ipc.peer_protocol import VERSION
from cluster.runtime import log

SILENT_SECONDS = 10.0
"""How long a peer may stay silent before that is logged. Every running member sends something at least once in
raft_link.PING_SECONDS."""
REPEAT_SECONDS = 60.0
CORRECT_IT = (
    "If the member with the mistake has never had data, correct its settings and restart it. Otherwise also move its "
    "data directory away, and repeat its restore if it had one"
)


class PeerVersions:
    """Logs each peer of another protocol version once, and a silent one every REPEAT_SECONDS."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._responsive: set[int] = set()
        self._silent_since: dict[int, float] = {}
        self._incompatible: set[int] = set()
        self._warned: dict[int, float] = {}

    def other_version(self, version: int, sender: int, address: str, *, is_peer: bool) -> None:
        """Log a message of another protocol version from `address`. `is_peer` says that the sender is a known member,
        which is then not also reported as silent. All other senders together get one line."""
        if is_peer:
            self._responsive.add(sender)
        key = sender if is_peer else 0
        if key in self._incompatible:
            return
        self._incompatible.add(key)
        advice = "It runs a newer release: upgrade this member"
        if version < VERSION:
            advice = (
                "It runs kvorum 0.1.0 of commit 03e358d, which cannot be in a cluster with later releases: stop all "
                "members, and start all with the new release"
            )
        log.warn(
            f"ignoring member {sender:x} at {address}: it speaks version {version} of the peer protocol, and this "
            f"member speaks version {VERSION}. {advice}"
        )

    def traffic(self, peer: int, address: str, received_bytes: int) -> None:
        """Warn about a peer that accepts messages but has never sent one. Call this at each tick in which bytes were
        sent to the peer, or received from it."""
        if received_bytes:
            self._responsive.add(peer)
        if peer in self._responsive:
            return
        now = self._clock()
        if now >= self._silent_since.setdefault(peer, now) + SILENT_SECONDS and self._may_warn(peer):
            log.warn(
                f"member {peer:x} at {address} accepts connections but has sent no valid message. Either it cannot "
                "reach this member, or it began with another --initial-cluster or --initial-cluster-token, or was "
                f"restored from another snapshot or with other flags. {CORRECT_IT}"
            )

    def _may_warn(self, key: int) -> bool:
        now = self._clock()
        if key in self._warned and now < self._warned[key] + REPEAT_SECONDS:
            return False
        self._warned[key] = now
        return True
