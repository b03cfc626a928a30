"""Counts the calls of etcd's API that this process serves; cluster/runtime/call_counts.py describes the rows.

The edge counts gRPC calls, and JsonCalls counts JSON calls. The totals include both, because etcd's JSON API is a
client of its gRPC API.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from typing import Protocol

from cluster.gateway.json_calls import JsonCalls
from cluster.gateway.methods import STREAMS, TYPES, methods
from cluster.runtime.call_counts import ENDED, STARTED, Counts, add
from kvorum.errors import Code

_ENDLESS = {
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/v3electionpb.Election/Observe",
    "/grpc.health.v1.Health/Watch",
}
"""The streams that last until their client ends them. A deadline is one way to do that, so it counts as Canceled."""


class Front(Protocol):
    """The part of native.edge.Edge that is used here."""

    def stats(self) -> dict[str, int]: ...
    def method_stats(self, method: int) -> list[int]: ...
    def version_stats(self) -> list[tuple[str, list[int]]]: ...


class CallCounter:
    """Totals of all calls since the process started."""

    def __init__(self, front: Front, json: JsonCalls) -> None:
        self._front = front
        self._json = json
        self._methods = [(one.number, one.path) for one in methods()]
        self._seen: object = None

    def changed_counts(self) -> Counts | None:
        """The current counts, or None if there has been no traffic since they were last returned."""
        stats = self._front.stats()
        seen = stats["bytes_in"], stats["bytes_out"], stats["streams"], self._json.in_flight
        if seen == self._seen:
            return None
        self._seen = seen
        counts: Counts = {("bytes",): [stats["payload_in"], stats["payload_out"]]}
        add(counts, {("bytes",): self._json.bytes})
        for number, path in self._methods:
            key = "method", TYPES[number], path
            add(counts, {key: self._front.method_stats(number)})
            if number in self._json.rows:
                add(counts, {key: self._json.rows[number]})
            if path in _ENDLESS:
                _count_deadlines_as_canceled(counts[key])
        for version, started in self._front.version_stats():
            self._add_client(counts, version, started)
        # JSON calls report no client version. Their counts are listed by method number, as the edge's are.
        json = [self._json.rows[number][STARTED] if number in self._json.rows else 0 for number in range(256)]
        self._add_client(counts, "unknown", json)
        return counts

    def _add_client(self, counts: Counts, version: str, started: list[int]) -> None:
        """Add the calls of one client version to `counts`, as unary calls and streams.

        `started` holds the number of calls for each method.
        """
        streams = sum(started[method] for method in STREAMS)
        for type, count in (("unary", sum(started) - streams), ("stream", streams)):
            if count:
                add(counts, {("client", type, version): [count]})


def _count_deadlines_as_canceled(row: list[int]) -> None:
    row[ENDED.start + Code.CANCELLED] += row[ENDED.start + Code.DEADLINE_EXCEEDED]
    row[ENDED.start + Code.DEADLINE_EXCEEDED] = 0
