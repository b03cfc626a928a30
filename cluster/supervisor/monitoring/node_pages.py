"""Serves the endpoints of cluster/serving/pages.py in the supervisor. Each request has its own thread and can block.

Reads and alarm checks are ordinary client calls to the node's local socket. Whether there is a leader is read from the
raft process's metrics.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any

from cluster.config.node import NodeConfig
from cluster.runtime import crash_loops
from cluster.runtime.health_checks import HealthChecks
from cluster.runtime.metrics import ApplyMetrics, RaftMetrics, metrics_directory
from cluster.serving import pages
from cluster.serving.pages import Page

STATUS_PATHS = ("/", "/status")
"""The paths of the HTML status page (cluster/supervisor/monitoring/status_page.py). The client port does not serve it,
because etcd's does not."""
_NO_STATUS: Page = (
    403,
    pages.TEXT,
    b"This address has no status page, because it admits clients that the node's APIs refuse. Use `kvorumctl top`, "
    b"or an https URL in --listen-metrics-urls that requires client certificates. /metrics and /health are served.\n",
)


class NodePages:
    """Renders the pages of the metrics port. Thread-safe."""

    def __init__(
        self, config: NodeConfig, pids: Callable[[], Mapping[str, int]], restarts: Callable[[], Mapping[str, int]]
    ) -> None:
        self._config = config
        self._pids = pids
        self._restarts = restarts
        self._checks = HealthChecks(config.run_dir, config.gateways, config.heartbeat_ms / 1000)
        self._lock = threading.Lock()
        self._metrics: Any = None
        self._caller: Any = None
        self._status_page: Any = None

    def render(self, method: str, target: str, *, status_page: bool) -> Page:
        """The page for a request. `status_page` says whether the listener may show the HTML status page.

        Unlike the client port, the metrics port also accepts a path with a trailing slash.
        """
        path, _, query = target.partition("?")
        path = path.rstrip("/") or "/"
        if path.startswith("/status/"):  # where the relative links of /status/ lead
            path = path.removeprefix("/status")
        if path in STATUS_PATHS and method in ("GET", "HEAD"):
            return self._status() if status_page else _NO_STATUS
        # A page is a generator: it yields queries, is sent their results, and returns the response.
        steps = pages.page(method, f"{path}?{query}", self._checks)
        deadline = time.monotonic() + pages.CHECK_SECONDS_MAX
        result: Any = None
        while True:
            try:
                page_query = steps.send(result)
            except StopIteration as finished:
                page: Page = finished.value
                return page
            result = self._resolve(page_query, deadline)

    def _resolve(self, page_query: pages.Query, deadline: float) -> Any:
        match page_query:
            case pages.MetricsQuery():
                return 200, "text/plain; version=0.0.4; charset=utf-8", self._metrics_text()
            case pages.CrashLoopQuery():
                return crash_loops.read(self._config.run_dir)
            case pages.LeaderQuery():
                return self._has_leader()
            case pages.UnreadyQuery():
                end = time.monotonic() + pages.READINESS_SECONDS
                while (unready := self._checks.is_unready()) and time.monotonic() < end:
                    time.sleep(0.05)
                return unready
            case pages.ReadQuery(serializable):
                return self._call_node().read(serializable, deadline)
            case pages.VersionQuery():
                return ApplyMetrics().cluster_version(os.path.join(metrics_directory(self._config.run_dir), "apply"))
            case pages.StatusQuery():
                return self._call_node().status(deadline)

    def _metrics_text(self) -> bytes:
        from cluster.supervisor.monitoring.metrics_text import NodeMetrics  # imported lazily to save 5 MB

        with self._lock:
            if self._metrics is None:
                self._metrics = NodeMetrics(self._config, self._pids, self._restarts)
        text: bytes = self._metrics.text()
        return text

    def _status(self) -> Page:
        from cluster.supervisor.monitoring.status_page import StatusPage  # imported lazily to save 1 MB

        caller = self._call_node()
        with self._lock:
            if self._status_page is None:
                self._status_page = StatusPage(caller, self._config.listen_native)
        page: Page = self._status_page.render()
        return page

    def _call_node(self) -> Any:
        from cluster.runtime.secret_file import SecretFile
        from cluster.supervisor.monitoring.node_caller import NodeCaller  # imported lazily to save 6 MB

        with self._lock:
            if self._caller is None:
                self._caller = NodeCaller(self._config, SecretFile(self._config.run_dir).read)
        return self._caller

    def _has_leader(self) -> bool:
        metrics = RaftMetrics()
        cells = metrics.read(os.path.join(metrics_directory(self._config.run_dir), "raft"))
        return cells is not None and any(s.name == "etcd_server_has_leader" and cells[s.at] for s in metrics.series)
