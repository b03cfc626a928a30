"""Measures client requests: their latency, and the time that reads spend in the store.

Requests of one type that arrive in the same turn of the event loop and complete in the same turn have the same latency.
They are counted as one run, so a response costs an increment, and the clock and the histogram are used once per run.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cluster.apply.proposer.callers import Caller
from cluster.runtime.cells import Histogram
from cluster.runtime.etcd_requests import PROMOTE_FAILURES, READ_ONLY_TXN, REQUEST_TYPES
from cluster.runtime.metrics import ApplyMetrics
from kvorum.wire import Method
from storage.state.operations import Operations

_RANGE: Final = int(Method.RANGE)
_PROMOTE: Final = int(Method.MEMBER_PROMOTE)
_FAST_SECONDS: Final = 0.0001
"""The upper bound of the first bucket of the Range latency histogram.

Successful Ranges that are this fast are summed up, and added to the histogram once per turn.
"""


class _Run:
    """Responses of this turn to `count` requests that arrived at the same time."""

    def __init__(self, histogram: Histogram) -> None:
        self.histogram = histogram
        self.arrived = 0.0
        self.count = 0

    def end(self, now: float) -> None:
        seconds = now - self.arrived
        self.histogram.add(seconds, self.count, seconds * self.count)
        self.count = 0


def _runs(metrics: ApplyMetrics, succeeded: bool) -> dict[int, _Run]:
    return {int(method): _Run(metrics.request_seconds[name, succeeded]) for method, name in REQUEST_TYPES.items()}


class RequestMetrics:
    """Collects the latencies of a turn's requests, and adds them to the metrics at the end of the turn.

    `reads` has the store's counters of Ranges and read-only transactions (Keyspace.read_operations). `flush` moves them
    into the metrics too.
    """

    def __init__(self, metrics: ApplyMetrics, reads: Operations, clock: Callable[[], float]) -> None:
        self._metrics = metrics
        self._reads = reads
        self.clock = clock
        self._succeeded = _runs(metrics, True)
        self._failed = _runs(metrics, False)
        self._open: list[_Run] = []
        self._fast_ranges = 0
        self._fast_seconds = 0.0

    def completed(self, caller: Caller, succeeded: bool, error: bytes = b"") -> None:
        """Count a response for the latency histogram of its request type. Calls without an arrival time are ignored."""
        if caller.arrived < 0:
            return
        run = (self._succeeded if succeeded else self._failed).get(READ_ONLY_TXN if caller.read_only else caller.method)
        if run is None:  # the latency of this method is not measured
            if caller.method == _PROMOTE:
                self._count_promotion(succeeded, error.decode())
            return
        if not run.count:
            self._open.append(run)
        elif run.arrived != caller.arrived:  # this request has another latency, so it begins a new run
            run.end(self.clock())
        run.arrived = caller.arrived
        run.count += 1

    def _count_promotion(self, succeeded: bool, error: str) -> None:
        if succeeded:
            self._metrics.promotions.add()
        else:
            reason = PROMOTE_FAILURES.get(error, PROMOTE_FAILURES[""])
            self._metrics.promotions_failed[reason].add()

    def count_refusal(self) -> None:
        self._metrics.refused.add()

    def read(self, method: int, began: float, succeeded: bool) -> None:
        """Record the duration of a read that the store has just finished. `began` is the time of its start."""
        seconds = self.clock() - began
        if method == _RANGE:
            self._reads.ranges += 1
            if succeeded and seconds <= _FAST_SECONDS:
                self._fast_ranges += 1
                self._fast_seconds += seconds
            else:
                self._metrics.range_seconds[succeeded].observe(seconds)
        elif succeeded and method == Method.HASH:
            self._metrics.hash_seconds.observe(seconds)
        elif succeeded and method == Method.HASH_KV:
            self._metrics.hash_kv_seconds.observe(seconds)

    def flush(self) -> None:
        """Add this turn's counts to the metrics."""
        if self._open:
            now = self.clock()
            for run in self._open:
                run.end(now)
            self._open.clear()
        reads = self._reads
        if reads.ranges:
            self._metrics.ranges.add(reads.ranges)
            reads.ranges = 0
        if reads.txns:
            self._metrics.txns.add(reads.txns)
            reads.txns = 0
        if self._fast_ranges:
            self._metrics.range_seconds[True].add(0.0, self._fast_ranges, self._fast_seconds)
            self._fast_ranges = 0
            self._fast_seconds = 0.0
