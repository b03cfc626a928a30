"""The calls of a channel that read streamed ranges (kvorum.core.range_stream).

A node sends a large range as a *stream* of *parts*. The reader makes one call for each part. The first call opens the
stream, and the later ones only wait. Pure.
"""

from __future__ import annotations

import struct

from kvorum import errors
from kvorum.core.backlog import Backlog
from kvorum.core.call import Call
from kvorum.core.connection import Connection
from kvorum.core.range_stream import SUSPENDED, Stream, Streams
from kvorum.errors import KvorumError
from kvorum.wire import Kind, Method


class StreamCalls:
    """Passes the parts of each stream to the call that waits for them."""

    def __init__(self, streams: Streams, backlog: Backlog) -> None:
        self._streams = streams
        self._backlog = backlog

    def received(
        self, connection: Connection | None, head: tuple[int, int, int, int], payload: bytes
    ) -> tuple[Call, KvorumError] | None:
        """Buffer a stream's next part or record its end, and finish the call that waits for that, if there is one.

        If the stream fails or has to be reopened while a call waits, that call is not finished: it is returned with its
        error, and the caller may retry it. `head` is the record's method, kind, status and ID. The record is dropped if
        the client has closed the stream, or if `connection` is None because the client has left it.

        Raises:
          struct.error: a node never sends a record of this method or kind.
        """
        method, kind, status, id = head
        if method != Method.RANGE_STREAM or kind not in (Kind.STREAM_MESSAGE, Kind.STREAM_CLOSE):
            raise struct.error
        stream = self._streams[id]
        if stream is None or connection is None:
            return None
        # At an etcd without RangeStream, the transport reads the range in pages. If the auth token is refused between
        # two pages, it sends a SUSPENDED message, and the stream must be reopened from the next key.
        is_suspended = kind == Kind.STREAM_MESSAGE and payload.startswith(SUSPENDED)
        if is_suspended:
            stream.suspend(payload)
        elif kind == Kind.STREAM_MESSAGE:
            stream.add(payload)
        call = connection.pending.pop(id, None)
        if call is not None and call.finished:  # cancelled
            call = None
        connection.timeouts = 0
        if is_suspended:
            self._streams.unopened(stream)
            if call is None:
                return None
            call.idempotent = True
            return call, errors.AuthOldRevision()  # any client repeats the call after this error
        if kind == Kind.STREAM_CLOSE:
            error = errors.from_wire(status, payload.decode("utf-8", "replace")) if status else None
            if error is not None and call is not None:
                self._streams.unopened(stream)
                return call, error
            self._streams.closed(stream, error)
        if call is not None:
            self.finish_part(call, stream)
        return None

    def finish_part(self, call: Call, stream: Stream) -> None:
        """Finish a waiting call with the stream's next part, or with its end."""
        if stream.parts:
            call.reply = self._streams.read(stream)
            call.error = None
        else:
            call.error = stream.error
            stream.ended = True
        call.finished = True
        self._backlog.finished.append(call)

    def interrupt(self, connection: Connection, reason: str) -> None:
        """Leave a connection: reopen its streams that have received nothing, and fail the others."""
        connection.cancellations += self._streams.abandon()
        for stream in self._streams.all_open():
            call = connection.pending.pop(stream.id, None)
            # Only the call that opens a stream is idempotent.
            if call is not None and call.idempotent and not call.finished:
                self._backlog.outbox.append(call)
                self._streams.unopened(stream)
                continue
            self._streams.closed(stream, ended_early(reason))
            if call is not None and not call.finished:
                self.finish_part(call, stream)


def ended_early(reason: str) -> KvorumError:
    return errors.Unavailable(f"kvorum: the stream of the range ended early: {reason}")
