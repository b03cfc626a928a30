"""Logs each peer whose release is too old for a rolling upgrade to this one, with the step to take.

The feature level keeps the log and the store readable for every member (cluster/apply/proposer/features.py), so an old
peer costs at most availability, and the step remains possible.

The PINGs with which a peer measures the round trip show its release roughly:

    with RECENT_RELEASE       0.9.0 or later
    with only WANTS_CLOCKS    0.3.0 to 0.8.0. GET /version at its peer port tells which
    with neither              0.2.0 or earlier
"""

from __future__ import annotations

import json
import re
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from cluster import version
from cluster.config import listeners
from cluster.config.peer_network import PeerNetwork
from cluster.config.peer_tls import PeerTls
from cluster.ipc.peer_protocol import RECENT_RELEASE, WANTS_CLOCKS
from cluster.replica.links.peer_codec import Ping
from cluster.runtime import log

OLDEST: Final = (0, 8, 0)
"""The oldest release from which a rolling upgrade can start."""
ASK_SECONDS: Final = 60.0
"""The interval between requests for a peer's release. The peer can go back to an earlier one at any time."""
TIMEOUT_SECONDS: Final = 10.0
PAGE_BYTES_MAX: Final = 4096
_RELEASE: Final = re.compile(r"(\d+)\.(\d+)\.(\d+)", re.ASCII)


class PeerReleases:
    """Finds out the releases of the peers, and logs each one that is too old once."""

    def __init__(self, tls: PeerTls, network: PeerNetwork, clock: Callable[[], float] = time.monotonic) -> None:
        self._tls = tls
        self._network = network
        self._clock = clock
        self._ask_at: dict[int, float] = {}
        self._too_old: set[int] = set()
        self._unknown: set[int] = set()

    def on_timed_ping(self, ping: Ping, address: str) -> None:
        """Check the release of the PING's sender, whose peer port is at `address`. Never waits for the network."""
        peer = ping.sender
        if ping.number & RECENT_RELEASE or peer in self._too_old:
            return
        if not ping.number & WANTS_CLOCKS:
            self._report(peer, address, "0.2.0 or earlier")
            return
        now = self._clock()
        if now >= self._ask_at.get(peer, now):
            self._ask_at[peer] = now + ASK_SECONDS
            thread = threading.Thread(target=self._check, args=(peer, address), name="peer release", daemon=True)
            with suppress(RuntimeError):  # the node has reached its limit on tasks, which must not end the raft process
                thread.start()

    def _check(self, peer: int, address: str) -> None:
        from http.client import HTTPException  # imported lazily: few nodes get here

        try:
            release = _release(self._version_page(address))
        except (OSError, HTTPException, ValueError) as error:
            if peer not in self._unknown:
                self._unknown.add(peer)
                log.info(
                    f"member {peer:x} at {address} runs an earlier release, which must be at least {_text(OLDEST)}. "
                    f"The request for its /version has failed: {error!r}"
                )
            return
        if release < OLDEST:
            self._report(peer, address, _text(release))

    def _version_page(self, address: str) -> bytes:
        """The response to GET /version. The peer's certificate is not verified, because the request reveals nothing,
        and the response can only cause a log line."""
        import ssl

        from kvorum._shared import http_get

        context = None
        if listeners.encrypted(address):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            if self._tls.client_certificate:
                context.load_cert_chain(self._tls.client_certificate, self._tls.client_key)
        peer = listeners.host_and_port(address)
        source = self._network.source
        _, body = http_get.get(peer, "/version", TIMEOUT_SECONDS, context, source=source, size_max=PAGE_BYTES_MAX)
        return body

    def _report(self, peer: int, address: str, release: str) -> None:
        self._too_old.add(peer)
        oldest = _text(OLDEST)
        log.warn(
            f"member {peer:x} at {address} runs kvorum {release}, which is too old for a rolling upgrade to "
            f"{version.KVORUM}: upgrade to {oldest} first, or stop all members and start them with {version.KVORUM}. "
            f"For the first way, install {oldest} on one member after the other, beginning with those that run "
            f"{version.KVORUM}"
        )


def _release(page: bytes) -> tuple[int, ...]:
    """The release that a /version page names. Raises ValueError."""
    match json.loads(page):
        case {"kvorum": str(text)} if numbers := _RELEASE.match(text):
            return tuple(map(int, numbers.groups()))
    raise ValueError("the response names no release of kvorum")


def _text(release: tuple[int, ...]) -> str:
    return ".".join(map(str, release))
