"""The metrics of `kvorumctl backup run`, and the HTTP server that exposes them to Prometheus.

The client package does not depend on prometheus_client, and these few series have no labels that need escaping.
"""

from __future__ import annotations

import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from typing import Any, Literal, NamedTuple, get_args

Kind = Literal["snapshot", "segment"]
Source = Literal["cluster", "store"]

CONNECTIONS_MAX = 16
IDLE_SECONDS = 5


class Metric(NamedTuple):
    name: str
    type: str
    help: str
    label: str = ""
    label_values: tuple[str, ...] = ("",)


RESTORABLE_TIME = Metric(
    "kvorum_backup_restorable_timestamp_seconds",
    "gauge",
    "Unix time of the newest restorable point. It also advances on an idle cluster. 0 if there is none.",
)
RESTORABLE_REVISION = Metric("kvorum_backup_restorable_revision", "gauge", "Revision of the newest restorable point.")
SNAPSHOT_TIME = Metric(
    "kvorum_backup_snapshot_timestamp_seconds", "gauge", "Unix time at which this agent last stored a snapshot, or 0."
)
START_TIME = Metric("kvorum_backup_start_timestamp_seconds", "gauge", "Unix time at which the agent started.")
OBJECTS = Metric(
    "kvorum_backup_stored_objects_total", "counter", "Objects written to the archive.", "kind", get_args(Kind)
)
BYTES = Metric("kvorum_backup_stored_bytes_total", "counter", "Bytes written to the archive.", "kind", get_args(Kind))
FAILURES = Metric(
    "kvorum_backup_failures_total",
    "counter",
    "Failed attempts to read from the cluster or to use the archive's store.",
    "source",
    get_args(Source),
)
METRICS = (RESTORABLE_TIME, RESTORABLE_REVISION, SNAPSHOT_TIME, START_TIME, OBJECTS, BYTES, FAILURES)


class BackupMetrics:
    """The current values. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._values: dict[Metric, dict[str, float]] = {each: dict.fromkeys(each.label_values, 0) for each in METRICS}
        self._values[START_TIME][""] = time.time()

    def restorable(self, revision: int, at: float) -> None:
        """The archive holds everything that the cluster had at Unix time `at`, up to `revision`."""
        with self._lock:
            self._values[RESTORABLE_REVISION][""] = revision
            self._values[RESTORABLE_TIME][""] = at

    def stored(self, kind: Kind, size_bytes: int) -> None:
        with self._lock:
            self._values[OBJECTS][kind] += 1
            self._values[BYTES][kind] += size_bytes
            if kind == "snapshot":
                self._values[SNAPSHOT_TIME][""] = time.time()

    def failed(self, source: Source) -> None:
        with self._lock:
            self._values[FAILURES][source] += 1

    def render(self) -> str:
        """Prometheus' text format."""
        lines = []
        with self._lock:
            for metric, values in self._values.items():
                lines += [f"# HELP {metric.name} {metric.help}", f"# TYPE {metric.name} {metric.type}"]
                for label_value, value in values.items():
                    labels = f'{{{metric.label}="{label_value}"}}' if metric.label else ""
                    lines.append(f"{metric.name}{labels} {value}")
        return "\n".join(lines) + "\n"


@contextmanager
def serve(metrics: BackupMetrics, address: str) -> Iterator[int]:
    """Serve /metrics at HOST:PORT in the background, and yield the port.

    Raises ValueError for a malformed address, and OSError if it cannot be used.
    """
    host, _, port = address.removeprefix("http://").rpartition(":")
    if not (host and port.isascii() and port.isdigit() and int(port) < 1 << 16):
        raise ValueError(f"the address for metrics must be HOST:PORT, not {address!r}")
    try:
        server = _Server(host.strip("[]"), int(port), metrics)
    except OSError as error:
        raise OSError(f"cannot serve metrics at {address}: {error.strerror}") from error
    with server:
        threading.Thread(target=server.serve_forever, args=(0.2,), name="kvorum-metrics", daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, host: str, port: int, metrics: BackupMetrics) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.metrics = metrics
        self._slots = threading.Semaphore(CONNECTIONS_MAX)
        super().__init__((host, port), _Handler)

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return self._slots.acquire(blocking=False)

    def finish_request(self, request: Any, client_address: Any) -> None:
        try:
            with suppress(ConnectionError):  # the client has left
                super().finish_request(request, client_address)
        finally:
            self._slots.release()


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    timeout = IDLE_SECONDS

    def do_GET(self) -> None:
        if self.path.partition("?")[0] != "/metrics":
            self.send_error(HTTPStatus.NOT_FOUND)
            return
        body = self.server.metrics.render().encode()
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        """Scrapes are not logged."""
