"""Splits and joins the host and the port of an address. It validates nothing. Pure.

`urlsplit` does not fit: it lowercases the host, which may be a network interface, and it drops text before `@` and
after `/`, `?` or `#`. A check of its host could then pass for an address that ZeroMQ reads differently.
"""

from __future__ import annotations

from typing import NamedTuple


class HostPort(NamedTuple):
    host: str
    """The host as it is written, but without the brackets of an IPv6 address."""
    port: str
    """The text after the host's colon, or "" if there is none."""


def split(address: str) -> HostPort:
    """The host and the port of "HOST:PORT" or "SCHEME://HOST:PORT"."""
    authority = address.split("://", 1)[-1]
    host, colon, port = authority.rpartition(":")
    if not colon or authority.endswith("]"):  # the colons in brackets belong to an IPv6 address
        return HostPort(authority.strip("[]"), "")
    return HostPort(host.strip("[]"), port)


def join(host: str, port: int | str) -> str:
    """The address "HOST:PORT", with brackets around an IPv6 address. `host` has none."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
