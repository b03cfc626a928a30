"""Routes the calls and streams that the edge does not forward directly to apply.

    a call      served here (cluster/gateway/local_calls.py), or forwarded to apply
    a stream    Watch ──▶ WatchStreams       RangeStream ──▶ apply
                LeaseKeepAlive ──▶ KeepAliveStreams       locks, elections ──▶ ConcurrencyCalls
                Snapshot ──▶ SnapshotStreams

The on_... methods handle the events of a call or stream. Events come from the edge for gRPC, and from
cluster/gateway/http/json_gateway.py for JSON. JSON calls have the INTERNAL bit set in their ids.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).

A *token slot* is a number under which apply or watch keeps a client's auth token, so that calls only name the slot
(tokens.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from google.protobuf.message import DecodeError

from cluster.gateway.backlogs import Backlogs
from cluster.gateway.certificate_users import CertificateUsers
from cluster.gateway.concurrency_calls import ConcurrencyCalls
from cluster.gateway.has_leader import HasLeader
from cluster.gateway.internal_calls import CONNECTION_LOST, InternalCalls, record_headers
from cluster.gateway.jobs import Jobs
from cluster.gateway.json_calls import JsonCalls
from cluster.gateway.keepalive_streams import KeepAliveStreams
from cluster.gateway.local_calls import LOCAL, LocalMethod, LocalServices
from cluster.gateway.outgoing import Outgoing
from cluster.gateway.responses import INTERNAL, Handler, Responses
from cluster.gateway.snapshot_streams import SnapshotStreams
from cluster.gateway.tokens import strip_bearer
from cluster.gateway.watch_streams import WatchStreams
from cluster.ipc.origins import JSON_CALL
from cluster.runtime.metrics import GatewayMetrics
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from native import edge


class _WaitingCall:
    """A call that waits for a leader. `begin` starts it."""

    def __init__(self, begin: Callable[[], None]) -> None:
        self.begin = begin
        self.is_blocked = False  # its client does not read


class Dispatcher:
    """Tracks the calls and streams in flight in this process."""

    def __init__(
        self,
        outgoing: Outgoing,
        jobs: Jobs,
        leader: HasLeader,
        metrics: GatewayMetrics,
        clock: Callable[[], float],
        node_token: bytes = b"",
    ) -> None:
        self._outgoing = outgoing
        self.jobs = jobs
        self.metrics = metrics
        self.leader = leader
        self.cluster_version = ""
        """The cluster version, as last reported by apply."""
        self.has_apply = True
        """Whether apply is reachable. It is False from the loss of that process until its successor responds."""
        self.refuses = False
        """Whether new JSON calls are refused, because this member sends its clients to the others (client_port.py)."""
        self.accepts_renewals = False
        """Whether lease renewals over JSON are accepted even while `refuses` is set."""
        self.backlogs = Backlogs(lambda record: outgoing.to_apply.append(record))
        self.json_calls = JsonCalls(clock)
        self.responses = Responses(self.leader, self.json_calls)
        self.internal = InternalCalls(outgoing, metrics.reads_abandoned.add, node_token)
        self.certificates = CertificateUsers(node_token, self.internal.tokens["apply"].pin, self.responses.to_edge)
        self.concurrency = ConcurrencyCalls(self.internal, self.responses, jobs.later)
        self.snapshots = SnapshotStreams(self.internal, self.responses)
        self.keepalives = KeepAliveStreams(outgoing, self.internal, self.responses, self.certificates, leader)
        self.watches = WatchStreams(outgoing, self.internal, self.responses, clock)
        self._local_services = LocalServices(self.responses, self.concurrency, self.snapshots)
        self._waiting: dict[int, _WaitingCall] = {}
        self._range_deadlines: deque[tuple[int, int]] = deque()  # tick and id; the call may no longer wait
        self._ranges: dict[int, None] = {}
        self._forwarded: dict[int, tuple[int, int]] = {}  # by JSON call: the method and id of its call to apply

    @property
    def stream_count(self) -> int:
        streams = len(self.watches.ids) + len(self._ranges) + len(self.keepalives)
        return streams + len(self.concurrency) + len(self.snapshots)

    # ---- events of calls and streams

    def on_call(self, id: int, method: int, payload: bytes, flags: int, token: bytes) -> None:
        """Handle a call that has a single request message.

        Args:
          flags: enum edge_flag.
          token: the value of the `token` metadata, or else of `authorization`.
        """
        self.metrics.calls.add()
        if id & INTERNAL:
            self.json_calls.begin(id, method)
            self.json_calls.receive(id, len(payload))
        token = self._token(id, flags, token)
        if flags & edge.BAD_VERSION:
            self._fail(id, errors.BadClientVersion())
        elif self.leader.known or not flags & edge.HAS_LEADER:
            self._begin_call(id, method, payload, flags, token)
        elif self.leader.is_expected:
            self._wait_for_leader(id, method, payload, flags, token)
        else:
            self._fail(id, errors.NoLeader())

    def _wait_for_leader(self, id: int, method: int, payload: bytes, flags: int, token: bytes) -> None:
        self._waiting[id] = _WaitingCall(lambda: self._begin_call(id, method, payload, flags, token))
        if method == Method.RANGE:
            self._range_deadlines.append((self.leader.range_deadline, id))

    def _fail(self, id: int, error: errors.KvorumError) -> None:
        self.responses.end(id, error.code, error.text)

    def _begin_call(self, id: int, method: int, payload: bytes, flags: int, token: bytes) -> None:
        if method in LOCAL:
            if flags & edge.HAS_LEADER and LOCAL[method].stream:
                self.leader.add(id)
            self._serve_locally(LOCAL[method], id, payload, token)
        elif method == Method.RANGE_STREAM:
            self._ranges[id] = None
            slot = self.internal.tokens["apply"].slot(token)
            self._outgoing.to_apply.append(wire.encode(method, Kind.STREAM_OPEN, slot, id, payload))
        elif id & INTERNAL:
            # A JSON call: the edge does not know it, so its response must come back to this process.
            sent = self.internal.call(method, payload, lambda status, body: self._reply(id, status, body), token, id)
            self._forwarded[id] = method, sent
            self.internal.report_size(sent, lambda size: self.responses.announce(id, size))
        else:
            slot = self.internal.tokens["apply"].slot(token)
            self._outgoing.to_apply.append(wire.encode(method, Kind.CALL, slot, id, payload))

    def _reply(self, id: int, status: int, body: bytes) -> None:
        self._forwarded.pop(id, None)
        self.responses.route(edge.REPLY, id, body, status)

    def _serve_locally(self, local: LocalMethod, id: int, payload: bytes, token: bytes) -> None:
        try:
            request = local.request.FromString(payload)
        except DecodeError:
            self.responses.end(id, errors.Malformed.code, errors.Malformed.text)
            return
        try:
            local.handler(self._local_services, id, request, token)
        except errors.KvorumError as error:
            self.responses.end(id, error.code, error.text)

    def on_stream(self, id: int, method: int, flags: int, token: bytes) -> None:
        """Handle the start of a bidirectional stream. The arguments mean the same as in `on_call`."""
        self.metrics.calls.add()
        if id & INTERNAL:
            self.json_calls.begin(id, method)
        token = self._token(id, flags, token)
        if flags & edge.BAD_VERSION:
            self._fail(id, errors.BadClientVersion())
        elif flags & edge.HAS_LEADER and self.leader.ends_streams and not self.leader.known:
            self._fail(id, errors.NoLeader())
        else:
            self._begin_stream(id, method, flags, token)

    def _begin_stream(self, id: int, method: int, flags: int, token: bytes) -> None:
        if flags & edge.HAS_LEADER:  # the client requires a leader, so the stream must end when there is none
            self.leader.add(id)
        if method == Method.WATCH:
            self.watches.begin(id, token)
        else:
            # The edge serves a keep-alive stream directly only if it is gRPC and has no metadata, such as a token.
            self.keepalives.begin(id, token, direct=not (flags or id & INTERNAL))

    def _token(self, id: int, flags: int, sent: bytes) -> bytes:
        """The auth token for a call: the one that the client sent, even if invalid.

        If a gRPC client sent none, it is the token for the user of its certificate.
        """
        if flags & (edge.TOKEN | edge.AUTHORIZATION) or id & INTERNAL:
            return strip_bearer(sent)
        return self.certificates.token(id, flags)

    def on_message(self, id: int, payload: bytes) -> None:
        if id & INTERNAL:
            self.json_calls.receive(id, len(payload))
        if id not in self.watches.ids:
            self.keepalives.message(id, payload)
        elif self._outgoing.watch_is_full:
            self.metrics.refused.add()
            self.watches.abort(id, errors.TooManyRequests())
        else:
            self.watches.message(id, payload)

    def on_half_closed(self, id: int) -> None:
        """Handle a client's half-close. A keep-alive stream then ends, but a Watch stream stays open."""
        self.keepalives.half_closed(id)

    def on_blocked(self, id: int, blocked: bool) -> None:
        """Pause or resume a stream when its client stops or resumes reading."""
        if id in self._waiting:
            self._waiting[id].is_blocked = blocked
        elif id in self.watches.ids:
            self.watches.block(id, blocked)
        elif id in self._ranges:
            kind = Kind.STREAM_PAUSE if blocked else Kind.STREAM_RESUME
            self._outgoing.to_apply.append(wire.encode(Method.RANGE_STREAM, kind, 0, id, b""))
        else:
            self.concurrency.block(id, blocked)
            self.snapshots.block(id, blocked)

    def on_cancelled(self, id: int, method: int = 0) -> None:
        """Cancel a call or stream that its client no longer waits for. Unknown ids are ignored.

        `method` is the method of a gRPC call. It is needed because gRPC calls that are forwarded to apply are not
        tracked here.
        """
        # A call that still waits for a leader was never sent to apply. A JSON call has another id there.
        if self._waiting.pop(id, None) is None:
            self.internal.cancel(*self._forwarded.pop(id, (method, id)))
        self.leader.forget(id)
        self.watches.cancel(id)
        if id in self._ranges:
            del self._ranges[id]
            self._outgoing.to_apply.append(wire.encode(Method.RANGE_STREAM, Kind.STREAM_CLOSE, 0, id, b""))
        self.keepalives.forget(id)
        self.concurrency.cancel(id)
        self.snapshots.cancel(id)

    # ---- JSON calls

    def open_json_call(self, handler: Handler, connection: int = 0) -> int:
        """Allocate the id of a call or stream whose responses go to `handler`.

        `connection` is the edge's connection id.
        """
        id = self.internal.new_id(connection | JSON_CALL)
        self.responses.add_handler(id, handler)
        return id

    def close_json_call(self, id: int) -> None:
        """Cancel the call after a disconnect. Its handler is not called again."""
        if self.responses.remove_handler(id):
            self.on_cancelled(id)

    # ---- responses from apply and watch

    def on_responses(self, frame: bytes) -> None:
        """Run the callbacks of the gateway's own calls that have a response in this frame from apply.

        RangeStream calls that end in the frame are forgotten. The caller has already given the frame to the edge, which
        serves the gRPC clients.
        """
        self.internal.on_responses(frame)
        if self._ranges:
            for _, kind, _, id, _, _ in record_headers(frame):
                if kind == Kind.STREAM_CLOSE:
                    self._ranges.pop(id, None)

    def on_internal_event(self, record: wire.Record) -> None:
        """Handle a record from watch for a stream that was opened in this process."""
        if not self.internal.on_event(record):  # then it is for a client of the JSON API
            if record.kind == Kind.STREAM_CLOSE:
                self.on_watch_closed(record.id)
            self.responses.route(record.kind, record.id, record.payload, record.status)

    def on_watch_closed(self, id: int) -> None:
        """Forget a stream that the watch process has ended."""
        self.watches.forget(id)
        self.leader.forget(id)

    def on_lost(self, process: str) -> None:
        """Clean up after `process` ("apply" or "watch") has exited or hangs.

        The records that are queued for it are dropped, and its token slots are reset. For watch, all watch streams end.
        For apply, the RangeStream calls, the calls that wait for a leader and the calls that this process has made,
        such as those for JSON clients, fail with "connection lost", and the clients' unread bytes are reported again.

        Other gRPC calls to apply are tracked only by the edge. The caller must fail them there.
        """
        self._outgoing.drop(process)
        if process == "watch":
            self.watches.on_lost()
        else:
            failed = self._ranges
            self._ranges = {}
            self.certificates.forget()
            self.backlogs.report_again()
            for id in failed:
                self.responses.end(id, CONNECTION_LOST.code, CONNECTION_LOST.text)
            # The edge fails the waiting calls with the others, so they must never begin.
            self._end_streams(list(self._waiting), CONNECTION_LOST)
        self.internal.on_lost(process)

    def poll_apply(self, on_response: Callable[[], object]) -> None:
        """Ask apply for its status, to update `has_apply` and `cluster_version`."""

        def on_status(status: int, body: bytes) -> None:
            response = pb.StatusResponse() if status else pb.StatusResponse.FromString(body)
            # Any response, even an error, shows that apply runs, except the one that `on_lost` makes up.
            self.has_apply = body != CONNECTION_LOST.text.encode()
            self.cluster_version = response.cluster_version or self.cluster_version
            on_response()

        self.internal.call(Method.STATUS, pb.StatusRequest(cluster=True), on_status, self.internal.node)

    # ---- the leader

    def on_leader_updated(self) -> None:
        """Begin or fail the calls that wait for a leader, and end the streams that have lacked one for too long."""
        if self.leader.known:
            self._begin_waiting_calls()
        elif not self.leader.is_expected:
            self._fail_waiting_calls()
        self._fail_overdue_ranges()
        if self.leader.ends_streams:
            self._end_streams(self.leader.pop_all(), errors.NoLeader())

    def _begin_waiting_calls(self) -> None:
        for id in list(self._waiting):
            call = self._waiting.pop(id, None)
            if call is not None:
                call.begin()
                if call.is_blocked:
                    self.on_blocked(id, True)

    def _fail_overdue_ranges(self) -> None:
        while self._range_deadlines and self._range_deadlines[0][0] <= self.leader.now:
            _, id = self._range_deadlines.popleft()
            if id in self._waiting:
                self._end_streams([id], errors.NoLeader())

    def _fail_waiting_calls(self) -> None:
        """Fail the calls that wait for a leader with "no leader", which tells their clients that nothing was done."""
        self._end_streams(list(self._waiting), errors.NoLeader())

    # ---- sending clients away

    def end_open_streams(self, *, except_keepalives: bool) -> None:
        """End the streams, lock calls and election calls that could stay open indefinitely.

        With `except_keepalives`, LeaseKeepAlive streams stay open. Other calls finish or time out.
        """
        self.stop()
        self.watches.dismiss_all(errors.Stopped())
        if not except_keepalives:
            self._end_streams(self.keepalives.ids(), errors.Stopped())

    def end_idle_streams(self) -> None:
        """End the streams that would not finish by themselves: watches, and JSON keep-alives with no pending renewal.

        gRPC keep-alive streams stay open, because it is unknown whether they would finish.
        """
        self.watches.dismiss_all(errors.Stopped())
        self._end_streams(self.keepalives.idle_json_ids(), errors.Stopped())

    def end_all_streams(self) -> None:
        """End every stream now, and the calls that have not begun. The connections are about to close."""
        self.end_open_streams(except_keepalives=False)
        self._end_streams(list(self._ranges), errors.Stopped())
        for id in list(self.watches.ids):
            self.watches.abort(id, errors.Stopped())

    def _end_streams(self, ids: list[int], error: errors.KvorumError) -> None:
        for id in ids:
            if id in self.watches.ids:
                self.watches.dismiss(id, error)
            else:
                self.on_cancelled(id)
                self.responses.end(id, error.code, error.text)

    def stop(self) -> None:
        """Fail the lock, election and snapshot calls with "server stopped", so that they can begin to clean up.

        The calls that wait for a leader fail too.
        """
        self._fail_waiting_calls()
        self.concurrency.stop()
        self.snapshots.stop()
