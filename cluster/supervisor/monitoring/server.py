"""The metrics port: /metrics, /health, /livez, /readyz and /version from the supervisor, over HTTP.

    first connection ──▶ start(): import the HTTP and metrics libraries (deferred to save 6 MB on an idle node), and
                         start a thread for each listener
    each connection  ──▶ a thread: read one request within the size and time limits, respond, close

This server is separate from the gateway's, because metrics must be available without a gateway: a node can run none,
and a gateway crash must be visible. The supervisor cannot reuse the gateway's server, which parses network input in C,
because a supervisor crash would stop the whole node. Both serve the same pages (cluster/serving/pages.py).

It listens on --listen-metrics-urls, with TLS for https URLs (cluster/supervisor/monitoring/tls.py), and on a Unix
socket in the run directory. The gateway uses that socket, without a certificate, to fetch /metrics for the client port.

Native clients are told where the native port is (cluster/supervisor/monitoring/signpost.py). If the metrics use its
default port, 2381, but not on loopback, an extra listener on 127.0.0.1:2381 does only that.

No request can stop the node: cluster/supervisor/monitoring/http_server.py limits the resources that a client can use,
and an exception in a page is only logged.
"""

from __future__ import annotations

import contextlib
import itertools
import socket
import threading
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from cluster.config import exposure, listeners
from cluster.config.node import NodeConfig
from cluster.config.settings import NATIVE_PORT
from cluster.runtime.metrics import metrics_socket_path

if TYPE_CHECKING:
    from http.server import ThreadingHTTPServer

BACKLOG = 128
_DEFAULT_ENDPOINT = f"tcp://127.0.0.1:{NATIVE_PORT}"


class MonitoringServer:
    """The listeners of the metrics port, and the threads that serve them after `start`.

    Create it in the supervisor's main thread. Raises OSError if an address is in use.

    Args:
      pids, restarts: return the pid and the restart count of each of the node's processes, by name.
    """

    def __init__(
        self, config: NodeConfig, pids: Callable[[], Mapping[str, int]], restarts: Callable[[], Mapping[str, int]]
    ) -> None:
        self._config = config
        self._pids = pids
        self._restarts = restarts
        self._urls = [*config.listen_metrics, f"unix://{metrics_socket_path(config.run_dir)}"]
        self.listeners = [_listen(url, config.reuse_port) for url in self._urls]
        # If the metrics have taken the native port's default number, and the native port was free to move elsewhere,
        # native clients still dial the old number on loopback. So listen there too, to tell them the new address.
        is_displaced = any(url.endswith(f":{NATIVE_PORT}") for url in config.listen_metrics)
        if is_displaced and "listen-native-url" in config.movable_ports:
            with contextlib.suppress(OSError):  # usually the metrics port itself has the address
                self.listeners.append(listeners.listening(_DEFAULT_ENDPOINT, BACKLOG))
        self._servers: list[ThreadingHTTPServer] = []

    def start(self) -> None:
        """Import the libraries and start the server threads. Called when the first client connects."""
        from cluster.supervisor.monitoring.http_server import Policy, serve
        from cluster.supervisor.monitoring.node_pages import NodePages

        config = self._config
        pages = NodePages(config, self._pids, self._restarts)
        advice = exposure.advice(config, at_metrics_port=True)
        # The extra listener for native clients, if there is one, comes last and has no URL.
        for listener, url in itertools.zip_longest(self.listeners, self._urls):
            policy = Policy(advice=advice, http=False)
            if url is not None:
                tls = config.tls if listeners.encrypted(url) else None
                policy = Policy(tls, not config.insecure, exposure.shows_status(config, url), advice)
            server = serve(listener, pages, policy)
            self._servers.append(server)
            threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 60}, daemon=True).start()

    def close(self) -> None:
        """Stop serving. The addresses are free when this method returns."""
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)  # wakes the thread that waits for connections
        for server in self._servers:
            server.shutdown()
        for listener in self.listeners:
            listener.close()
        listeners.close_all(self._urls)


def _listen(url: str, reuse_port: bool) -> socket.socket:
    try:
        return listeners.listening(url, BACKLOG, reuse_port=reuse_port)
    except OSError as error:
        raise OSError(f"cannot listen on {url} (--listen-metrics-urls): {error.strerror}") from error
