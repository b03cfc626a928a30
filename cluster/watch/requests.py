"""Handles the requests of watch clients: streams, tokens, and etcd's WatchRequest (create, cancel, progress).

A WatchRequest waits in a bounded queue while

  - there is no session with apply, or the session lacks the previous states that a watcher has asked for,
  - auth is on, and the rules or the user of the stream's token are not known yet, or
  - this process lacks changes that were visible to clients when the request arrived (cluster/ipc/visible_revision.py).
    A watch that starts "now" therefore starts after every revision that its client has seen.

A client with many streams on one connection, such as the gateway, pauses the streams whose readers are slow.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from cluster.ipc.origins import Origins
from cluster.runtime.metrics import WatchMetrics
from cluster.watch.delivery import Delivery
from cluster.watch.guard import Guard
from cluster.watch.session import ApplySession
from cluster.watch.streams import ACCEPTS_SHARED, Stream, StreamKey, Watcher, WatcherState
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage.row_keys import exclusive_end

if TYPE_CHECKING:
    from cluster.audit import Audit

WAITING_REQUESTS_MAX = 10_000
LAGGING_REQUESTS_MAX = 200_000
"""The limit for requests that wait only for changes. On a healthy node that can happen to all requests of a turn."""
WAITING_BYTES_MAX = 64 << 20
"""The limit for the size of all waiting requests."""


class RequestHandler:
    """Serves the frames of clients.

    Args:
      broadcast: the advertised address of the broadcast port; "" if there is none.
      share_from: the minimum number of watchers with the same WatchSpec for which a broadcast is offered. A single
        watcher is served faster by its stream.
    """

    def __init__(
        self,
        session: ApplySession,
        delivery: Delivery,
        guard: Guard,
        metrics: WatchMetrics,
        *,
        broadcast: str,
        share_from: int,
        enable_chunks: Callable[[bytes], None],
        origins: Origins,
        audit: Audit | None,
        clock: Callable[[], float],
    ) -> None:
        self._session, self._delivery, self._guard, self._metrics = session, delivery, guard, metrics
        self._clients, self._groups = delivery.clients, delivery.groups
        self._broadcast, self._share_from = broadcast, share_from
        self._enable_chunks = enable_chunks
        self._origins, self._audit, self._clock = origins, audit, clock
        self._waiting: list[tuple[Stream, bytes, int]] = []  # each with the revision that it needs
        self._waiting_bytes = 0
        self._now = 0  # in ticks
        self.visible_revision = 0
        """The newest revision that was visible to clients when the requests of this turn had arrived."""
        self.awaits_changes = False
        """A request waits for changes that are in flight."""
        self.retry_due = False
        """Changes, or users of tokens, have arrived that waiting requests might need."""
        self.streams_closed = False
        """Streams were closed for lack of a leader since the last tick."""

    def tick(self, now: int) -> None:
        self._now = now
        self._origins.tick()
        if self.streams_closed:  # while apply is down, nothing else removes their requests
            self.streams_closed = False
            self._waiting = [one for one in self._waiting if self._clients.streams.get(one[0].key) is one[0]]
            self._waiting_bytes = sum([len(one[1]) for one in self._waiting])

    def cancel_unauthorized(self) -> None:
        """Cancel the watchers that the current rules no longer permit."""
        for stream in list(self._clients.streams.values()):
            for watcher in list(stream.watchers.values()):
                spec = watcher.spec
                refusal = self._guard.refusal(stream.login, spec.key, spec.stop)
                if refusal:
                    if self._audit is not None:
                        ended = pb.WatchCreateRequest(
                            key=spec.key, range_end=b"" if spec.end is None else spec.end or b"\0"
                        )
                        self._audit_create(self._audit, stream, ended, refusal)
                    self._clients.remove(watcher)
                    canceled = pb.WatchResponse(header=self._delivery.header(), watch_id=watcher.id, canceled=True)
                    canceled.cancel_reason = refusal
                    self._clients.respond(stream, canceled)

    def on_frame(self, identity: bytes, frame: bytes) -> None:
        try:
            records = wire.decode(frame, wire.BATCH_RECORDS_MAX)
        except wire.MalformedBatch as malformed:
            self._metrics.malformed_frames.add()
            self._clients.refuse(StreamKey(identity, 0), 0, errors.Malformed(f"kvorum: {malformed}"))
            return
        for record in records:
            try:
                self._on_record(identity, record)
            except errors.KvorumError as error:
                self._clients.refuse(StreamKey(identity, record.id), record.method, error)

    def _on_record(self, identity: bytes, record: wire.Record) -> None:
        if record.kind == Kind.TOKEN:
            self._guard.set_token(identity, record.id, record.payload)
            return
        if record.kind == Kind.CLIENT and self._origins.record_client(identity, record.id, record.payload):
            return
        if record.method != Method.WATCH:
            raise errors.Unimplemented(f"unknown method {record.method}")
        key = StreamKey(identity, record.id)
        stream = self._clients.streams.get(key)
        match record.kind:
            case Kind.STREAM_OPEN:
                self._open(key, record.payload, record.status)
            case Kind.STREAM_MESSAGE:
                if stream is None:
                    raise errors.Refused(f"kvorum: stream {record.id} is not open", errors.Code.NOT_FOUND)
                self._on_request(stream, record.payload, self.visible_revision)
            case Kind.STREAM_CLOSE:
                if stream is not None:
                    self._clients.close(stream)
            case Kind.STREAM_PAUSE | Kind.STREAM_RESUME:
                if stream is not None:
                    self._clients.pause(stream, record.kind == Kind.STREAM_PAUSE)
            case _:
                raise errors.Unimplemented(f"kvorum: record kind {record.kind} is not valid on a watch stream")

    def _open(self, key: StreamKey, payload: bytes, token_slot: int) -> None:
        accepts_shared = payload == ACCEPTS_SHARED
        try:
            options = pb.WatchStreamOptions.FromString(b"" if accepts_shared else payload)
        except DecodeError as error:
            raise errors.Malformed("kvorum: the payload of a stream-open is not a WatchStreamOptions") from error
        stream = self._clients.open(key, self._guard.login(key.identity, token_slot), accepts_shared=accepts_shared)
        if options.require_leader:
            self._clients.requiring_leader[stream] = self._now
        if options.chunks:
            self._enable_chunks(key.identity)

    def _on_request(self, stream: Stream, payload: bytes, revision: int) -> None:
        """Serve a WatchRequest, or queue it until the session with apply can serve it and has reached `revision`."""
        try:
            request = pb.WatchRequest.FromString(payload)
        except DecodeError as error:
            raise errors.Malformed from error
        create, guard, session = request.create_request, self._guard, self._session
        early = not session.id or guard.must_wait(stream.login, self._now)
        if create.prev_kv and not (guard.on and (early or self._refusal(stream, create))):
            session.wants_prev = True  # prev_kv slows writes down, so it is enabled only for authorized watchers
        lacks_prev = session.lacks_prev
        awaits_changes = self._delivery.head < revision
        if early or lacks_prev or awaits_changes:
            count_max = WAITING_REQUESTS_MAX if early or lacks_prev else LAGGING_REQUESTS_MAX
            if len(self._waiting) >= count_max or self._waiting_bytes + len(payload) > WAITING_BYTES_MAX:
                raise errors.TooManyRequests
            self._waiting_bytes += len(payload)
            self._waiting.append((stream, payload, revision))
            self.awaits_changes |= awaits_changes
            if not session.attaching and (not session.id or lacks_prev):
                session.attach()
            return
        began = self._clock()
        match request.WhichOneof("request_union"):
            case "create_request":
                self._create(stream, request.create_request)
            case "cancel_request":
                self._cancel(stream, request.cancel_request.watch_id)
            case "progress_request":
                if all(map(self._delivery.is_current, stream.watchers.values())):
                    self._clients.respond(stream, pb.WatchResponse(header=self._delivery.header(), watch_id=-1))
        self._metrics.control_seconds.observe(self._clock() - began)

    def retry_waiting(self) -> None:
        """Serve the waiting requests that can be served now."""
        self.retry_due = self.awaits_changes = False
        waiting, self._waiting = self._waiting, []  # those that must still wait are added again
        self._waiting_bytes = 0
        for stream, payload, revision in waiting:
            if self._clients.streams.get(stream.key) is stream:
                try:
                    self._on_request(stream, payload, revision)
                except errors.KvorumError as error:
                    self._clients.refuse(stream.key, Method.WATCH, error)

    def _refusal(self, stream: Stream, request: pb.WatchCreateRequest) -> str:
        """The reason why the client is not authorized to watch these keys; "" if it is."""
        start = request.key or b"\0"
        return self._guard.refusal(stream.login, start, exclusive_end(start, request.range_end))

    def _create(self, stream: Stream, request: pb.WatchCreateRequest) -> None:
        refusal = None
        if denied := self._refusal(stream, request):
            refusal = denied
        elif request.start_revision < 0:
            refusal = errors.Compacted.text
        elif request.range_end and request.range_end != b"\0" and request.range_end <= (request.key or b"\0"):
            refusal = "mvcc: watcher range is empty"
        elif request.watch_id and request.watch_id in stream.watchers:
            refusal = "mvcc: duplicate watch ID provided on the WatchStream"
        if self._audit is not None:
            self._audit_create(self._audit, stream, request, refusal or "")
        if refusal is not None:
            refused = pb.WatchResponse(header=self._delivery.header(), watch_id=-1, created=True, canceled=True)
            refused.cancel_reason = refusal
            self._clients.respond(stream, refused)
            return
        id = request.watch_id
        if not id:
            while stream.next_id in stream.watchers:
                stream.next_id += 1
            id = stream.next_id
            stream.next_id += 1
        head = self._delivery.head
        watcher = Watcher(stream, id, request, request.start_revision or head + 1)
        self._clients.add(watcher)
        created = pb.WatchResponse(header=self._delivery.header(), watch_id=id, created=True)
        if request.broadcast and self._broadcast:
            shared = self._clients.count(watcher.spec) >= self._share_from
            group = self._groups.join(watcher.spec, head, self._now, create=shared)
            if group is not None:
                created.topic, created.broadcast = group.topic, self._broadcast
                self._groups.add_reader(group.topic, self._guard.reader(stream.login))
        self._clients.respond(stream, created)
        if stream.key not in self._clients.streams:
            return  # sending the response showed that the client is gone
        repair_from = self._groups.repair_from(watcher.spec, watcher.next) if request.broadcast else 0
        if repair_from:
            watcher.next = repair_from
            self._clients.set_state(watcher, WatcherState.SYNCED)  # as it was on its topic, so that it stays current
            self._delivery.update_state(watcher)
        elif watcher.next < self._delivery.compacted:
            self._delivery.cancel_compacted(watcher)
        else:
            self._delivery.update_state(watcher)

    def _audit_create(self, audit: Audit, stream: Stream, request: pb.WatchCreateRequest, refusal: str) -> None:
        origin = self._origins.of(*stream.key)
        if origin is not None:  # None: an internal watch of this node, which is not audited
            user = "" if stream.login is None else stream.login.user
            audit.add(origin, user, Method.WATCH, pb.WatchRequest(create_request=request), refusal)

    def _cancel(self, stream: Stream, id: int) -> None:
        watcher = stream.watchers.get(id)
        if watcher is not None:  # an unknown id gets no response, as in etcd
            self._clients.remove(watcher)
            self._clients.respond(stream, pb.WatchResponse(header=self._delivery.header(), watch_id=id, canceled=True))
