"""The metrics of `kvorumctl backup run`, and the HTTP server for them and for the agent's readiness."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from typing import TYPE_CHECKING, Literal, NamedTuple, get_args

from kvorum._shared import host_port
from kvorum._shared.http import LimitedServer, Response
from kvorum.ctl.backup.agent.readiness import Readiness

if TYPE_CHECKING:
    import prometheus_client

Kind = Literal["snapshot", "segment"]
Source = Literal["cluster", "store"]
Task = Literal["changes", "head", "snapshot", "hash", "check", "retention", "uploads"]

CONNECTIONS_MAX = 16
HEAD_SECONDS_MAX = 5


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
FAILING = Metric(
    "kvorum_backup_failing", "gauge", "1 if the last attempt at this task has failed, else 0.", "task", get_args(Task)
)
CONFLICTS = Metric(
    "kvorum_backup_conflicting_histories",
    "gauge",
    "Histories of the archive that overlap another in time, so that a restore needs a choice.",
)
METRICS = (
    RESTORABLE_TIME,
    RESTORABLE_REVISION,
    SNAPSHOT_TIME,
    START_TIME,
    OBJECTS,
    BYTES,
    FAILURES,
    FAILING,
    CONFLICTS,
)


class BackupMetrics:
    """The current values of the agent's metrics. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._values: dict[Metric, dict[str, float]] = {each: dict.fromkeys(each.label_values, 0) for each in METRICS}
        self._values[START_TIME][""] = time.time()
        self.readiness = Readiness(time.monotonic)

    def restorable(self, revision: int, at: float) -> None:
        """Record that the archive holds everything that the cluster had at Unix time `at`, up to `revision`."""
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

    def failing(self, task: Task, is_failing: bool) -> None:
        with self._lock:
            self._values[FAILING][task] = is_failing

    def conflicts(self, histories: int) -> None:
        with self._lock:
            self._values[CONFLICTS][""] = histories

    def collect(self) -> Iterator[prometheus_client.Metric]:
        """Yield the metrics, as a collector of prometheus_client does. The library's own Counter class is not used,
        because it would add `_created` series."""
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

        with self._lock:
            current = {metric: dict(values) for metric, values in self._values.items()}
        for metric, values in current.items():
            kind = CounterMetricFamily if metric.type == "counter" else GaugeMetricFamily
            family = kind(metric.name, metric.help, labels=[metric.label] if metric.label else [])
            for label_value, value in values.items():
                family.add_metric([label_value], value)
            yield family

    def render(self) -> str:
        """The metrics in Prometheus' text format."""
        from prometheus_client import generate_latest  # lazily: every kvorumctl command imports this module

        return generate_latest(self).decode()


@contextmanager
def serve(metrics: BackupMetrics, address: str) -> Iterator[int]:
    """Serve /metrics and /readyz at HOST:PORT in the background, and yield the port.

    Raises ValueError for a malformed address, and OSError if it cannot be used.
    """
    host, port = host_port.split(address)
    has_other_scheme = "://" in address.removeprefix("http://")
    if has_other_scheme or not (host and port.isascii() and port.isdigit() and int(port) < 1 << 16):
        raise ValueError(f"the address for metrics must be HOST:PORT, not {address!r}")
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as listener:
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((host, int(port)))
            listener.listen()
        except OSError as error:
            raise OSError(f"cannot serve metrics at {address}: {error.strerror}") from error
        server = _Server(listener, metrics)
        threading.Thread(target=server.serve_forever, args=(0.2,), name="kvorum-metrics", daemon=True).start()
        try:
            yield listener.getsockname()[1]
        finally:
            server.shutdown()


class _Server(LimitedServer):
    def __init__(self, listener: socket.socket, metrics: BackupMetrics) -> None:
        super().__init__(listener, CONNECTIONS_MAX, HEAD_SECONDS_MAX)
        self._metrics = metrics

    def respond(self, method: str, path: str) -> Response:
        if method != "GET":
            return HTTPStatus.NOT_IMPLEMENTED, [], b"only GET is supported\n"
        page = path.partition("?")[0]
        if page == "/readyz":
            return self._readiness()
        if page != "/metrics":
            return HTTPStatus.NOT_FOUND, [], b"only /metrics and /readyz are served\n"
        body = self._metrics.render().encode()
        return HTTPStatus.OK, [("Content-Type", "text/plain; version=0.0.4; charset=utf-8")], body

    def _readiness(self) -> Response:
        headers = [("Content-Type", "text/plain; charset=utf-8")]
        if problem := self._metrics.readiness.problem():
            return HTTPStatus.SERVICE_UNAVAILABLE, headers, f"not backing up: {problem}\n".encode(errors="replace")
        return HTTPStatus.OK, headers, b"ok\n"
