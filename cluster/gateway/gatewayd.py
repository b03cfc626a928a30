"""The gateway process, which serves etcd's API to clients.

    etcd clients ──▶ edge (C) ──calls────▶ apply       plain calls: whole batches, unchanged in both directions
                        │     ◀─responses
                        ├──other calls, streams──▶ Dispatcher      cluster/gateway/dispatcher.py
                        └──bytes of HTTP/1.1─────▶ JsonGateway     JSON, /health and the like: cluster/gateway/http/

The *edge* is the C code that owns the clients' connections and speaks HTTP/2; this module calls it `front`. The client
port *serves*, *holds* new connections back while clients are moved to other members, or *refuses* clients.

The gateway's only state is the calls and streams in flight. If it exits, connections break and clients reconnect. If
apply or watch exits or hangs, all calls in flight there fail with etcd's "connection lost" error, which etcd's
clients understand to mean that a write may have been applied. The connection to a hung process is replaced, so that the
process drops the failed streams when it resumes.

While the member cannot serve and the others can, clients are sent away (cluster/gateway/client_port.py). At a stop,
calls may finish, and every stream ends with "server stopped" (cluster/runtime/stop_times.py).

A turn forwards what has arrived, which costs microseconds for each record, and then runs jobs for a few milliseconds:
everything that costs more is a job (cluster/gateway/jobs.py).

A call has the same id in the edge, apply and watch. Calls that originate in this process have the INTERNAL bit set in
their id, which no HTTP/2 stream has.

Backpressure: if apply or watch stops accepting frames, they wait here, up to a limit (cluster/gateway/outgoing.py). The
  edge throttles clients that have many large requests (native/src/edge/edge.h), and apply those that do not read their
  responses (cluster/gateway/backlogs.py). If a client reads a Watch stream slowly, the watch process pauses the stream
  and later resumes it from history.
"""

from __future__ import annotations

import resource
import time
from array import array
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from cluster.config import listeners
from cluster.config.node import NodeConfig
from cluster.gateway import call_counter, json_access, outgoing
from cluster.gateway.batcher import HOLD_CALLS_MIN
from cluster.gateway.call_counter import CallCounter
from cluster.gateway.client_port import ClientPort
from cluster.gateway.dispatcher import Dispatcher
from cluster.gateway.gateway_link import Disconnected, GatewayLink, ResponseFrame, WatchFrame
from cluster.gateway.has_leader import HasLeader
from cluster.gateway.http.access import ALL, Access
from cluster.gateway.http.json_gateway import JsonGateway
from cluster.gateway.internal_calls import CONNECTION_LOST
from cluster.gateway.jobs import Jobs
from cluster.gateway.limits import LimitLog, edge_limits
from cluster.gateway.methods import methods, unknown
from cluster.gateway.outgoing import Outgoing
from cluster.gateway.watch_frames import route_watch_frame
from cluster.ipc.message_types import Status, Tick
from cluster.ipc.transport import RETRY_MS
from cluster.runtime import call_counts, log, memory_limit
from cluster.runtime.exits import exit_for_setting
from cluster.runtime.heap import Heap
from cluster.runtime.metrics import GatewayMetrics, metrics_directory, metrics_socket_path
from cluster.runtime.process import Process
from cluster.runtime.stop_times import DRAIN_SECONDS, STREAMS_SECONDS
from cluster.scheduler import Scheduler
from cluster.startup import certificates
from kvorum import wire
from kvorum.errors import Code
from kvorum.wire import Method
from native import edge
from native.edge import Batch, Edge

if TYPE_CHECKING:
    from cluster.gateway.tracing import Tracer

