"""Ranges whose response is streamed in parts (etcd 3.7's KV.RangeStream).

    client  open, RangeRequest ──▶ read index ──▶ first part ──▶ part ──▶ part ──▶ last part: header, more, count; close
              pause / resume / close ─────────────────┘ between two parts

All parts have the same revision: the requested one, or the newest when the first part is read. Between two parts a
stream holds only its request, and no iterator or snapshot. So a stream that its client does not read costs little,
however long it stays open. If its revision is compacted meanwhile, it ends with that error.

The token is checked when the stream is opened, and the permissions of its owner for each part (cluster/ipc/owners.py).

Each part is a read of its own (cluster/apply/reads/reader.py), so it gets its client's share of time and memory. A
client can apply backpressure in three ways: it pauses the stream (as the gateway does when its own client reads
slowly), it stops reading, or it limits the number of parts that it accepts.

A sort target without a sort order means ascending, as in a Range. Such a stream has a single part, the response of a
Range, with a Range's limits.
"""

from __future__ import annotations

import struct
from dataclasses import replace

from cluster.apply.calls.builder import Calls
from cluster.apply.calls.clients import Client
from cluster.apply.proposer.callers import Caller
from cluster.apply.reads.reader import Reader
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from storage import protobuf, tags
from storage.keyspace import Keyspace, Result, Scan
from storage.mvcc.reads import Page
from storage.state import methods

FIRST_KEYS = 10
"""The number of keys in the first part. It is small, as in etcd, so that the client gets it soon."""
PART_BYTES = 512 << 10
"""The approximate size of a part. One KeyValue may be larger."""
STREAM_BYTES = 1024
"""The memory that is charged for an open stream, besides its request (cluster/serving/budget.py)."""
_PARTS = struct.Struct("<I")
"""The payload of STREAM_RESUME: the number of further parts that the client accepts."""


class _Stream:
    def __init__(self, caller: Caller, request: pb.RangeRequest, payload: bytes, client: Client) -> None:
        self.caller = caller
        self.request = request
        self.payload = payload
        self.client = client
        self.is_latest = request.revision <= 0
        self.left = request.limit if request.limit > 0 else 1 << 63
        self.revision = 0  # in the header of the last part
        self.count = 0  # keys in the parts so far
        self.held = False  # paused by STREAM_PAUSE
        self.window: int | None = None  # the parts that the client still accepts; None: no limit
        self.page = Page()
        self.reading = True  # whether its next part has been requested from the Reader, and is not sent yet
        self.tail: bytes | None = None  # the last part, while the keys beyond the limit are counted

    @property
    def paused(self) -> bool:
        return self.held or self.window == 0


