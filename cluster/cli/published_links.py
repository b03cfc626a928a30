"""Reads the links that a survey lacks: those of members of 0.8.0, and of members whose native ports are on loopback.

Every member serves /metrics at its client URLs. With TLS, this node trusts its --trusted-ca-file, and presents its
--cert-file. If a page cannot be read, that member's links stay unknown, and the verdict says so.
"""

from __future__ import annotations

import contextlib
import ssl
import time
from collections.abc import Collection, Sequence
from http.client import HTTPException
from itertools import combinations
from urllib.parse import urlsplit

from kvorum._shared import http_get, metrics_page
from kvorum._shared.overview.survey import SETTLE_SECONDS, Seen, is_cut
from kvorum._shared.threads import parallel_map

PAGE_SECONDS = 3.0
PAGE_BYTES_MAX = 16 << 20
_PAUSE_SECONDS = 0.5


def read_links(members: Collection[Seen], tls: Sequence[str] | None) -> None:
    """Set `unreachable` of these running members. `tls` is this node's saved cluster.config.tls.Tls.

    A broken link among them is read again for a while, because one of them may have just restarted.
    """
    deadline = time.monotonic() + SETTLE_SECONDS
    while True:
        parallel_map(lambda member: _read_member(member, tls), members)
        if not any(is_cut(*pair) for pair in combinations(members, 2)) or time.monotonic() > deadline:
            return
        time.sleep(_PAUSE_SECONDS)


def _read_member(member: Seen, tls: Sequence[str] | None) -> None:
    """Take the member's links from the first of its client URLs that has them. A URL may lead to another member."""
    for url in member.client_urls:
        with contextlib.suppress(OSError, HTTPException, ValueError):
            samples = [one for one in metrics_page.samples(_page(url, tls)) if one.name == "etcd_network_active_peers"]
            if own := [one for one in samples if one.labels.get("Local") == f"{member.id:x}"]:
                member.unreachable = frozenset(int(one.labels["Remote"], 16) for one in own if not one.value)
                return


def _page(url: str, tls: Sequence[str] | None) -> bytes:
    """The metrics at a client URL. Raises OSError, HTTPException or ValueError."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname or not parts.port:
        raise ValueError(f"{url} is not a URL for HTTP over TCP")
    context = _context(tls) if parts.scheme == "https" else None
    address = parts.hostname, parts.port
    response, body = http_get.get(address, "/metrics", PAGE_SECONDS, context, size_max=PAGE_BYTES_MAX)
    if response.status != 200:
        raise ValueError(f"HTTP status {response.status}")
    return body


def _context(tls: Sequence[str] | None) -> ssl.SSLContext:
    """A client context with this node's files. Without a CA file, it trusts the system's. Raises OSError."""
    certificate, key, ca = tls[:3] if tls else ("", "", "")
    context = ssl.create_default_context(cafile=ca or None)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # many certificates for etcd lack the extensions that it requires
    if certificate:
        context.load_cert_chain(certificate, key, password="")
    return context
