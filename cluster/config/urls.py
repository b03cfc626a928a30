"""Parses the URLs in settings and in the member list."""

from __future__ import annotations

import os
import re
from typing import NamedTuple

from cluster.config import listeners
from cluster.config.settings import ConfigError

CLIENT_SCHEMES = ("https", "unix", "unixs")
PEER_SCHEMES = ("https",)


class Url(NamedTuple):
    host: str  # as written, IPv6 in brackets
    port: int
    tls: bool
    path: str = ""  # of a Unix socket; then host and port are unused

    def text(self) -> str:
        if self.path:
            return f"{'unixs' if self.tls else 'unix'}://{self.path}"
        return f"{'tls' if self.tls else 'tcp'}://{self.host}:{self.port}"


def parse_url(setting: str, text: str, more: tuple[str, ...] = ()) -> Url:
    """Parse one URL. `more` lists the schemes that are allowed besides tcp and http.

    As in etcd, the scheme may be in upper case, user info, query and fragment are ignored, and an empty port is 0.
    """
    scheme, _, rest = text.strip().partition(":")
    scheme = scheme.lower()
    if scheme in more and scheme != "https":  # unix or unixs
        return Url("", 0, scheme == "unixs", _socket_path(setting, text, rest.removeprefix("//")))
    if not rest.startswith("//") or scheme not in ("tcp", "http", *({"https"} & {*more})):
        hint = ""
        if scheme == "https":
            hint = "; https is for etcd's clients, the metrics and the other members only"
        elif scheme in ("unix", "unixs"):
            hint = f"; {scheme} is for etcd's clients and the metrics only. On one machine, use http://127.0.0.1:PORT"
        other = "https" if "https" in more else "tcp"
        raise ConfigError(f"--{setting} {text!r}: expected http://HOST:PORT or {other}://HOST:PORT{hint}")
    authority = re.split("[?#]", rest[2:])[0].removesuffix("/")
    host, colon, port = authority.rpartition("@")[2].rpartition(":")
    # The host is an IPv6 address in brackets, or has neither brackets nor colons.
    if not colon or "/" in authority or not re.fullmatch(r"\[[^][ ]+]|[^][: ]+", host):
        raise ConfigError(f"--{setting} {text!r}: expected HOST:PORT after {scheme}:// and nothing else")
    if not re.fullmatch("[0-9]{0,20}", port) or int(port or 0) > 65535:
        raise ConfigError(f"--{setting} {text!r}: {port!r} is not a port from 0 to 65535")
    return Url(host, int(port or 0), scheme == "https")


def _socket_path(setting: str, text: str, given: str) -> str:
    """The absolute path of a Unix socket, or the `given` one if only that is short enough. Raises ConfigError."""
    if given and not given.endswith("/"):
        for path in (os.path.abspath(given), given):
            if len(os.fsencode(path)) <= listeners.PATH_BYTES_MAX:
                return path
    raise ConfigError(f"--{setting} {text!r}: expected a file path of at most {listeners.PATH_BYTES_MAX} bytes")


def parse_urls(setting: str, text: str, more: tuple[str, ...] = ()) -> list[Url]:
    return [parse_url(setting, part, more) for part in text.split(",") if part.strip()]


def parse_one(setting: str, text: str) -> Url:
    urls = parse_urls(setting, text)
    if len(urls) != 1:
        raise ConfigError(f"--{setting} {text!r}: expected one URL; a node has one address for this")
    return urls[0]


def peer_address(url: str) -> str:
    """Normalize a peer URL to tcp://HOST:PORT or tls://HOST:PORT. Raises ConfigError if it is not valid."""
    return parse_url("initial-cluster", url, PEER_SCHEMES).text()


def without_scheme(url: str) -> str:
    """The HOST:PORT of a peer URL, for comparisons. The scheme changes when a cluster gets encrypted."""
    return url.partition("://")[2].removesuffix("/").lower()


def for_clients(url: str) -> str:
    """Convert a URL to the form that etcd's clients expect: tcp:// to http://, and tls:// to https://."""
    if listeners.path(url):
        return url
    scheme, _, address = url.partition("://")
    return f"{'https' if scheme == 'tls' else 'http'}://{address}"
