"""Counters of the calls that arrive through the JSON API; cluster/runtime/call_counts.py describes the rows.

They are counted as the *edge*, the gateway's C code for client sockets, counts gRPC calls (struct edge_method_stats in
native/src/edge/edge.h).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from math import inf

from cluster.runtime.call_counts import BOUNDS_SECONDS, ENDED, LASTED, LASTED_MS, RECEIVED, SENT, STARTED
from kvorum.errors import Code
from native import edge

TRANSIT_SECONDS = 0.05
"""The assumed travel time of a request from its client, by which the client's deadline is earlier than the gateway's.

At most a tenth of the request's timeout is assumed.
"""


class JsonCalls:
    """Counts the JSON calls since the process started."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.rows: dict[int, list[int]] = {}
        """The counters of each method."""
        self.bytes = [0, 0]
        self._in_flight: dict[int, tuple[list[int], float]] = {}
        self._waiting_since: dict[int, float] = {}

    @property
    def in_flight(self) -> int:
        return len(self._in_flight)

    def begin(self, id: int, method: int) -> None:
        row = self.rows.setdefault(method, [0] * (LASTED_MS + 1))
        row[STARTED] += 1
        self._in_flight[id] = row, self._clock()

    def receive(self, id: int, size: int) -> None:
        """Count a request message of `size` bytes."""
        if id in self._in_flight:
            self._in_flight[id][0][RECEIVED] += 1
            self.bytes[0] += size

    def respond(self, id: int, kind: int, body: bytes, status: int) -> None:
        """Count a response, and the end of the call if it is the last one.

        `kind` is edge.SEND for a message of a stream, edge.REPLY for a unary response, or edge.END. `status` is the
        gRPC code.
        """
        if id not in self._in_flight:
            return
        if kind != edge.END and not status:
            self._in_flight[id][0][SENT] += 1
            self.bytes[1] += len(body)
        if kind != edge.SEND:
            self.end(id, status, timed=len(body) <= edge.BULK_BYTES)

    def mark_waiting(self, id: int) -> None:
        """Stop timing a call, because from now on it waits for other clients, such as the holder of a lock."""
        if id in self._in_flight:
            self._waiting_since.setdefault(id, self._clock())

    def due_time(self, timeout_seconds: float | None) -> float:
        """The earliest time at which the client of a request that arrives now may consider it timed out."""
        if timeout_seconds is None:
            return inf
        # The margin is 2 % of the timeout, plus the request's travel time.
        margin = timeout_seconds / 50 + min(timeout_seconds / 10, TRANSIT_SECONDS)
        return self._clock() + timeout_seconds - margin

    def abandon(self, id: int, due_time: float) -> None:
        """Count the end of a call whose client has disconnected: as timed out from `due_time` on, else as cancelled."""
        if self._clock() >= due_time:
            self.time_out(id)
        else:
            self.end(id, Code.CANCELLED)

    def time_out(self, id: int) -> None:
        """Count the end of a call that has reached its deadline. One that was waiting for a lock counts as
        cancelled."""
        self.end(id, Code.CANCELLED if id in self._waiting_since else Code.DEADLINE_EXCEEDED)

    def end(self, id: int, status: int, *, timed: bool = True) -> None:
        """Count the end of a call, unless it has been counted. Its latency is recorded only if `timed` is set."""
        if id not in self._in_flight:
            return
        row, began = self._in_flight.pop(id)
        seconds = self._waiting_since.pop(id, self._clock()) - began
        row[ENDED.start + (status if status <= 16 else 2)] += 1  # a code that gRPC lacks counts as Unknown
        if timed:
            row[LASTED.start + bisect_left(BOUNDS_SECONDS, seconds)] += 1
            row[LASTED_MS] += round(1000 * seconds)