class RangeStreams:
    """All open streams."""

    def __init__(self, keyspace: Keyspace, reader: Reader, calls: Calls) -> None:
        self._keyspace = keyspace
        self._reader = reader
        self._replies = calls.replies
        self._outbox = calls.outbox
        self._streams: dict[bytes, dict[int, _Stream]] = {}  # by client and id
        self._count = 0
        self._clients = calls.clients
        self._of_client: dict[Client, dict[_Stream, None]] = {}
        calls.clients.on_gone.append(self._on_gone)
        calls.clients.on_forget.append(lambda client: self._of_client.pop(client, None))

    def __len__(self) -> int:
        return self._count

    # ---- requests

    def handle_record(self, caller: Caller, kind: int, payload: bytes) -> None:
        """Handle a record of a client's stream. Raises the error that ends the stream."""
        stream = self._find(caller)
        if kind == Kind.STREAM_OPEN:
            if stream is not None:
                raise errors.Refused("kvorum: this stream is already open", errors.Code.ALREADY_EXISTS)
            self._open(caller, payload)
        elif kind not in (Kind.STREAM_CLOSE, Kind.STREAM_PAUSE, Kind.STREAM_RESUME):
            raise errors.Unimplemented(f"kvorum: a record of kind {kind} is not allowed in a RangeStream")
        elif stream is None:
            return  # the stream has ended meanwhile
        elif kind == Kind.STREAM_CLOSE:
            self.drop(caller)
        else:
            stream.held = kind == Kind.STREAM_PAUSE
            if payload:
                if kind != Kind.STREAM_RESUME or len(payload) != _PARTS.size:
                    raise errors.Malformed
                # The client accepts this many more parts.
                stream.window = (stream.window or 0) + _PARTS.unpack(payload)[0]
            self._read_next(stream)

    def _open(self, caller: Caller, payload: bytes) -> None:
        request = methods.parse(Method.RANGE, payload)
        has_default_order = request.sort_order == pb.RangeRequest.NONE or (
            request.sort_target == pb.RangeRequest.KEY and request.sort_order == pb.RangeRequest.ASCEND
        )
        if not has_default_order:
            raise errors.Unimplemented("RangeStream does not support custom sort orders")
        if (
            request.min_mod_revision
            or request.max_mod_revision
            or request.min_create_revision
            or request.max_create_revision
        ):
            raise errors.Unimplemented("RangeStream does not support revision filters")
        self._reader.add(caller, payload, serializable=request.serializable)
        stream = _Stream(caller, request, payload, self._clients.of(caller))
        self._streams.setdefault(caller.identity, {})[caller.id] = stream
        self._of_client.setdefault(stream.client, {})[stream] = None
        stream.client.holder.add_requests(STREAM_BYTES + len(payload))
        self._count += 1
        self._keyspace.read_operations.ranges += 1

    def drop(self, caller: Caller) -> None:
        """Forget the stream, if it is open."""
        stream = self._find(caller)
        if stream is not None:
            of_client = self._streams[caller.identity]
            del of_client[caller.id]
            if not of_client:
                del self._streams[caller.identity]
            self._count -= 1
            del self._of_client[stream.client][stream]
            stream.client.holder.add_requests(-STREAM_BYTES - len(stream.payload))
            if stream.reading:
                self._reader.cancel(caller)

    def _on_gone(self, client: Client) -> None:
        for stream in list(self._of_client.get(client, {})):
            self.drop(stream.caller)

    def _find(self, caller: Caller) -> _Stream | None:
        return self._streams.get(caller.identity, {}).get(caller.id)

    # ---- the parts

    def _read_next(self, stream: _Stream) -> None:
        if not (stream.reading or stream.paused):
            stream.reading = True
            self._reader.read(stream.caller, stream.payload)

    def read_part(self, caller: Caller, payload: bytes) -> Result | Scan | None:
        """Read the next part of the caller's stream. Returns None if the stream has ended or is paused."""
        stream = self._find(caller)
        if stream is None:
            return None
        principal = caller.principal
        # Record the auth revision of the first part. Later parts are refused if the user is deleted and added again.
        if principal is not None and not principal.began:
            stream.caller = replace(caller, principal=principal._replace(began=self._keyspace.auth.revision))
        if stream.paused:
            stream.reading = False
            return None
        request = stream.request
        if not stream.count:  # the first part fixes the revision of all parts
            stream.revision = self._keyspace.revision
            request.revision = stream.revision if stream.is_latest else request.revision
        # A count, or a result that is not sorted by key, is read whole, as a plain Range.
        if request.count_only or request.sort_target != pb.RangeRequest.KEY:
            return self._keyspace.read(Method.RANGE, request.SerializeToString())
        keys = stream.left if stream.count else min(FIRST_KEYS, stream.left)
        return self._keyspace.read_page(request, stream.page, keys, PART_BYTES)

    def send_part(self, caller: Caller, result: Result) -> None:
        """Send the part that `read_part` has read, and then read the next one or end the stream."""
        stream = self._find(caller)
        if stream is None:
            return
        stream.reading = False
        if result.status:
            self._close(stream, result.status, result.body)
        elif stream.request.count_only:
            count = pb.RangeResponse.FromString(result.body).count
            if stream.tail is None:
                self._finish(stream, b"", count, more=False)
            else:
                # This has counted the keys beyond the limit, for the last page that `_part_done` has kept.
                self._finish(stream, stream.tail, stream.count + count, more=True)
        elif stream.request.sort_target != pb.RangeRequest.KEY:
            self._finish(stream, result.body, 0, more=False)  # the body has `more` and `count`
        else:
            self._part_done(stream, result)

    def _part_done(self, stream: _Stream, result: Result) -> None:
        """Send a page of keys, and then read the next page or end the stream.

        If the page reaches the request's limit and more keys follow, it is the last part and must have the total count.
        So it is kept until the remaining keys are counted.
        """
        page = stream.page
        stream.count += page.count
        stream.left -= page.count
        if not page.more:
            self._finish(stream, result.body, stream.count, more=False)
            return
        stream.request.key = page.last + b"\0"
        if stream.left:
            self._send(stream, result.body)
        else:
            stream.tail = result.body
            stream.request.count_only = True
            stream.request.limit = 0
        self._read_next(stream)

    def _finish(self, stream: _Stream, kvs: bytes, count: int, *, more: bool) -> None:
        parts = [self._replies.header(stream.revision), kvs]
        if more:
            parts.append(tags.RANGE_RESPONSE_MORE + b"\x01")
        if count:
            parts.append(tags.RANGE_RESPONSE_COUNT + protobuf.varint(count))
        self._send(stream, b"".join(parts))
        self._close(stream, 0, b"")

    def _send(self, stream: _Stream, response: bytes) -> None:
        if stream.window is not None:
            stream.window -= 1
        self._put(stream, Kind.STREAM_MESSAGE, 0, protobuf.field(tags.RANGE_STREAM_RESPONSE_RANGE_RESPONSE, response))

    def _close(self, stream: _Stream, status: int, text: bytes) -> None:
        self._replies.end_stream(stream.caller, status, text)
        self.drop(stream.caller)

    def _put(self, stream: _Stream, kind: Kind, status: int, payload: bytes) -> None:
        record = wire.encode(Method.RANGE_STREAM, kind, status, stream.caller.id, payload)
        self._outbox.put_to(stream.caller.identity, record)