COUNT_TICKS = 10
DEFERRED_TICKS_MAX: Final = 4
"""The most ticks that an idle gateway may sleep through and process late.

It must stay well below the timeouts that are counted in ticks (outgoing.UNSENT_TICKS and snapshot_streams.HOLD_TICKS),
so that they stay accurate.
"""
STATUS_SECONDS = 0.5
"""The interval at which the gateway asks apply for its status.

While there is no leader, or while the port does not serve clients, it asks at every tick.
"""
HANG_SECONDS = 30.0
"""How long apply may fail to respond before it is treated as disconnected. Its request timeouts are much shorter."""
REFUSING_HANG_ELECTIONS = 4
"""How long apply may fail to respond while the port refuses clients, in election timeouts.

It replaces HANG_SECONDS then. It must be more than three, because a restarted apply process holds requests for that
long.
"""
WATCH_HANG_SECONDS = 10.0
"""How long the watch process may fail to tick before it is treated as disconnected."""
RETURN_WAIT_MS: Final = 20
"""The longest sleep of the event loop while the client port holds back or refuses clients.

Each turn then checks whether the member can serve again. That must be noticed soon, because the node is not reported as
ready until the port serves.
"""


class Link(outgoing.Sender, Protocol):
    def receive(self) -> Iterable[Tick | ResponseFrame | WatchFrame | Disconnected]: ...
    def reconnect(self, process: str) -> None: ...
    def reports(self) -> tuple[Status, int]:
        """Raft's last status, and the code of what keeps apply from serving, or 0 (cluster/ipc/shared_status.py)."""
        ...

    def watch_ticks(self) -> int:
        """The watch process's tick count, which rises for as long as that process runs."""
        ...

    def crashing(self) -> list[str]:
        """The processes of this node that keep crashing."""
        ...


class Front(call_counter.Front, Protocol):
    """The part of native.edge.Edge that is used here."""

    def poll(self, timeout: float = 0) -> Batch: ...
    def deliver(self, batch: bytes) -> int: ...
    def fan_out(self, payload: bytes, calls: array[int], suffixes: bytes, ends: array[int], more: bool) -> int: ...
    def fail(self, status: int, text: str, methods: bytes) -> int: ...
    def set_mode(self, mode: int) -> None: ...


