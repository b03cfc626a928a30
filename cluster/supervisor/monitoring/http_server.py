"""The HTTP server of the metrics port: kvorum/_shared/http.py with the node's limits, pages, log and TLS."""

from __future__ import annotations

import ipaddress
import resource
import socket
import time
from typing import TYPE_CHECKING, Any, NamedTuple

from cluster.config.tls import Tls
from cluster.runtime import log
from cluster.serving.pages import headers_of
from cluster.supervisor.monitoring import signpost
from cluster.supervisor.monitoring.tls import TlsFiles
from kvorum._shared.http import LimitedServer, Response

if TYPE_CHECKING:
    from cluster.supervisor.monitoring.node_pages import NodePages

HEAD_SECONDS_MAX = 5.0
CONNECTIONS_MAX = 1024
"""The most connections of one listener, each with a thread. It is lowered to a third of RLIMIT_NOFILE if needed."""


class Policy(NamedTuple):
    """What one listener serves, and to whom."""

    tls: Tls | None = None
    check_origin: bool = False  # a client certificate that names hosts must name the client's
    status_page: bool = True
    advice: bytes = b""  # the error for native clients on this machine; b"": they are disconnected
    http: bool = True  # False: the listener only sends `advice`, and serves no pages


class _Server(LimitedServer):
    def __init__(self, listener: socket.socket, pages: NodePages, policy: Policy) -> None:
        connections_max = min(CONNECTIONS_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 3)
        super().__init__(listener, connections_max, HEAD_SECONDS_MAX)
        self._pages = pages
        self._policy = policy
        self._tls = TlsFiles(policy.tls) if policy.tls else None
        self._refusals = log.RateLimited()
        self._limit_warnings = log.RateLimited(60.0)

    def respond(self, method: str, path: str) -> Response:
        status, content_type, body = page = self._pages.render(method, path, status_page=self._policy.status_page)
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
        """Prepare a new connection for HTTP, with a TLS handshake if needed. Returns False if it must be closed.

        A native client on this machine is only told where the native port is.
        """
        deadline = time.monotonic() + self.head_seconds
        is_tcp = connection.family != socket.AF_UNIX
        try:
            is_advised = self._policy.advice and is_tcp and ipaddress.ip_address(host).is_loopback
            if is_advised and signpost.serve(connection, self._policy.advice, self.head_seconds):
                return False
            if self._tls is not None:
                connection.settimeout(max(0.001, deadline - time.monotonic()))
                connection.handshake()
                if self._policy.check_origin and is_tcp:
                    connection.check_origin(host)
        except ConnectionResetError, TimeoutError:  # typical of a load balancer's TCP check
            return False
        except ConnectionAbortedError as error:
            self._refusals.warn(f"metrics port: TLS handshake with {host} failed: {error}")
            return False
        return self._policy.http

    def evict(self, oldest: socket.socket) -> None:
        self._limit_warnings.warn(f"metrics port: more than {self.connections_max} connections; closed the oldest")
        super().evict(oldest)

    log_debug = staticmethod(log.debug)
    log_error = staticmethod(log.error)


def serve(listener: socket.socket, pages: NodePages, policy: Policy) -> LimitedServer:
    """Create a server for `pages` on a listening socket. The caller runs its `serve_forever`."""
    return _Server(listener, pages, policy)
