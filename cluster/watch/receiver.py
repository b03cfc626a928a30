"""Handles the frames of clients: opens and closes streams, and queues their requests.

    frame ──▶ cluster/serving/intake.py ──▶ tokens, clients of a gateway, open, close, pause and resume take effect
                                            a WatchRequest joins its stream's queue (cluster/watch/requests.py)

A request that finds no room in the memory budget closes its stream with "too many requests". A *gateway* is a process
of this node that serves etcd's clients, and sends all their streams over one connection. That connection never waits
for a slow client: the gateway pauses that client's streams instead.
"""

from __future__ import annotations

from collections.abc import Callable

from google.protobuf.message import DecodeError

from cluster.ipc.origins import Origins
from cluster.ipc.shared_records import ACCEPTS_SHARED
from cluster.runtime.metrics import WatchMetrics
from cluster.serving.intake import Intake, is_long, slices
from cluster.watch.clients import WatchClients
from cluster.watch.dismissal import Dismissal
from cluster.watch.guard import Guard
from cluster.watch.streams import Request, WatchConnection
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method


class Receiver:
    def __init__(
        self,
        clients: WatchClients,
        dismissal: Dismissal,
        guard: Guard,
        origins: Origins,
        metrics: WatchMetrics,
        enable_chunks: Callable[[bytes], None],
    ) -> None:
        self._clients = clients
        self._guard = guard
        self._origins = origins
        self._dismissal = dismissal
        self._metrics = metrics
        self._enable_chunks = enable_chunks
        self._intake = Intake(clients.connections.sockets, clients.scheduler)

    def on_frame(self, identity: bytes, frame: bytes, revision: int) -> None:
        """Queue a client's frame, a batch of records, to be handled in order with its connection's other frames.

        `revision` is the newest one that was visible to clients when the frame had arrived.
        """
        connection = self._clients.connection(identity)
        arrived = self._clients.now
        frames = slices(frame) if is_long(frame) else [frame]
        self._intake.add(
            connection, connection.share, frames, lambda each: self._handle(connection, each, revision, arrived)
        )

    def _handle(self, connection: WatchConnection, frame: bytes, revision: int, arrived: float) -> None:
        """Execute the records of a frame. A record that fails ends its stream with the error; the others go on."""
        if connection.gone:
            return
        try:
            records = wire.decode(frame, wire.BATCH_RECORDS_MAX)
        except wire.MalformedBatch as malformed:
            self._metrics.malformed_frames.add()
            self._clients.refuse(connection, 0, 0, errors.Malformed(f"kvorum: {malformed}"))
            return
        self._clients.work += len(records)
        for record in records:
            try:
                self._execute(connection, record, revision, arrived)
            except errors.KvorumError as error:
                if isinstance(error, errors.TooManyRequests):
                    self._metrics.refused.add()
                stream = connection.streams.get(record.id)
                if stream is not None and record.method == Method.WATCH:
                    self._dismissal.end(stream, error)
                else:
                    self._clients.refuse(connection, record.id, record.method, error)

    def _execute(self, connection: WatchConnection, record: wire.Record, revision: int, arrived: float) -> None:
        identity = connection.identity
        if record.kind == Kind.TOKEN:
            self._guard.set_token(identity, record.id, record.payload)
            return
        # A gateway announces the address of one of its clients. Only a process of this node may do so.
        if record.kind == Kind.CLIENT and self._origins.record_client(identity, record.id, record.payload):
            return
        if record.method != Method.WATCH:
            raise errors.Unimplemented(f"unknown method {record.method}")
        stream = connection.streams.get(record.id)
        match record.kind:
            case Kind.STREAM_OPEN:
                self._open(connection, record.id, record.payload, record.status)
            case Kind.STREAM_MESSAGE:
                if stream is None:
                    raise errors.Refused(f"kvorum: stream {record.id} is not open", errors.Code.NOT_FOUND)
                self._clients.add_request(stream, Request(record.payload, revision, arrived))
            case Kind.STREAM_CLOSE:
                # A close with a status is a gateway's request to end the stream in good order, with that error.
                if stream is not None and stream.accepts_shared and record.status:
                    reason = errors.from_wire(record.status, record.payload.decode("utf-8", "replace"))
                    self._dismissal.end_after_events(stream, reason)
                elif stream is not None:
                    self._clients.close(stream)
            case Kind.STREAM_PAUSE | Kind.STREAM_RESUME:
                if stream is not None:
                    self._clients.pause(stream, record.kind == Kind.STREAM_PAUSE)
            case _:
                raise errors.Unimplemented(f"kvorum: record kind {record.kind} is not valid on a watch stream")

    def _open(self, connection: WatchConnection, id: int, payload: bytes, token_slot: int) -> None:
        """Open stream `id`. `payload` is ACCEPTS_SHARED for a gateway's client, or else a WatchStreamOptions."""
        accepts_shared = payload == ACCEPTS_SHARED
        try:
            options = pb.WatchStreamOptions.FromString(b"" if accepts_shared else payload)
        except DecodeError as error:
            raise errors.Malformed("kvorum: the payload of a stream-open is not a WatchStreamOptions") from error
        login = self._guard.login(connection.identity, token_slot)
        stream = self._clients.open(connection, id, login, accepts_shared=accepts_shared)
        # If the member cannot serve, `Dismissal` ends the streams in these two tables. The streams of a gateway's
        # clients are in neither, because the gateway ends them itself.
        if options.require_leader:
            self._clients.requiring_leader[stream] = self._clients.ticks
        elif not accepts_shared:
            self._clients.without_requirement[stream] = self._clients.ticks
        if options.chunks:
            self._enable_chunks(connection.identity)
