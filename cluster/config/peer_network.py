"""How a member connects to its peers: from which address, and how long it waits for them.

Operators raise --heartbeat-interval and --election-timeout for slow links and for machines that pause. So each limit on
waiting for a peer is the larger of a constant, which suits the default settings, and a multiple of one of the two.
Lower settings shorten none of them. Intervals between retries are fixed, because an early retry gives nothing up.

A member dials a *main* connection to each peer and, unless it has very many peers, an *express* one for small messages
such as heartbeats. It sends a *probe* on each new connection, a PING whose response confirms that the right member is
at the other end. If its own connection fails, it can send on the one that the peer has dialled
(cluster/replica/links/member_link.py).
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

A working peer responds twice a second, also while a large message arrives slowly (native/src/zmtp/zmtp_heartbeat.c). If
only one direction stops, one end may notice that only after the other has given up. So twice this time and an election
must fit into the 10 s within which a cluster is meant to recover.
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
        """The longest round trip to a peer that the sockets' time limits allow for.

        It is a fifth of the election timeout, which is also the longest valid heartbeat interval.
        """
        return self.election_ms // 5

    @property
    def silence_ms(self) -> int:
        """How long a connection may deliver no byte before it is replaced.

        With a long election timeout, the replacement comes in time to prevent an election.
        """
        return max(SILENCE_MS, self.election_ms // 2)

    @property
    def suspect_ms(self) -> int:
        """How long a connection may be silent before it is suspected of being stuck, though not yet replaced."""
        return self.silence_ms // 2

    @property
    def probation_seconds(self) -> float:
        """How long the main connection to a peer must work after a failure before the express connection is reopened.

        That is long enough for a new main connection to carry entries, and to reach `suspect_ms` if they do not arrive.
        """
        return (self.suspect_ms + max(1000, 2 * self.heartbeat_ms)) / 1000

    @property
    def confirmation_seconds(self) -> float:
        """How long messages keep using a newly dialled connection while its probe has no response.

        After that they move to the connection that the peer has dialled, if there is one.
        """
        return 2 * self.round_trip_ms / 1000

    @property
    def redial_seconds(self) -> float:
        """How long a peer address may take to accept a connection, or to respond to a probe on an idle connection."""
        return max(REDIAL_SECONDS, 5 * self.heartbeat_ms / 1000)

    @property
    def unconfirmed_seconds(self) -> float:
        """How long the response to a probe may take on a busy link, where it can be queued behind log entries.

        After that, the probed connection is given up.
        """
        return max(UNCONFIRMED_SECONDS, 2 * self.election_ms / 1000)

    @property
    def avoid_seconds(self) -> float:
        """How long messages prefer the connection that the peer has dialled, if this member's own keeps getting stuck.

        That applies once its own connection has got stuck twice, less than twice this time apart.
        """
        return AVOID_SECONDS * self.silence_ms / SILENCE_MS

    @property
    def presence_seconds(self) -> float:
        """How long a starting node waits for the response of members that may be down."""
        return max(PRESENCE_SECONDS, 5 * self.heartbeat_ms / 1000)


def source_address(get: Get, advertised: Iterable[str], warn: Warn) -> str:
    """The IP address to connect to peers from, if etcd's feature gate SetMemberLocalAddr is on; otherwise "".

    As in etcd, it is the first IP address in the sorted peer URLs `advertised` that is neither loopback nor
    unspecified. If there is none, it warns and returns "". Raises ConfigError.
    """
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
