"""How a member connects to its peers: from which address, and how long it waits for them.

Operators raise --heartbeat-interval and --election-timeout for slow links and for machines that pause. So each limit on
waiting for a peer is the larger of a constant, which suits the default settings, and a multiple of one of the two.
Lower settings shorten none of them. Intervals between retries are fixed, because an early retry gives nothing up.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import unquote

from cluster.config import listeners
from cluster.config.values import Get, Warn, boolean

SILENCE_MS = 3000
"""How long a peer connection may be silent before it is replaced, with the default election timeout.

A working peer responds twice a second, also while a large message arrives slowly (native/src/zmtp/zmtp_heartbeat.c).
If only one direction stops, one end may notice that only after the other has given up. So twice this time and an
election must fit into the 10 s that are promised.
"""
REDIAL_SECONDS = 2.0
UNCONFIRMED_SECONDS = 20.0
AVOID_SECONDS = 60.0
PRESENCE_SECONDS = 2.0


class PeerNetwork(NamedTuple):
    """The source address and the timeouts of a member's peer connections.

    `source` is the IP address of outgoing connections; with "", the kernel chooses it.
    """

    source: str = ""
    heartbeat_ms: int = 100
    election_ms: int = 1000

    @property
    def round_trip_ms(self) -> int:
        """The longest round trip that the sockets allow for, which is the longest valid heartbeat interval."""
        return self.election_ms // 5

    @property
    def silence_ms(self) -> int:
        """How long a connection may deliver no byte before it is replaced.

        With a long election timeout, the replacement comes in time to prevent an election.
        """
        return max(SILENCE_MS, self.election_ms // 2)

    @property
    def suspect_ms(self) -> int:
        """How long a connection may be silent before it counts as stuck, although it is not given up yet."""
        return self.silence_ms // 2

    @property
    def probation_seconds(self) -> float:
        """How long the main connection must work after a failure before an express connection is opened beside it.

        It is long enough for a new connection to carry entries, and to become suspect if they do not arrive.
        """
        return (self.suspect_ms + max(1000, 2 * self.heartbeat_ms)) / 1000

    @property
    def confirmation_seconds(self) -> float:
        """How long messages stay on a new connection whose probe has had no response,
        if there is another connection."""
        return 2 * self.round_trip_ms / 1000

    @property
    def redial_seconds(self) -> float:
        """How long a peer address may take to accept a connection, or to respond to a probe on an idle connection."""
        return max(REDIAL_SECONDS, 5 * self.heartbeat_ms / 1000)

    @property
    def unconfirmed_seconds(self) -> float:
        """How long the response to a probe may take if it can be queued behind entries."""
        return max(UNCONFIRMED_SECONDS, 2 * self.election_ms / 1000)

    @property
    def avoid_seconds(self) -> float:
        """How long a dialled connection is avoided after it has got stuck twice within twice this time."""
        return AVOID_SECONDS * self.silence_ms / SILENCE_MS

    @property
    def presence_seconds(self) -> float:
        """How long a starting node waits for the response of members that may be down."""
        return max(PRESENCE_SECONDS, 5 * self.heartbeat_ms / 1000)


def source_address(get: Get, advertised: Iterable[str], warn: Warn) -> str:
    """The address that SetMemberLocalAddr selects, or "". As in etcd, it is the first IP address in the sorted peer
    URLs that is neither loopback nor unspecified. Raises ConfigError."""
    if not get("set-member-local-addr") or not boolean("set-member-local-addr", get):
        return ""
    for url in sorted(advertised):
        try:
            address = ipaddress.ip_address(unquote(listeners.host_and_port(url)[0]))
        except ValueError:  # a host name
            continue
        if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
            address = address.ipv4_mapped
        if not address.is_loopback and not address.is_unspecified:
            return str(address)
    warn("SetMemberLocalAddr has no effect: --initial-advertise-peer-urls has no IP address other than loopback")
    return ""
