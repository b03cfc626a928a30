"""The state of one gRPC call: its messages in both directions, and its outcome.

    message   | u8 compressed | u32 length | bytes ... |     big-endian, in the DATA frames of the call's stream

A Unary call passes its outcome to a callback, and needs no task. A Stream is read and written by tasks.

A stream's window reopens only as its messages are read, so an unread call holds at most WINDOW_BYTES.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Sequence
from typing import Protocol

from h2 import events
from h2.errors import ErrorCodes

from kvorum import errors
from kvorum._connections.grpc import statuses
from kvorum._connections.grpc.statuses import Unprocessed
from kvorum.core.client_urls import GrpcOptions
from kvorum.errors import Code, KvorumError

WINDOW_BYTES = 4 << 20
MESSAGE_BYTES_MAX = (1 << 31) - 1

Metadata = Sequence[tuple[bytes, bytes]]
Outcome = bytes | KvorumError
"""The encoded response of a unary call, or its error."""

_PREFIX = struct.Struct(">BI")
_NOT_ONE_RESPONSE = "kvorum: the server did not send exactly one response"


class Connection(Protocol):
    """What a call needs of kvorum._connections.grpc.http2.Http2."""

    def write(self, call: Call) -> None: ...
    def reopen_window(self, call: Call, count: int) -> None: ...
    def mark_changed(self, call: Call) -> None: ...
    def release(self, call: Call) -> None: ...


class Call:
    """One gRPC call, on its own HTTP/2 stream."""

    def __init__(self, connection: Connection, path: str, metadata: Metadata, limits: GrpcOptions) -> None:
        self.path = path
        self.metadata = metadata
        self.id = 0
        """The ID of the call's stream. It is 0 while the call waits for one."""
        self.has_ended = False
        self.unsent = memoryview(b"")
        """The part of the requests that waits for a stream, or for flow control."""
        self.has_last_request = False
        self.may_be_processed = False
        """Whether a whole request has been sent, so that the server may have executed it."""
        self.exceeds_limit = False
        """Whether the call is beyond the server's limit on streams, which was lowered while the call was on its way."""
        self.has_oversized_response = False
        self.has_partial_message = False
        """Whether the call's owner waits for the rest of a message."""
        self.unconfirmed_bytes = 0
        """The bytes of the requests since the last response, which may still be uploading."""
        self.is_closed = False
        """Whether both sides have ended the stream, so that it needs no reset."""
        self._connection = connection
        self._limits = limits
        self._error: KvorumError | None = None
        self._headers: dict[bytes, bytes] = {}
        self._data = bytearray()
        self._unacknowledged = 0

    @property
    def has_response(self) -> bool:
        return bool(self._headers)

    def handle(self, event: events.Event) -> None:
        """Record an event of the call's stream."""
        if isinstance(event, events.DataReceived):
            if not self.has_ended:
                self._data += event.data
                self.unconfirmed_bytes = 0
                self._unacknowledged += event.flow_controlled_length
                self._connection.mark_changed(self)
        elif isinstance(event, events.ResponseReceived):
            self._headers.update(event.headers)
            if not statuses.is_grpc(self._headers):
                self.end(statuses.error_of(self._headers))
        elif isinstance(event, events.TrailersReceived):
            self._headers.update(event.headers)
        elif isinstance(event, events.StreamEnded):
            self.is_closed = self.has_last_request and not self.unsent
            self.end(statuses.error_of(self._headers))
        elif isinstance(event, events.StreamReset):
            self.end(Unprocessed() if self._is_rejected(event.error_code) else statuses.reset_error(event.error_code))

    def end(self, error: KvorumError | None) -> None:
        if not self.has_ended:
            self.has_ended = True
            self._error = error
            self._connection.mark_changed(self)

    def start(self) -> None:
        """Send the first requests, now that the call has a stream."""
        raise NotImplementedError

    def notify(self) -> None:
        """Tell the call's owner that data has arrived, the requests have been sent, or the call has ended."""
        raise NotImplementedError

    def _check_size(self, message: bytes) -> None:
        if 0 < (limit := self._limits.request_bytes_max) < len(message):
            raise errors.RequestTooLarge(f"trying to send message larger than max ({len(message)} vs. {limit})")

    def _write(self, messages: Sequence[bytes], last: bool) -> None:
        """Make these messages the call's `unsent` data, and send what can be sent."""
        parts: list[bytes] = []
        for message in messages:
            self.unconfirmed_bytes += len(message)
            parts += _PREFIX.pack(0, len(message)), message
        self.unsent = memoryview(b"".join(parts))
        self.has_last_request = last
        self._connection.write(self)

    def _read(self) -> bytes | None:
        """The next message, if it has arrived. Raises the call's error after the messages that preceded it."""
        if (message := self._next_message()) is not None:
            return message
        if self._error is not None:
            raise self._error
        if self.has_ended:
            if self._data:
                raise errors.Ambiguous("kvorum: the response ends within a message", Code.INTERNAL)
        elif self._unacknowledged >= WINDOW_BYTES // 4:  # the window is reopened only here, when the reader lacks data
            self._connection.reopen_window(self, self._unacknowledged)
            self._unacknowledged = 0
        return None

    def _is_rejected(self, code: int) -> bool:
        """Whether a reset with this code proves that the server has not processed the request.

        REFUSED_STREAM alone is no proof, because HAProxy also sends it for requests that it has passed on. So the
        request must also be incomplete, or beyond the server's limit on streams.
        """
        if code != ErrorCodes.REFUSED_STREAM or self.has_response:
            return False
        return self.exceeds_limit or not self.may_be_processed

    def _next_message(self) -> bytes | None:
        if len(self._data) < _PREFIX.size:
            return None
        compressed, length = _PREFIX.unpack_from(self._data)
        if compressed:
            raise errors.Ambiguous("kvorum: the server has compressed a response unasked", Code.INTERNAL)
        if length > (limit := self._limits.response_bytes_max or MESSAGE_BYTES_MAX):
            self.has_oversized_response = True
            raise errors.Ambiguous(f"grpc: received message larger than max ({length} vs. {limit})", Code.INTERNAL)
        end = _PREFIX.size + length
        self.has_partial_message = len(self._data) < end
        if self.has_partial_message:
            return None
        message = bytes(memoryview(self._data)[_PREFIX.size : end])
        del self._data[:end]
        return message