class Gateway:
    """Moves frames between the edge, apply and watch, and events to the Dispatcher and the JsonGateway."""

    def __init__(
        self,
        front: Front,
        link: Link,
        metrics: GatewayMetrics,
        *,
        message_max: int = (1536 + 512) << 10,
        metrics_path: str = "",
        gateways: Sequence[str] = (),
        tick_seconds: float = 0.1,
        election_ticks: int = 10,
        access: Access = ALL,
        json_api: bool = True,
        tls_log: certificates.TlsLog | None = None,
        limit_log: LimitLog | None = None,
        tracer: Tracer | None = None,
        counts_file: call_counts.CountsFile | None = None,
        node_token: bytes = b"",
        clock: Callable[[], float] = time.monotonic,
        cpu_clock: Callable[[], float] = time.thread_time,
    ) -> None:
        self.front = front
        self.link = link
        self.metrics = metrics
        self._counts_file = counts_file or call_counts.CountsFile(None)
        self._tls_log = tls_log
        self._limit_log = limit_log
        self._tracer = tracer
        self._clock = clock
        self._outgoing = Outgoing(link, clock)
        self._scheduler = Scheduler(cpu_clock)
        self._jobs = Jobs(self._scheduler, metrics.queue_seconds.observe)
        self._dropped = 0  # the edge's count of dropped clients, as last added to the metrics
        self._refused = 0  # the edge's count of refusals, as last added to the metrics
        leader = HasLeader(election_ticks, tick_seconds)
        self.dispatcher = Dispatcher(self._outgoing, self._jobs, leader, metrics, clock, node_token)
        self._port = ClientPort(election_ticks, link.crashing)
        self._election_ticks = election_ticks
        self._counter = CallCounter(front, self.dispatcher.json_calls)
        self.json = JsonGateway(self.dispatcher, message_max, metrics_path, gateways, tick_seconds, access, json_api)
        self._streams_deadline: float | None = None  # set when the process stops
        self._status_requested = 0  # tick at which the pending status request was sent, or 0
        self._tick_seconds = tick_seconds
        self._hang_ticks = round(HANG_SECONDS / tick_seconds)
        self._status_ticks = max(1, round(STATUS_SECONDS / tick_seconds))
        self._ticks = 0
        self._watch_ticks = 0  # the watch process's tick count
        self._watch_ticked_at = 0  # the tick of this process at which that count rose
        self._hanging: set[str] = set()  # processes found hung in this turn

    @property
    def wait_ms(self) -> int:
        """How long the event loop can sleep if nothing arrives."""
        wait_ms = 0 if self._jobs.busy else self._outgoing.wait_ms
        return wait_ms if self._port.serves else min(wait_ms, RETURN_WAIT_MS)

    @property
    def deferred_ticks(self) -> int:
        """The number of upcoming ticks that have no work and can be processed late. Waking up for every tick would
        account for most of an idle gateway's CPU time."""
        if not (self._ticks and self._is_settled and self.json.unused):
            return 0
        # The tick of the next status request must not be late.
        return min(DEFERRED_TICKS_MAX, self._status_ticks - 1 - self._ticks % self._status_ticks)

    @property
    def _is_settled(self) -> bool:
        return self.dispatcher.leader.known and self._port.serves

    @property
    def has_sent_all(self) -> bool:
        """Whether nothing is queued for apply, so that a call which C code forwards directly cannot overtake
        anything."""
        return self._outgoing.empty

    def count_relayed(self, calls: int) -> None:
        """Count calls that the C relay forwarded to apply without involving Python."""
        if calls:
            self.metrics.calls.add(calls)
            self._outgoing.count_relayed(calls)

    def turn(self) -> None:
        """Run one turn of the event loop.

        It handles the frames of apply and watch and the ticks, ends the streams that are due, reads new calls from the
        edge unless apply's queue is full, runs jobs, and gives the edge the resulting responses.
        """
        jobs = self._jobs
        jobs.now = self._clock()
        for item in self.link.receive():
            if isinstance(item, ResponseFrame):
                self.front.deliver(item.frame)
                self.dispatcher.on_responses(item.frame)
            elif isinstance(item, WatchFrame):
                route_watch_frame(item.frame, self.front, self.dispatcher)
            elif isinstance(item, Disconnected):
                self._on_lost(item.process)
            else:
                self._tick()
        while self._hanging:
            self.link.reconnect(self._hanging.pop())  # allowed only after `receive` has yielded everything
        if not self._port.serves:
            self._update_port()
        if self._streams_deadline is not None:
            self._end_streams(is_last=jobs.now >= self._streams_deadline)
        if self.dispatcher.watches.ending:
            self.dispatcher.watches.abort_overdue()
        self._outgoing.flush()
        if not self._outgoing.apply_is_full:
            batch = self.front.poll()
            self._outgoing.set_pending(batch.waiting)
            if batch.call_count:
                self.metrics.calls.add(batch.call_count)
                self._outgoing.add_calls(batch.calls, batch.call_count)
            if batch.events:
                if not self.dispatcher.leader.known:
                    self._update_port()  # a client may already know of a leader that was elected since the last tick
                self._on_events(batch)
            jobs.on_poll()
            self._outgoing.flush()
        if self._scheduler.busy:
            self._scheduler.turn()
            self._outgoing.flush()
        records = self.dispatcher.responses.drain()
        if records:
            self.front.deliver(records)

    def drain(self) -> None:
        """Begin the stop. The following turns end the streams, and close the HTTP/1.1 connections, which have no
        GOAWAY. The edge closes the HTTP/2 connections."""
        self._streams_deadline = self._clock() + STREAMS_SECONDS
        self.json.drain()
        self.dispatcher.stop()

    def _end_streams(self, *, is_last: bool) -> None:
        """End streams while the process stops: only the idle ones, or with `is_last` all that are still open."""
        if is_last:
            self.dispatcher.end_all_streams()
        else:
            self.dispatcher.end_idle_streams()

    # ---- events of the edge

    def _on_events(self, batch: Batch) -> None:
        """Pass each event of the edge to the components that it concerns.

        An event's payload, and then its extra bytes such as a token, are in `batch.data`. For a new call or stream,
        `status` holds its flags (native/src/edge/edge.h).
        """
        data = batch.data
        dispatcher = self.dispatcher
        for id, _, start, length, extra_length, kind, method, status in batch.events:
            if kind == edge.MESSAGE:
                dispatcher.on_message(id, data[start : start + length])
            elif kind == edge.CALL:
                end = start + length
                dispatcher.on_call(id, method, data[start:end], status, data[end : end + extra_length])
            elif kind == edge.BEGUN:
                dispatcher.on_stream(id, method, status, data[start : start + extra_length])
            elif kind == edge.BYTES:
                self.json.event(id, kind, data[start : start + length])
            elif kind == edge.CANCELLED:
                dispatcher.on_cancelled(id, method)
                self.json.event(id, kind, b"")
            elif kind == edge.CLOSED:  # after a CANCELLED for each of its calls
                dispatcher.certificates.closed(id)
                dispatcher.backlogs.set_in_edge(id, 0)
                self.json.event(id, kind, b"")
                self._outgoing.close_client(id)
                self._jobs.close(id)
            elif kind in (edge.BLOCKED, edge.WRITABLE):
                dispatcher.on_blocked(id, kind == edge.BLOCKED)
                self.json.event(id, kind, b"")
            elif kind == edge.UNREAD:
                dispatcher.backlogs.set_in_edge(id, int.from_bytes(data[start : start + length], "little"))
            elif kind == edge.HALF_CLOSED:
                dispatcher.on_half_closed(id)
                self.json.event(id, kind, b"")
            elif kind == edge.UNKNOWN:
                path = data[start : start + length].decode("utf-8", "replace")
                dispatcher.responses.end(id, Code.UNIMPLEMENTED, unknown(path))
            elif kind == edge.OPENED:
                end = start + length
                address = ip_address(data[start:end])
                user = data[end : end + extra_length]
                self._outgoing.open_client(id, address)
                account = b"user " + user if user else address
                self._jobs.open(id, account.decode("latin-1"))
                # In this event, `status` is the connection's protocol, and `method` its kind of TLS.
                if status == edge.HTTP1:
                    if method != edge.PLAIN:  # a plain connection is added with its first bytes instead
                        self.json.event(id, kind, b"")
                elif method == edge.TLS_USER:
                    dispatcher.certificates.opened(id, user)
            elif kind == edge.REQUEST:
                end = start + length
                self.json.request(id, data[end : end + extra_length].decode("latin-1"), data[start:end])
            elif kind == edge.TRACED and self._tracer is not None:
                self._tracer.end(method, status, data[start : start + length])

    # ---- apply and watch

    def await_apply(self) -> None:
        """Keep clients away until the apply process responds."""
        self.dispatcher.has_apply = False
        self._update_port()

    def _update_port(self) -> None:
        """Set the edge's mode to match the member's state, end the streams that can no longer be served, and release
        the calls that wait for a leader.

        Raises OSError if another program has taken the port while it was closed.
        """
        port = self._port
        dispatcher = self.dispatcher
        status, apply_trouble = self.link.reports()
        if port.update(self._ticks, status, apply_trouble, dispatcher.has_apply):
            self.front.set_mode(port.mode)  # first, so that the clients of the ended streams reconnect elsewhere
            dispatcher.refuses = port.refuses
            self.metrics.refusing.set(port.refuses)
            self.metrics.serving.set(port.serves)
            if port.refuses:
                self.json.close_idle()
        dispatcher.leader.update(self._ticks, status, port.availability)
        if port.refuses:
            dispatcher.accepts_renewals = port.accepts_renewals
            dispatcher.end_open_streams(except_keepalives=port.renews_leases)
        else:
            dispatcher.on_leader_updated()

    def _on_lost(self, process: str) -> None:
        if process == "apply":
            # Fail the gRPC calls that only the edge tracks: those of every method but Watch.
            self.front.fail(CONNECTION_LOST.code, CONNECTION_LOST.text, bytes(wire.METHODS.keys() - {Method.WATCH}))
            self.await_apply()
        self.dispatcher.on_lost(process)
        # Deliver at once. The edge refers to a client's auth token by a number, its slot at apply. At a restarted
        # apply, that slot can get another user's token.
        self.front.deliver(self.dispatcher.responses.drain())

    def _on_hanging(self, process: str) -> None:
        self._hanging.add(process)
        self._on_lost(process)

    # ---- time

    def _tick(self) -> None:
        """Run the timers, detect a hung apply or watch process, and update the metrics and the client port's mode.

        It also asks apply regularly for its status. A request without a response shows that apply hangs.
        """
        self._ticks += 1
        self.json.tick()
        for process in self._outgoing.tick():
            self._on_hanging(process)
        hang_ticks = REFUSING_HANG_ELECTIONS * self._election_ticks if self._port.refuses else self._hang_ticks
        if self._status_requested and self._ticks - self._status_requested > hang_ticks:
            if self.dispatcher.has_apply:
                seconds = hang_ticks * self._tick_seconds
                log.warn(f"the apply process has not responded for {seconds:.0f} s; failing its pending calls")
            self._on_hanging("apply")
        if self._ticks % COUNT_TICKS == 1:  # includes the first tick, so that all series exist from the start
            self._write_counts()
            self._check_edge()
            self._check_watch()
        self.dispatcher.snapshots.tick(self._ticks)
        self._update_port()
        if self._ticks % self._status_ticks == 0 or not self._is_settled:
            if not self._status_requested:
                self._status_requested = self._ticks
                self.dispatcher.poll_apply(self._on_status)
            if self._tls_log is not None:
                self._tls_log.check()
        self.metrics.streams.set(self.dispatcher.stream_count)

    def _check_watch(self) -> None:
        """End all watch streams if the watch process has not ticked for WATCH_HANG_SECONDS.

        Open streams send nothing to a hung watch process, so only its ticks show that they have gone stale.
        """
        ticks = self.link.watch_ticks()
        if ticks != self._watch_ticks:
            self._watch_ticks = ticks
            self._watch_ticked_at = self._ticks
        elif (self._ticks - self._watch_ticked_at) * self._tick_seconds >= WATCH_HANG_SECONDS:
            log.warn(f"the watch process has not run for {WATCH_HANG_SECONDS:.0f} s; ending its streams")
            self._watch_ticked_at = self._ticks
            self._on_hanging("watch")

    def _check_edge(self) -> None:
        """Log the limits that the edge has hit, and copy its counters into the metrics."""
        stats = self.front.stats()
        if self._limit_log is not None:
            self._limit_log.check(stats, self._clock())
        self.metrics.clients_dropped.add(stats["dropped"] - self._dropped)
        refused = sum([count for name, count in stats.items() if name.startswith("over_")])
        self.metrics.refused.add(refused - self._refused)
        self._dropped = stats["dropped"]
        self._refused = refused
        self.metrics.held_bytes.set(
            stats["outbound"] + self.dispatcher.backlogs.json_bytes + self._outgoing.unsent_bytes
        )

    def _on_status(self) -> None:
        self._status_requested = 0
        self._update_port()

    def _write_counts(self) -> None:
        counts = self._counter.changed_counts()
        if counts is not None:
            self._counts_file.write(counts)


