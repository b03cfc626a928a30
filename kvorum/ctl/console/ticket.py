"""Leads the browser that the console starts to the secret URL, on Linux.

Other users can read a browser's command line, and a sandboxed browser cannot read a temporary file. So the command line
has a ticket. It is valid once, and only on a connection that the kernel attributes to the console's own user.
"""

from __future__ import annotations

import hmac
import os
import secrets
import socket
import threading
from collections.abc import Iterable
from pathlib import Path
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from kvorum.ctl.console.guard import HEADERS

SOCKETS = Path("/proc/net/tcp")
_LOOPBACK = f"{socket.htonl(socket.INADDR_LOOPBACK):08X}"
_ESTABLISHED = "01"


class Ticket:
    """Redirects `path` to `url`. Every other request, and a refused one, goes to the guarded `application`."""

    def __init__(self, application: WSGIApplication, url: str) -> None:
        self.path = f"/open-{secrets.token_urlsafe(24)}"
        self._application = application
        self._url = url
        self._used = threading.Lock()

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        has_ticket = hmac.compare_digest(environ.get("PATH_INFO", "").encode(), self.path.encode())
        if has_ticket and _peer_user(environ) == os.geteuid() and self._used.acquire(blocking=False):
            start_response("303 See Other", [("Location", self._url), *HEADERS.items()])
            return []
        return self._application(environ, start_response)


def _peer_user(environ: WSGIEnvironment) -> int | None:
    """The user ID of the process at the other end of the request's loopback connection, or None if it is unknown. Only
    an established socket counts, because the kernel lists a closed one as root's."""
    if environ["REMOTE_ADDR"] != "127.0.0.1":
        return None
    ends = [f"{_LOOPBACK}:{int(environ[port]):04X}" for port in ("REMOTE_PORT", "SERVER_PORT")]
    # In /proc/net/tcp, fields 1 to 3 are the local address, the remote address and the state, and field 7 is the owner.
    for fields in map(str.split, SOCKETS.read_text().splitlines()):
        if fields[1:4] == [*ends, _ESTABLISHED]:
            return int(fields[7])
    return None
