"""Serves the endpoints of cluster/serving/pages.py on the client port, as etcd does.

The gateway never blocks. A page's query becomes a call to apply, and the response resumes the page's generator in a
later turn of the event loop; a timeout resumes it with a failure. Only the supervisor can collect all metrics, so a
thread fetches them over a socket in the run directory, and `tick` delivers the results.
"""

from __future__ import annotations

import http.client
import os
import threading
from collections.abc import Callable, Sequence
from queue import Empty, SimpleQueue
from typing import Any

from google.protobuf.message import Message

from cluster.gateway.has_leader import HasLeader
from cluster.gateway.http.handlers import ResponseWriter
from cluster.gateway.internal_calls import InternalCalls
from cluster.runtime import crash_loops
from cluster.runtime.health_checks import HealthChecks
from cluster.serving import pages
from cluster.serving.pages import TEXT, Page, Steps
from kvorum import etcd_pb2 as pb
from kvorum._shared import http_get
from kvorum.wire import Method

FETCHES_MAX = 256
"""The maximum number of /metrics requests without a response. Further requests are rejected."""
FETCH_SECONDS = 5.0
DEADLINE_EXCEEDED = "context deadline exceeded"


class _Request:
    """A page request in flight."""

    def __init__(self, steps: Steps[Page], response: ResponseWriter, deadline: int) -> None:
        self.steps = steps
        self.response = response
        self.deadline = deadline


class ClientPages:
    def __init__(
        self,
        internal: InternalCalls,
        leader: HasLeader,
        cluster_version: Callable[[], str],
        metrics_path: str,
        gateways: Sequence[str],
        tick_seconds: float,
        on_refusal: Callable[[], None],
    ) -> None:
        self._internal = internal
        self._leader = leader
        self._metrics = MetricsFetcher(metrics_path, on_refusal)
        self._cluster_version = cluster_version
        self._run_dir = os.path.dirname(metrics_path)
        self._checks = HealthChecks(self._run_dir, gateways, tick_seconds)
        self._ticks_max = max(2, int(pages.CHECK_SECONDS_MAX / tick_seconds))  # the first tick may come at once
        self._ticks = 0
        self._calls: dict[int, tuple[_Request, Callable[[str], Any]]] = {}  # pending calls, with error handlers
        self._last_call = 0
        self._readiness_ticks = max(1, int(pages.READINESS_SECONDS / tick_seconds))
        self._unready: list[tuple[_Request, int]] = []  # with the tick until which each waits

    def get(self, method: str, target: str, response: ResponseWriter) -> None:
        request = _Request(pages.page(method, target, self._checks), response, self._ticks + self._ticks_max)
        self._continue(request, None)

    def _continue(self, request: _Request, result: Any) -> None:
        """Resume the page with the result of its last query, and start its next query."""
        try:
            query = request.steps.send(result)
        except StopIteration as finished:
            status, content_type, body = finished.value
            request.response.respond(status, body, content_type, pages.headers_of(finished.value))
            return
        match query:
            case pages.MetricsQuery():
                self._metrics.fetch(lambda page: self._continue(request, page))
            case pages.ReadQuery(serializable):
                read = pb.RangeRequest(key=b"health", serializable=serializable)
                self._call(request, Method.RANGE, read, lambda payload: "", lambda failure: failure)
            case pages.LeaderQuery():
                if self._leader.known:
                    self._continue(request, True)
                else:  # a leader can have been elected since the last check
                    self._call(request, Method.STATUS, pb.StatusRequest(), _has_leader, lambda failure: False)
            case pages.UnreadyQuery():
                if self._checks.is_unready():
                    self._unready.append((request, self._ticks + self._readiness_ticks))
                else:
                    self._continue(request, False)
            case pages.VersionQuery():
                self._continue(request, self._cluster_version())
            case pages.CrashLoopQuery():
                self._continue(request, crash_loops.read(self._run_dir))
            case pages.StatusQuery():
                status = pb.StatusRequest(cluster=True)
                self._call(request, Method.STATUS, status, _status, lambda why: (why, pb.StatusResponse()))

    def _call(
        self,
        request: _Request,
        method: Method,
        message: Message,
        succeeded: Callable[[bytes], Any],
        failed: Callable[[str], Any],
    ) -> None:
        """Call apply, and resume the page with `succeeded(payload)`, or `failed(text)` after an error or timeout."""
        self._last_call += 1
        number = self._last_call
        self._calls[number] = request, failed

        def on_response(status: int, payload: bytes) -> None:
            if self._calls.pop(number, None):
                result = failed(payload.decode("utf-8", "replace")) if status else succeeded(payload)
                self._continue(request, result)

        self._internal.call(method, message, on_response, self._internal.node)

    def tick(self) -> None:
        """Resume the pages whose metrics have arrived, whose call has timed out, or whose readiness wait is over."""
        self._metrics.collect()
        self._ticks += 1
        for number in [number for number, (request, _) in self._calls.items() if request.deadline <= self._ticks]:
            request, failed = self._calls.pop(number)
            self._continue(request, failed(DEADLINE_EXCEEDED))
        waiting = self._unready
        self._unready = []
        unready = bool(waiting) and self._checks.is_unready()
        for request, until in waiting:
            if unready and self._ticks < until:
                self._unready.append((request, until))
            else:
                self._continue(request, unready)


def _has_leader(payload: bytes) -> bool:
    return pb.StatusResponse.FromString(payload).leader != 0


def _status(payload: bytes) -> tuple[str, pb.StatusResponse]:
    return "", pb.StatusResponse.FromString(payload)


class MetricsFetcher:
    """Fetches /metrics from the supervisor's socket at `path`, in a thread that starts with the first request.

    Requests that arrive during a fetch share the next one, so no page is older than its request.
    """

    def __init__(self, path: str, on_refusal: Callable[[], None]) -> None:
        self._path = path
        self._on_refusal = on_refusal
        self._pending = 0
        self._wanted: SimpleQueue[Callable[[Page], None]] = SimpleQueue()
        self._fetched: SimpleQueue[tuple[Callable[[Page], None], Page]] = SimpleQueue()
        self._thread: threading.Thread | None = None

    def fetch(self, callback: Callable[[Page], None]) -> None:
        """Queue a fetch. `collect` later calls `callback` with the page."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, daemon=True)
            self._thread.start()
        if self._pending < FETCHES_MAX:
            self._pending += 1
            self._wanted.put(callback)
        else:
            self._on_refusal()
            callback((503, TEXT, b"too many pending metrics requests\n"))

    def collect(self) -> None:
        """Run the callbacks of the completed fetches."""
        while True:
            try:
                callback, page = self._fetched.get_nowait()
            except Empty:
                return
            self._pending -= 1
            callback(page)

    def _run(self) -> None:
        while True:
            callbacks = [self._wanted.get()]
            callbacks += [self._wanted.get() for _ in range(self._wanted.qsize())]
            page = self._page()
            for callback in callbacks:
                self._fetched.put((callback, page))

    def _page(self) -> Page:
        try:
            response, body = http_get.get(self._path, "/metrics", FETCH_SECONDS)
        except (OSError, http.client.HTTPException) as error:
            return 503, TEXT, f"the supervisor of this node is not responding: {error}\n".encode()
        return response.status, response.headers.get("Content-Type", TEXT), body
