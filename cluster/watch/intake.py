"""Reads the frames of clients, as a job for each connection: opens and closes streams, and queues their requests.

    frame ──▶ Connection.input ──in steps──▶ tokens, clients of a gateway, open, close, pause and resume take effect
                                             a WatchRequest joins its stream's queue (cluster/watch/requests.py)

A request that finds no room in the memory budget closes its stream with "too many requests". A native client that sends
faster than its share of the time, or that does not read its errors, is not read from. A gateway's job waits for none of
its clients. It pauses the streams whose readers are slow.
"""

from __future__ import annotations

from collections.abc import Callable

from google.protobuf.message import DecodeError

from cluster.ipc.origins import Origins
from cluster.runtime.metrics import WatchMetrics
from cluster.watch.clients import ITEM_BYTES, WatchClients
from cluster.watch.guard import Guard
from cluster.watch.outbox import Sockets
from cluster.watch.streams import ACCEPTS_SHARED, Connection, Input, Request
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method

STEP_RECORDS = 128
INPUT_BYTES, LOCAL_INPUT_BYTES = 16 << 10, 8 << 20
"""A connection is not read from while more of its input waits for its job."""
CLOSES_MAX = 1_000
"""The input of a native client waits while this many of its STREAM_CLOSE records are unsent."""


class Intake:
    """Args:
    address: returns the peer address of a connection; "" if it is local, None if it is gone.
    """

    def __init__(
        self,
        sockets: Sockets,
        clients: WatchClients,
        guard: Guard,
        origins: Origins,
        metrics: WatchMetrics,
        address: Callable[[bytes], str | None],
        enable_chunks: Callable[[bytes], None],
    ) -> None:
        self._sockets, self._clients, self._guard, self._origins = sockets, clients, guard, origins
        self._metrics, self._address, self._enable_chunks = metrics, address, enable_chunks
        self._records: dict[Connection, list[wire.Record]] = {}  # the rest of its first frame, in reverse order

    def on_frame(self, identity: bytes, frame: bytes, revision: int) -> None:
        """`revision`: the newest one that was visible to clients when the frame had arrived."""
        connection = self._clients.connections.get(identity) or self._connect(identity)
        if connection is None:
            return
        connection.input.append(Input(frame, revision, self._clients.now))
        connection.job.hold(len(frame) + ITEM_BYTES)
        self._clients.scheduler.wake(connection.job)
        limit = INPUT_BYTES if connection.address else LOCAL_INPUT_BYTES
        if connection.job.held > limit and not connection.input_paused:
            connection.input_paused = True
            self._sockets.pause_input(identity, True)

    def _connect(self, identity: bytes) -> Connection | None:
        address = self._address(identity)
        if address is None:
            return None
        connection = self._clients.connect(identity, address)
        connection.job.step = lambda: self._step(connection)
        return connection

    def _step(self, connection: Connection) -> bool:
        clients = self._clients
        limit = clients.work + STEP_RECORDS
        while connection.input and not connection.gone and clients.work < limit:
            if connection.address and len(connection.closes) >= CLOSES_MAX:
                clients.outbox.wait(connection, connection.job)
                return False
            source = connection.input[0]
            records = self._records.pop(connection, None) or self._decode(connection, source.frame)
            clients.work += 1
            while records and clients.work < limit and not connection.gone:
                clients.work += 1
                self._on_record(connection, records.pop(), source)
            if records:
                self._records[connection] = records
                return True
            connection.job.hold(-len(connection.input.popleft().frame) - ITEM_BYTES)
        if connection.gone:
            return self._close_streams(connection)
        if connection.input_paused and not connection.input:
            connection.input_paused = False
            self._sockets.pause_input(connection.identity, False)
        return bool(connection.input)

    def _close_streams(self, connection: Connection) -> bool:
        self._records.pop(connection, None)
        connection.input.clear()
        connection.job.hold(-connection.job.held)
        for _ in range(min(STEP_RECORDS, len(connection.streams))):
            self._clients.work += 1
            self._clients.close(connection.streams.popitem()[1])
        if not connection.streams:
            connection.job.step = None
            connection.waiting.clear()
        return bool(connection.streams)

    def _decode(self, connection: Connection, frame: bytes) -> list[wire.Record]:
        try:
            records = wire.decode(frame, wire.BATCH_RECORDS_MAX)
        except wire.MalformedBatch as malformed:
            self._metrics.malformed_frames.add()
            self._clients.refuse(connection, 0, 0, errors.Malformed(f"kvorum: {malformed}"))
            return []
        records.reverse()
        return records

    def _on_record(self, connection: Connection, record: wire.Record, source: Input) -> None:
        try:
            self._execute(connection, record, source)
        except errors.KvorumError as error:
            if isinstance(error, errors.TooManyRequests):
                self._metrics.refused.add()
            self._clients.refuse(connection, record.id, record.method, error)

    def _execute(self, connection: Connection, record: wire.Record, source: Input) -> None:
        identity = connection.identity
        if record.kind == Kind.TOKEN:
            self._guard.set_token(identity, record.id, record.payload)
            return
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
                self._clients.add_request(stream, Request(record.payload, source.revision, source.arrived))
            case Kind.STREAM_CLOSE:
                if stream is not None:
                    self._clients.close(stream)
            case Kind.STREAM_PAUSE | Kind.STREAM_RESUME:
                if stream is not None:
                    self._clients.pause(stream, record.kind == Kind.STREAM_PAUSE)
            case _:
                raise errors.Unimplemented(f"kvorum: record kind {record.kind} is not valid on a watch stream")

    def _open(self, connection: Connection, id: int, payload: bytes, token_slot: int) -> None:
        accepts_shared = payload == ACCEPTS_SHARED
        try:
            options = pb.WatchStreamOptions.FromString(b"" if accepts_shared else payload)
        except DecodeError as error:
            raise errors.Malformed("kvorum: the payload of a stream-open is not a WatchStreamOptions") from error
        login = self._guard.login(connection.identity, token_slot)
        stream = self._clients.open(connection, id, login, accepts_shared=accepts_shared)
        if options.require_leader:
            self._clients.requiring_leader[stream] = self._clients.ticks
        if options.chunks:
            self._enable_chunks(connection.identity)
