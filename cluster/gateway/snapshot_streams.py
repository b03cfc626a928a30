"""Serves Snapshot calls. Each chunk from apply (cluster/apply/snapshots/sender.py) is split into several etcd messages.

    call ──▶ begin ──▶ request a chunk ──▶ messages of 32 KiB ──▶ request ... ──▶ checksum message, end of stream
                            ▲                     │ the client reads slowly
                            └── when it reads ◀───┘ meanwhile apply is told to hold the snapshot

The next chunk is requested only after all earlier ones have been handed to the edge, and only while the client is
reading. A call therefore uses the memory of one chunk, plus the edge's buffer for one call. If the client disconnects,
the snapshot is cancelled. If apply exits, the stream fails with "connection lost"; the partial file has no checksum, so
etcd's tools reject it.

Only the first request has the client's auth token, because a stream cannot replace one that expires. The other requests
have the node's token, and apply checks them against the permissions of the same user.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py). Pure.
"""

from __future__ import annotations

from collections.abc import Iterator

from google.protobuf.message import Message

from cluster import version
from cluster.gateway.internal_calls import InternalCalls
from cluster.gateway.responses import Responses
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method

BLOB_BYTES = 32 << 10
"""The snapshot bytes in each message to the client, the same as in etcd."""
HOLD_TICKS = 50
"""The interval between the requests that make apply keep the snapshot of a slow client.

Apply drops a snapshot after 30 election timeouts without a request, and an election timeout is at least 5 ticks.
"""


class _Call:
    __slots__ = ("blocked", "id", "remaining", "requested", "snapshot")

    def __init__(self, id: int) -> None:
        self.id = id
        self.snapshot = 0  # the snapshot's id in apply
        self.requested = True  # a request to apply is pending
        self.blocked = False
        self.remaining = -1  # bytes still to come before the checksum; -1 until the first data has arrived


class SnapshotStreams:
    """The Snapshot calls in flight. Methods ignore unknown call ids."""

    def __init__(self, internal: InternalCalls, responses: Responses) -> None:
        self._internal = internal
        self._responses = responses
        self._calls: dict[int, _Call] = {}

    def __len__(self) -> int:
        return len(self._calls)

    def begin(self, id: int, token: bytes) -> None:
        call = self._calls[id] = _Call(id)
        self._internal.call(
            Method.SNAPSHOT,
            pb.SnapshotRequest(),
            lambda status, body: self._on_begun(call, status, body),
            token,
            id,
        )

    def cancel(self, id: int) -> None:
        """Cancel the snapshot of a client that has disconnected."""
        call = self._calls.pop(id, None)
        if call is not None and call.snapshot:
            self._notify(call, pb.SnapshotRequest(snapshot=call.snapshot, cancel=True))

    def block(self, id: int, blocked: bool) -> None:
        """Pause or resume the transfer when the client stops or resumes reading."""
        call = self._calls.get(id)
        if call is not None:
            call.blocked = blocked
            self._request_chunk(call)

    def stop(self) -> None:
        """Fail all calls."""
        for id in list(self._calls):
            self._responses.end(id, errors.Stopped.code, errors.Stopped.text)
            self.cancel(id)

    def tick(self, tick: int) -> None:
        if tick % HOLD_TICKS:
            return
        for call in self._calls.values():
            if call.blocked and not call.requested:
                self._notify(call, pb.SnapshotRequest(snapshot=call.snapshot, hold=True))

    # ---- responses from apply

    def _on_begun(self, call: _Call, status: int, body: bytes) -> None:
        if status:
            self._fail(call, status, body)
            return
        call.snapshot = pb.SnapshotResponse.FromString(body).snapshot
        call.requested = False
        if call.id in self._calls:
            self._request_chunk(call)
        else:  # the client disconnected in the meantime
            self._notify(call, pb.SnapshotRequest(snapshot=call.snapshot, cancel=True))

    def _request_chunk(self, call: _Call) -> None:
        if call.snapshot and not call.requested and not call.blocked:
            call.requested = True
            request = pb.SnapshotRequest(snapshot=call.snapshot)
            self._internal.call(
                Method.SNAPSHOT,
                request,
                lambda status, body: self._on_chunk(call, status, body),
                self._internal.node,
                call.id,
            )

    def _on_chunk(self, call: _Call, status: int, body: bytes) -> None:
        if self._calls.get(call.id) is not call:
            return
        if status:
            self._fail(call, status, body)
            return
        call.requested = False
        chunk = pb.SnapshotResponse.FromString(body)
        for message in messages(chunk.blob, chunk.remaining_bytes):
            self._responses.send(call.id, message)
        if chunk.blob and not call.remaining:  # that was the checksum
            del self._calls[call.id]
            self._responses.end(call.id)
            return
        if chunk.blob:
            call.remaining = chunk.remaining_bytes
        self._request_chunk(call)

    def _fail(self, call: _Call, status: int, body: bytes) -> None:
        if self._calls.pop(call.id, None) is not None:
            self._responses.end(call.id, status, body.decode("utf-8", "replace"))

    def _notify(self, call: _Call, request: Message) -> None:
        """Send a hold or cancel request to apply.

        The response is ignored: if apply has dropped the snapshot, the next chunk request fails.
        """
        self._internal.call(Method.SNAPSHOT, request, lambda status, body: None, self._internal.node, call.id)


def messages(blob: bytes, remaining: int) -> Iterator[bytes]:
    """Split a chunk into etcd's messages. `remaining` is the number of bytes after this chunk."""
    left = remaining + len(blob)
    for at in range(0, len(blob), BLOB_BYTES):
        part = blob[at : at + BLOB_BYTES]
        left -= len(part)
        yield pb.SnapshotResponse(remaining_bytes=left, blob=part, version=version.ETCD).SerializeToString()
