"""Counters of the calls that arrive through the JSON API; cluster/runtime/call_counts.py describes the rows."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable

from cluster.runtime.call_counts import BOUNDS_SECONDS, ENDED, LASTED, LASTED_MS, RECEIVED, SENT, STARTED
from native import edge


class JsonCalls:
    """Counts the JSON calls since the process started."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.rows: dict[int, list[int]] = {}
        """The counters of each method."""
        self.bytes = [0, 0]
        self._in_flight: dict[int, tuple[list[int], float]] = {}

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
        """Count a response. The arguments are those of Responses.route."""
        if id not in self._in_flight:
            return
        if kind != edge.END and not status:
            self._in_flight[id][0][SENT] += 1
            self.bytes[1] += len(body)
        if kind != edge.SEND:
            self.end(id, status)

    def end(self, id: int, status: int) -> None:
        if id in self._in_flight:
            row, began = self._in_flight.pop(id)
            seconds = self._clock() - began
            row[ENDED.start + (status if status <= 16 else 2)] += 1
            row[LASTED.start + bisect_left(BOUNDS_SECONDS, seconds)] += 1
            row[LASTED_MS] += round(1000 * seconds)
