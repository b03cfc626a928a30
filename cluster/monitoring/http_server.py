"""The HTTP server of the metrics port: kvorum/_http.py with the node's limits, pages, log and TLS."""

from __future__ import annotations

import resource
import socket
from typing import TYPE_CHECKING, Any

from cluster.config.tls import Tls
from cluster.http.pages import headers_of
from cluster.monitoring.tls import TlsFiles
from cluster.runtime import log
from kvorum._http import LimitedServer, Response

if TYPE_CHECKING:
    from cluster.monitoring.node_pages import NodePages

HEAD_SECONDS_MAX = 5.0
CONNECTIONS_MAX = 1024
"""Each connection has a thread. The limit is lowered to a third of RLIMIT_NOFILE if that is smaller."""


class _Server(LimitedServer):
    def __init__(self, listener: socket.socket, pages: NodePages, tls: Tls | None) -> None:
        connections_max = min(CONNECTIONS_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 3)
        super().__init__(listener, connections_max, HEAD_SECONDS_MAX)
        self._pages = pages
        self._tls = TlsFiles(tls) if tls else None
        self._refusals = log.RateLimited()
        self._limit_warnings = log.RateLimited(60.0)

    def respond(self, method: str, path: str) -> Response:
        status, content_type, body = page = self._pages.render(method, path)
        return status, [("Content-Type", content_type), *headers_of(page)], body

    def get_request(self) -> tuple[Any, Any]:
        connection, address = super().get_request()
        try:
            if self._tls is not None:
                connection = self._tls.wrap(connection)
        except OSError as error:
            log.debug(f"http {address[0]}: {error}")
            raise
        if not address:  # a client on a Unix socket
            return connection, ("this node",)
        return connection, (address[0].removeprefix("::ffff:"), *address[1:])

    def handshake(self, connection: Any, host: str) -> bool:
        try:
            if self._tls is not None:
                connection.handshake()
        except (ConnectionResetError, TimeoutError):  # typical of a load balancer's TCP check
            return False
        except ConnectionAbortedError as error:
            self._refusals.warn(f"metrics port: TLS handshake with {host} failed: {error}")
            return False
        return True

    def evict(self, oldest: socket.socket) -> None:
        self._limit_warnings.warn(f"metrics port: more than {self.connections_max} connections; closed the oldest")
        super().evict(oldest)

    log_debug = staticmethod(log.debug)
    log_error = staticmethod(log.error)


def serve(listener: socket.socket, pages: NodePages, tls: Tls | None) -> LimitedServer:
    """Create a server for `pages` on a listening socket. The caller runs its `serve_forever`."""
    return _Server(listener, pages, tls)
