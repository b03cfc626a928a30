"""The gateway with an edge, an apply and a watch process that only record what they get. No sockets."""

from __future__ import annotations

import itertools
from array import array
from collections import deque
from typing import NamedTuple

from cluster.gateway.gateway_link import Disconnected, ResponseFrame, WatchFrame
from cluster.gateway.gatewayd import Gateway
from cluster.gateway.http.access import ALL, Access
from cluster.gateway.local_calls import LOCAL
from cluster.gateway.responses import INTERNAL
from cluster.ipc.message_types import Tick
from cluster.runtime import call_counts
from cluster.runtime.call_counts import LASTED_MS
from cluster.runtime.metrics import GatewayMetrics
from kvorum import wire
from kvorum.wire import Kind
from native import edge
from native.edge import Batch
from tests.support.reports import Reports


class Said(NamedTuple):
    """An answer at the edge."""

    kind: int
    status: int
    payload: bytes


class Front:
    """An edge whose batches the test makes."""

    def __init__(self) -> None:
        self.batches: deque[Batch] = deque()
        self.said: dict[int, list[Said]] = {}
        self.fan_out_writes = 0
        self.failed: list[int] = []
        self.versions: list[tuple[str, list[int]]] = []
        self.methods: dict[int, list[int]] = {}
        self.bytes_in = 0
        self.mode = edge.SERVE

    def poll(self, timeout: float = 0) -> Batch:
        return self.batches.popleft() if self.batches else Batch(b"", 0, [], b"")

    def deliver(self, batch: bytes) -> int:
        if len(batch) > wire.BATCH_BYTES_MAX:
            return 0
        for record in wire.decode(batch):
            if record.id & INTERNAL:
                continue  # the edge has no such call
            if record.kind == edge.WAITS:
                continue  # it is for the counters, and the client gets nothing
            self.said.setdefault(record.id, []).append(Said(record.kind, record.status, record.payload))
        return 0

    def fan_out(self, payload: bytes, calls: array[int], suffixes: bytes, ends: array[int], more: bool) -> int:
        self.fan_out_writes += not more
        at = 0
        for id, end in zip(calls, ends, strict=True):
            self.said.setdefault(id, []).append(Said(edge.SEND, 0, payload + suffixes[at:end]))
            at = end
        return len(calls)

    def version_stats(self) -> list[tuple[str, list[int]]]:
        return self.versions

    def method_stats(self, method: int) -> list[int]:
        return self.methods.get(method, [0] * (LASTED_MS + 1))

    def stats(self) -> dict[str, int]:
        counts = dict.fromkeys(("bytes_out", "streams", "outbound", "dropped"), 0)
        return counts | {"bytes_in": self.bytes_in, "payload_in": 50, "payload_out": 60}

    def set_mode(self, mode: int) -> None:
        self.mode = mode

    def fail(self, status: int, text: str, methods: bytes) -> int:
        self.failed += methods
        return 0


class Link:
    """Apply and watch, which record what they get. `room` False: they accept nothing."""

    def __init__(self) -> None:
        self.arriving: deque[Tick | ResponseFrame | WatchFrame | Disconnected] = deque()
        self.all: list[wire.Record] = []
        self.apply: list[wire.Record] = []  # without the addresses and the backlogs of clients
        self.unread: dict[int, int] = {}  # by connection: the last backlog, unless it is 0
        self.watch: list[wire.Record] = []  # without the addresses
        self.announced_to_watch: list[wire.Record] = []
        self.room = True
        self.refusing = ""  # a process that accepts nothing
        self.ends_streams = True  # watch ends a stream when it is asked to
        self.reconnected: list[str] = []
        self.reports, self.crash_loops = Reports(), []
        self.watch_ticks = itertools.count(1).__next__

    def crashing(self) -> list[str]:
        return self.crash_loops

    def reconnect(self, process: str) -> None:
        self.reconnected.append(process)

    def receive(self) -> list[Tick | ResponseFrame | WatchFrame | Disconnected]:
        items = list(self.arriving)
        self.arriving.clear()
        return items

    def to_apply(self, frame: bytes) -> bool:
        if self.refusing == "apply":
            return False
        if not self.room:
            return False
        for record in wire.decode(frame):
            self.all.append(record)
            if record.kind == Kind.UNREAD:
                self.unread[record.id] = int.from_bytes(record.payload, "little")
                if not self.unread[record.id]:
                    del self.unread[record.id]
            elif record.kind != Kind.CLIENT:
                self.apply.append(record)
        return self.room

    def to_watch(self, frame: bytes) -> bool:
        if self.refusing == "watch":
            return False
        if not self.room:
            return False
        for record in wire.decode(frame):
            (self.announced_to_watch if record.kind == Kind.CLIENT else self.watch).append(record)
            if record.kind == Kind.STREAM_CLOSE and record.status and self.ends_streams:
                self.arriving.append(WatchFrame(wire.encode(*record)))
        return self.room


class World:
    def __init__(
        self,
        access: Access = ALL,
        counts_file: call_counts.CountsFile | None = None,
        node_token: bytes = b"",
    ) -> None:
        self.front, self.link, metrics = Front(), Link(), GatewayMetrics()
        metrics.open(None)
        self.now, self.cpu = 100.0, 0.0
        self.gateway = Gateway(
            self.front,
            self.link,
            metrics,
            access=access,
            counts_file=counts_file,
            node_token=node_token,
            clock=lambda: self.now,
            cpu_clock=lambda: self.cpu,
        )

    def run(self) -> None:
        """Take turns until there is no work."""
        self.gateway.turn()
        while self.gateway.dispatcher.jobs.busy or self.link.arriving:
            self.gateway.turn()

    def event(self, kind: int, id: int, *, method: int = 0, payload: bytes = b"", status: int = 0) -> None:
        self.front.batches.append(Batch(b"", 0, [(id, 0, 0, len(payload), 0, kind, method, status)], payload))
        self.run()

    def connected(self, id: int, user: bytes, *, protocol: int = edge.HTTP2) -> None:
        """A client whose certificate names a user."""
        event = id, 0, 0, 0, len(user), edge.OPENED, edge.TLS_USER, protocol
        self.front.batches.append(Batch(b"", 0, [event], user))
        self.run()

    def calls(self, *records: bytes, under_way: int = 0) -> None:
        waiting = under_way + len(records)
        self.front.batches.append(Batch(b"".join(records), len(records), [], b"", waiting))
        self.run()

    def arrives(self, item: Tick | ResponseFrame | WatchFrame | Disconnected) -> None:
        self.link.arriving.append(item)
        self.run()

    def applied(self, to: wire.Record, payload: bytes, status: int = 0) -> None:
        self.arrives(ResponseFrame(wire.encode(to.method, Kind.REPLY, status, to.id, payload)))


CALL = 5 << 32 | 7


def local(path: str) -> int:
    return next(number for number, one in LOCAL.items() if one.path == path)