class Unary(Call):
    """A call with one request and one response. `done` is called once, unless the call is released before its end.

    Raises RequestTooLarge.
    """

    def __init__(
        self,
        connection: Connection,
        path: str,
        metadata: Metadata,
        limits: GrpcOptions,
        request: bytes,
        done: Callable[[Outcome], None],
    ) -> None:
        super().__init__(connection, path, metadata, limits)
        self._check_size(request)
        self._request = request
        self._done = done
        self._response: bytes | None = None

    def start(self) -> None:
        self._write((self._request,), last=True)  # this copies it, so not before: thousands of calls may be waiting

    def notify(self) -> None:
        outcome: Outcome | None
        try:
            outcome = self._final_response()
        except KvorumError as error:
            outcome = error
        if outcome is not None:
            self._connection.release(self)
            self._done(outcome)

    def _final_response(self) -> bytes | None:
        """Read what has arrived, and return the response if the call has ended. Raises KvorumError."""
        while (message := self._read()) is not None:
            if self._response is not None:
                raise errors.Ambiguous(_NOT_ONE_RESPONSE, Code.INTERNAL)
            self._response = message
        if not self.has_ended:
            return None
        if self._response is None:
            raise errors.Ambiguous(_NOT_ONE_RESPONSE, Code.INTERNAL)
        return self._response


class Stream(Call):
    """A call with any number of messages. One task may send while another receives."""

    def __init__(self, connection: Connection, path: str, metadata: Metadata, limits: GrpcOptions) -> None:
        super().__init__(connection, path, metadata, limits)
        self._changed = asyncio.Event()

    async def send(self, *messages: bytes, last: bool) -> None:
        """Send messages, as flow control allows. Stops early if the call ends. Raises RequestTooLarge."""
        for message in messages:
            self._check_size(message)
        self._write(messages, last)
        while self.unsent and not self.has_ended:
            await self._change()

    async def receive(self) -> bytes | None:
        """The next message, or None after the last. Raises the call's error after the messages that preceded it."""
        while (message := self._read()) is None and not self.has_ended:
            await self._change()
        return message

    def start(self) -> None:
        self._connection.write(self)
        self.notify()  # send() may be waiting

    def notify(self) -> None:
        self._changed.set()

    async def _change(self) -> None:
        self._changed.clear()
        await self._changed.wait()
