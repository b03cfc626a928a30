"""Streamed ranges (etcd 3.7's KV.RangeStream): the parts that have arrived and were not read yet.

    stream-open ──▶ part ─▶ part ─▶ part ... ─▶ stream-close
                    └─ each part is read by one Call; the first Call opens the stream

Flow control: the client grants the node a number of parts, WINDOW_PARTS at first and then as many as were read. So the
unread parts take a bounded amount of memory, even while the reader is busy and nothing reads the socket.

A stream belongs to one connection. If that connection is lost or drained before the first part arrives, the stream is
opened again on another one, like any read. If parts have arrived, the stream ends with an error after them: only the
last part contains the revision, so another node could not continue. A deadline runs only while a Call waits for a part,
so a slow reader never times out. Pure.
"""

from __future__ import annotations

import struct
from collections import deque

from kvorum import etcd_pb2 as pb
from kvorum.errors import KvorumError
from kvorum.wire import HEADER, Kind, Method

WINDOW_PARTS = 8
"""The number of parts that a node may send ahead of the reader. A part is half a MiB, so this is 4 MiB; more if a
single key is larger than a part."""
SUSPENDED = b"\0"
"""The first byte of a message that tells the client to open a stream again, from a later key. No part begins with it.

At an etcd without RangeStream, kvorum._connections.grpc reads the range in pages. If the auth token is refused between
two pages, it sends this byte and the encoded Stream.bookmark. The call for the next part then reopens the stream.
"""
_PARTS = struct.Struct("<I")


class Stream:
    """One streamed range."""

    __slots__ = ("bookmark", "ended", "error", "id", "over", "parts", "read_parts")

    def __init__(self) -> None:
        self.id = 0  # 0 unless it is open
        self.parts: deque[bytes] = deque()
        self.read_parts = 0  # the parts read since the last grant
        self.over = False
        """Whether no more parts will arrive. After those in `parts` comes `error`, or the end if that is None."""
        self.error: KvorumError | None = None
        self.ended = False
        """Whether the reader has reached the end. The Call that found the end has no part."""
        self.bookmark: pb.RangeResponse | None = None
        """Where the range continues after a SUSPENDED message, or None without one. The only key in `kvs` is the next
        to read. `header` and `count` are those of the whole range."""

    def suspend(self, message: bytes) -> None:
        """Store the bookmark of a SUSPENDED message. Raises struct.error or DecodeError if it is malformed."""
        bookmark = pb.RangeResponse.FromString(message.removeprefix(SUSPENDED))
        if not bookmark.kvs:
            raise struct.error
        self._restore_totals(bookmark)
        self.bookmark = bookmark

    def remaining(self, original: bytes) -> bytes:
        """The encoded RangeRequest that opens the stream: `original`, or after a suspension the rest of its range."""
        if self.bookmark is None:
            return original
        request = pb.RangeRequest.FromString(original)
        request.key = self.bookmark.kvs[0].key
        request.revision = request.revision or self.bookmark.header.revision
        return request.SerializeToString()

    def add(self, part: bytes) -> None:
        if self.bookmark is not None:
            response = pb.RangeStreamResponse.FromString(part)
            self._restore_totals(response.range_response)
            part = response.SerializeToString()
        self.parts.append(part)

    def _restore_totals(self, response: pb.RangeResponse) -> None:
        """Give a response from a reopened stream the header and the count of the whole range, if it has a header."""
        if self.bookmark is not None and response.HasField("header"):
            response.header.CopyFrom(self.bookmark.header)
            response.count = self.bookmark.count


class Streams:
    """The streams that are open on the current connection."""

    def __init__(self) -> None:
        self.controls: list[bytes] = []
        """The records for flow control and for closing streams. They are sent before any call."""
        self._open: dict[int, Stream] = {}

    def __getitem__(self, id: int) -> Stream | None:
        return self._open.get(id)

    def opened(self, stream: Stream, id: int) -> bytes:
        """Register a stream that is being opened. Returns the record that lets the node send the first WINDOW_PARTS.

        The caller sends it right after stream-open.
        """
        self._open[id] = stream
        stream.id = id
        return _record(id, Kind.STREAM_RESUME, _PARTS.pack(WINDOW_PARTS))

    def all_open(self) -> list[Stream]:
        return list(self._open.values())

    def abandon(self) -> list[bytes]:
        """Return the unsent `controls` and a stream-close for each open stream, when the client leaves the node.

        `controls` is emptied, but the streams stay registered.
        """
        unsent = self.controls
        self.controls = []
        return unsent + [_record(id, Kind.STREAM_CLOSE, b"") for id in self._open]

    def unopened(self, stream: Stream) -> None:
        """Unregister a stream whose stream-open was not sent or must be sent again."""
        del self._open[stream.id]
        stream.id = 0

    def read(self, stream: Stream) -> bytes:
        """Take the next part. Grants the node more parts after every half window."""
        stream.read_parts += 1
        if stream.read_parts >= WINDOW_PARTS // 2 and stream.id:
            self.controls.append(_record(stream.id, Kind.STREAM_RESUME, _PARTS.pack(stream.read_parts)))
            stream.read_parts = 0
        return stream.parts.popleft()

    def closed(self, stream: Stream, error: KvorumError | None) -> None:
        """Unregister a stream that has ended, and record its error, if it has one."""
        del self._open[stream.id]
        stream.id = 0
        stream.over = True
        stream.error = error

    def close(self, stream: Stream) -> None:
        """Close a stream whose reader has stopped: drop the unread parts and send stream-close."""
        stream.parts.clear()
        if stream.id:
            self.controls.append(_record(stream.id, Kind.STREAM_CLOSE, b""))
            self.closed(stream, None)


def _record(id: int, kind: Kind, payload: bytes) -> bytes:
    return HEADER.pack(len(payload), Method.RANGE_STREAM, kind, 0, id) + payload