def ip_address(peer: bytes) -> bytes:
    """The IP address in `peer`, the edge's "address:port" of a client, or b"unix" for a Unix socket.

    An IPv4-mapped IPv6 address is returned as plain IPv4.
    """
    host = peer.rpartition(b":")[0].strip(b"[]")
    return host.removeprefix(b"::ffff:") or b"unix"


def main(argv: Sequence[str]) -> int:
    """Run the gateway process. `argv` is (NODE_JSON, EPOCH, NAME). Returns the exit code."""
    name = argv[2]
    process = Process(name)
    config = NodeConfig.load(argv[0])
    memory_limit.fit(config)
    log.inherit(f"{config.name}/{name}")
    metrics = GatewayMetrics(name)
    metrics.open(f"{metrics_directory(config.run_dir)}/{name}")
    limits = edge_limits(config, resource.getrlimit(resource.RLIMIT_NOFILE)[0])
    front = Edge(methods(), limits)
    tls_log: certificates.TlsLog | None = None
    if config.tls is not None and any(map(listeners.encrypted, config.listen_gateway)):
        try:
            certificates.load(front, config.tls)
            tls_log = certificates.TlsLog(front, config.run_dir, name)
        except edge.TlsError as tls_error:  # the files were valid at node startup, so a restart can succeed
            return process.fatal(1, f"TLS: {tls_error}")
    try:
        is_first = name == config.gateways[0]
        has_several = config.gateway_processes > 1
        listeners.open_all(front, config.listen_client, first=is_first, several=has_several)
        listeners.open_all(front, config.listen_http, first=is_first, several=has_several, http_only=True)
    except OSError as error:
        setting = "listen-client-http-urls" if error.filename in config.listen_http else "listen-client-urls"
        return process.fatal(
            exit_for_setting(error), f"cannot listen on {error.filename} (--{setting}): {error.strerror}"
        )
    tracer: Tracer | None = None
    if config.tracing is not None:
        from cluster.gateway.tracing import Tracer  # imported lazily: it takes 15 MB

        tracer = Tracer(config.tracing)
        front.trace(config.tracing.per_million)
    link = GatewayLink(config, front, HOLD_CALLS_MIN)
    counts_path = call_counts.path(metrics_directory(config.run_dir), name)
    gateway = Gateway(
        front,
        link,
        metrics,
        message_max=limits.message_max,
        metrics_path=metrics_socket_path(config.run_dir),
        gateways=config.gateways,
        tick_seconds=config.heartbeat_ms / 1000,
        election_ticks=config.election_ms // config.heartbeat_ms,
        access=Access(config.cors, config.host_whitelist),
        json_api=json_access.is_served(config),
        tls_log=tls_log,
        limit_log=LimitLog(limits),
        tracer=tracer,
        counts_file=call_counts.CountsFile(counts_path),
        node_token=config.node_token.encode(),
    )
    gateway.await_apply()
    process.freeze_heap()
    heap = Heap()
    while not process.stopping:
        # C code may forward calls by itself, unless they would overtake queued ones or clients are refused.
        relayed = gateway.has_sent_all and not gateway.dispatcher.refuses
        calls = link.wait(ms_max=gateway.wait_ms, relayed=relayed, deferred_ticks=gateway.deferred_ticks)
        gateway.count_relayed(calls)
        gateway.turn()
        metrics.last_turn.set_to_current_time()
        heap.turn()
    metrics.serving.set(False)
    gateway.drain()
    deadline = time.monotonic() + DRAIN_SECONDS
    # Run until the edge has closed its connections. Lock calls get until `deadline` to withdraw their keys.
    while front.drain(DRAIN_SECONDS) or (len(gateway.dispatcher.concurrency) and time.monotonic() < deadline):
        link.wait(ms_max=min(gateway.wait_ms, RETRY_MS), relayed=False)
        gateway.turn()
    front.close()
    if tracer is not None:
        tracer.close()
    if is_first:
        listeners.close_all(config.listen_gateway)
    return 0
