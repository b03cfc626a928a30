"""What a gRPC connection still serves after GOAWAY, besides its pending calls: streamed ranges and snapshots.

A proxy sends GOAWAY routinely, and completes the streams that it has accepted. Their further requests cannot move to
the next connection, so they bypass the *outbox*, the queue of calls that wait for the current connection. Pure.
"""

from __future__ import annotations

import itertools

from google.protobuf.message import DecodeError

from kvorum import etcd_pb2 as pb
from kvorum.core.backlog import Backlog
from kvorum.core.call import Call
from kvorum.core.connection import SNAPSHOT_ID, Connection
from kvorum.core.range_stream import Stream, Streams
from kvorum.core.stream_calls import StreamCalls
from kvorum.wire import Kind, Method, encode

_FIRST_ID = 1 << 63  # above all IDs of kvorum.core.sender


class Remainder:
    """The streamed ranges and snapshots that go on at a connection after GOAWAY.

    The constructor moves all open streams out of `streams`.
    """

    def __init__(self, connection: Connection, streams: Streams, backlog: Backlog) -> None:
        self.connection = connection
        self._backlog = backlog
        self._snapshots: set[int] = set()
        self._ids = itertools.count(_FIRST_ID)
        self.streams = Streams()
        self.parts = StreamCalls(self.streams, backlog)
        self.streams.controls = streams.controls
        streams.controls = []
        for stream in streams.all_open():
            id = stream.id
            streams.unopened(stream)
            self.streams.opened(stream, id)

    @property
    def is_empty(self) -> bool:
        return not (self._snapshots or self.streams.all_open())

    def has(self, stream: Stream) -> bool:
        return self.streams[stream.id] is stream

    def set_snapshots(self, payload: bytes) -> None:
        """Record which snapshots are still open on this connection, and send their calls that wait in the outbox.

        `payload` has their packed IDs, from a GOING_AWAY reply. Raises struct.error if it is malformed.
        """
        self._snapshots = {id for (id,) in SNAPSHOT_ID.iter_unpack(payload)}
        outbox = self._backlog.outbox
        for call in [call for call in outbox if call.method == Method.SNAPSHOT]:
            if self.send_if_own(call):
                outbox.remove(call)

    def send_if_own(self, call: Call) -> bool:
        """If a Snapshot call continues a snapshot that is open on this connection, queue it here and return True."""
        try:
            if pb.SnapshotRequest.FromString(call.payload).snapshot not in self._snapshots:
                return False
        except DecodeError:
            return False
        call.id = next(self._ids)
        self.connection.pending[call.id] = call
        self.connection.cancellations.append(encode(call.method, Kind.CALL, 0, call.id, call.payload))
        return True

    def release_controls(self) -> None:
        """Move the streams' records for flow control and closing to the connection's `cancellations`.

        That list is all that the transport still sends after GOAWAY.
        """
        self.connection.cancellations += self.streams.controls
        self.streams.controls.clear()
