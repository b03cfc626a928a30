"""Browser access control for the JSON API: --cors and --host-whitelist, as in etcd.

CORS: a page from another origin can read a response only if the response headers allow it.

DNS rebinding (CVE-2018-5702): if an attacker points their site's name at this machine after the page has loaded, the
browser treats this node as that site. The browser still sends the site's name in the Host header, and --host-whitelist
lists the accepted names. TLS connections need no check, because this node has no certificate for the attacker's name.
Pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

_ALLOWED = [
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
]


class Access(NamedTuple):
    """The allowed origins and hosts. An empty tuple, or one that contains "*", allows all."""

    origins: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()

    def cors(self, headers: Mapping[str, str]) -> list[tuple[str, str]]:
        """The CORS response headers for a request with these headers, whose names are in lower case."""
        if not self.origins or "*" in self.origins:
            return [*_ALLOWED, ("Access-Control-Allow-Origin", "*")]
        origin = headers.get("origin", "")
        return [*_ALLOWED, ("Access-Control-Allow-Origin", origin)] if origin in self.origins else []

    def refused_host(self, headers: Mapping[str, str]) -> str | None:
        """The name in the Host header, without its port, if --host-whitelist rejects it; otherwise None."""
        if not self.hosts or "*" in self.hosts:
            return None
        host = headers.get("host", "")
        name, colon, port = host.rpartition(":")
        # Strip the port, unless the last colon is part of an IPv6 address without brackets.
        if colon and port.isdecimal() and not (":" in name and not name.startswith("[")):
            host = name.strip("[]")
        return None if host in self.hosts else host


ALL = Access()
