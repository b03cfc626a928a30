"""TLS for the metrics port (https in --listen-metrics-urls). It shares the client port's settings
(cluster/config/tls.py) and code (native/src/tls/tls_files.h).

    accept ──▶ read the files if they have changed ──▶ wrap the socket ──▶ a thread: handshake ──▶ HTTP

The handshake counts toward the timeout for the request head (cluster/supervisor/monitoring/http_server.py).

As in etcd, this port is stricter than the client port: if a client certificate has subject alternative names, one of
them must match or resolve to the client's address (native/src/zmtp/zmtp_origin.h). --insecure omits that check.
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from cluster.config import listeners
from cluster.config.node import NodeConfig
from cluster.config.tls import Tls
from cluster.runtime import log
from cluster.runtime.loaded_files import Loaded
from cluster.startup.tls_watch import files_of

if TYPE_CHECKING:
    from native.tls_socket import TlsSocket


def loaded(config: NodeConfig) -> list[Loaded]:
    """The state of the TLS files that the metrics port has loaded; empty if it has no TLS."""
    if not any(map(listeners.encrypted, config.listen_metrics)):
        return []
    from native import tls_socket

    return [one for state in tls_socket.survey() for one in files_of(state, for_peers=False)]


class TlsFiles:
    """Wraps connections in TLS, and logs once when the files become unusable. Not thread-safe."""

    def __init__(self, tls: Tls) -> None:
        from native.tls_socket import TlsServer  # a port without TLS need not load OpenSSL

        self._server = TlsServer(tls.arguments)
        self._error = ""

    def wrap(self, connection: socket.socket) -> TlsSocket:
        """Wrap the connection in TLS. The blocking handshake is done separately, by TlsSocket.handshake().

        Raises OSError if the files have never been usable.
        """
        wrapped = self._server.wrap(connection)
        error = self._server.error
        if error and error != self._error:
            log.warn(f"TLS of the metrics port: {error}")
        elif self._error and not error:
            log.info("TLS of the metrics port: the files are usable again")
        self._error = error
        if wrapped is None:
            connection.close()
            raise ConnectionAbortedError(f"no TLS: {error}")
        return wrapped
