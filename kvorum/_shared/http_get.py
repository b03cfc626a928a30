"""Gets a page of metrics, health or versions over HTTP. It uses no proxy, and follows no redirect."""

from __future__ import annotations

import socket
import ssl
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection


def get(
    address: str | tuple[str, int],
    page: str,
    seconds: float,
    tls: ssl.SSLContext | None = None,
    *,
    source: str = "",
    size_max: int | None = None,
) -> tuple[HTTPResponse, bytes]:
    """GET `page`, and return the response and its body, whatever the status.

    Args:
      address: a host and a port, or the path of a Unix socket.
      seconds: the limit of each wait.
      tls: for HTTPS to a host and a port.
      source: the local address from which to connect to a host, or "" for any.
      size_max: where to cut the body.
    Raises:
      OSError, HTTPException: there is no complete response.
    """
    host, port = ("localhost", None) if isinstance(address, str) else address
    local = (source, 0) if source else None
    if tls is None:
        connection = HTTPConnection(host, port, timeout=seconds, source_address=local)
    else:
        connection = HTTPSConnection(host, port, timeout=seconds, source_address=local, context=tls)
    with closing(connection):
        if isinstance(address, str):
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(seconds)
            connection.sock.connect(address)
        connection.request("GET", page)
        with connection.getresponse() as response:
            return response, response.read(size_max)
