"""Gets a page from the Unix socket on which the supervisor serves the endpoints of the metrics port."""

from __future__ import annotations

import socket
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse


def get(socket_path: str, page: str, seconds: float) -> tuple[HTTPResponse, bytes]:
    """GET `page` over the socket. Returns the response and its body.

    `seconds` limits each wait. Raises OSError and HTTPException.
    """
    with closing(HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(seconds)
        connection.sock.connect(socket_path)
        connection.request("GET", page)
        response = connection.getresponse()
        return response, response.read()
