"""gRPC calls on one HTTP/2 connection, with encoded messages.

    message   | u8 compressed | u32 length | bytes ... |     big-endian, in the DATA frames of the call's stream

A stream's window reopens only as its messages are read, so an unread call holds at most WINDOW_BYTES. The connection's
window reopens at once, so that such a call delays no other.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from time import monotonic
from urllib.parse import unquote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError, StreamClosedError
from h2.settings import SettingCodes

from kvorum import errors
from kvorum.core.client_urls import GrpcOptions
from kvorum.errors import Code

WINDOW_BYTES = 4 << 20
MESSAGE_BYTES_MAX = (1 << 31) - 1
PING_SECONDS_MIN = 1.0
"""kvorum closes a connection that floods it with SETTINGS frames."""
UPLOAD_BYTES_PER_SECOND_MIN = 8000
"""A ping waits behind the requests before it, and buffers hide their progress. They get the time of such a link."""

Metadata = Sequence[tuple[bytes, bytes]]

_PREFIX = struct.Struct(">BI")
_FRAME_HEADER_BYTES, _SETTINGS, _GOAWAY = 9, 4, 7
_HEADERS = (
    (b"content-type", b"application/grpc"),
    (b"te", b"trailers"),
    (b"user-agent", b"kvorumctl"),
)


class NotHttp2(ConnectionError):
    """The server's first bytes are no SETTINGS frame."""


class Http2:
    """Call handshake(), and keep serve() and keep_alive() running. When one of them raises, cancel all calls."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, authority: str, options: GrpcOptions
    ) -> None:
        self._options = options
        self._reader, self._writer = reader, writer
        scheme = b"https" if writer.get_extra_info("ssl_object") else b"http"
        self._target = ((b":method", b"POST"), (b":scheme", scheme), (b":authority", authority.encode()))
        self._h2 = H2Connection(H2Configuration(validate_outbound_headers=False, validate_inbound_headers=False))
        self._calls: dict[int, Call] = {}
        self._changed = asyncio.Event()  # a window or the limit on streams may have room again
        self._heard = asyncio.Event()
        self._heard_at = monotonic()
        self._is_going_away = False

    async def handshake(self) -> None:
        """Raises OSError or EOFError."""
        self._h2.initiate_connection()
        self._h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES, SettingCodes.ENABLE_PUSH: 0})
        self._h2.increment_flow_control_window(WINDOW_BYTES)
        self._flush()
        header = await self._reader.readexactly(_FRAME_HEADER_BYTES)
        if header[0] or header[3] != _SETTINGS:
            raise NotHttp2("does not speak gRPC")
        self._handle(await self._frame(header))

    async def serve(self, on_goaway: Callable[[], None]) -> None:
        """Read frames until the connection ends, which raises OSError or EOFError."""
        while True:
            frame = await self._frame(await self._reader.readexactly(_FRAME_HEADER_BYTES))
            if frame[3] != _GOAWAY:
                self._handle(frame)
                continue
            # h2 would accept no further frame, but a server that is stopping still completes its calls.
            self._is_going_away = True
            on_goaway()
            last_stream = int.from_bytes(frame[_FRAME_HEADER_BYTES:][:4])
            for id, call in self._calls.items():
                if id > last_stream:
                    call.end(errors.Stopped())
            self._changed.set()

    async def keep_alive(self) -> None:
        """Raises TimeoutError if the server stays silent after a ping. Any frame counts, because on a slow link the
        acknowledgement waits behind the responses. An idle connection is checked too, or the next write, such as the
        release of a lock, would go to a member that has long been dead.

        The ping is an empty SETTINGS frame, which every server must acknowledge. etcd closes a connection that sends
        PING frames without a call, or more often than --grpc-keepalive-min-time.
        """
        interval = max(self._options.keepalive_seconds, PING_SECONDS_MIN)
        timeout = self._options.keepalive_timeout_seconds or interval
        while self._options.keepalive_seconds:
            if (left := self._heard_at + interval - monotonic()) > 0:
                await asyncio.sleep(left)
                continue
            self._h2.update_settings({})
            self._flush()
            self._heard.clear()
            uploading = sum(call.unconfirmed_bytes for call in self._calls.values())
            try:
                async with asyncio.timeout(timeout + uploading / UPLOAD_BYTES_PER_SECOND_MIN):
                    await self._heard.wait()
            except TimeoutError:
                raise TimeoutError("does not respond to pings") from None

    def close(self) -> None:
        self._writer.transport.abort()

    @asynccontextmanager
    async def call(self, path: str, metadata: Metadata, *, limited: bool = True) -> AsyncIterator[Call]:
        """Start a call. The end of the block cancels it, unless it is complete. `limited`: the user's size limits
        apply."""
        while len(self._calls) >= self._h2.remote_settings.max_concurrent_streams:
            await self._change()
        if self._is_going_away:
            raise errors.Stopped
        id = self._h2.get_next_available_stream_id()
        self._h2.send_headers(id, [*self._target, (b":path", path.encode()), *_HEADERS, *metadata])
        call = self._calls[id] = Call(self, id, self._options if limited else GrpcOptions())
        try:
            yield call
        finally:
            del self._calls[id]
            self._changed.set()
            with suppress(ProtocolError):  # the stream or the connection has ended
                self._h2.reset_stream(id, ErrorCodes.CANCEL)
                self._flush()

    async def unary(self, path: str, request: bytes, metadata: Metadata, *, limited: bool = True) -> bytes:
        """Send one request, and return its response. Raises KvorumError."""
        async with self.call(path, metadata, limited=limited) as call:
            await call.send(request, last=True)
            response = await call.receive()
            if response is None or await call.receive() is not None:
                raise errors.Ambiguous("kvorum: the server did not send exactly one response", Code.INTERNAL)
            return response

    async def write(self, call: Call, data: bytes, last: bool) -> None:
        """Stops early if the server ends the call."""
        at = 0
        while at < len(data) and not call.has_ended:
            room = min(self._h2.local_flow_control_window(call.id), self._h2.max_outbound_frame_size)
            if room <= 0:
                self._flush()
                await self._change()
                continue
            self._h2.send_data(call.id, data[at : at + room], end_stream=last and at + room >= len(data))
            at += room
        self._flush()

    def reopen_window(self, call: Call, count: int) -> None:
        with suppress(StreamClosedError):
            self._h2.increment_flow_control_window(count, call.id)
        self._flush()

    async def _change(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    async def _frame(self, header: bytes) -> bytes:
        frame = header + await self._reader.readexactly(int.from_bytes(header[:3]))
        self._heard_at = monotonic()
        self._heard.set()
        return frame

    def _handle(self, frame: bytes) -> None:
        try:
            happened = self._h2.receive_data(frame)
        except ProtocolError as error:
            raise ConnectionError(f"violates HTTP/2: {error}") from None
        for event in happened:
            if call := self._calls.get(getattr(event, "stream_id", 0)):
                call.handle(event)
        if (used := WINDOW_BYTES - self._h2.inbound_flow_control_window) >= WINDOW_BYTES // 4:
            self._h2.increment_flow_control_window(used)
        self._changed.set()
        self._flush()

    def _flush(self) -> None:
        if (data := self._h2.data_to_send()) and not self._writer.is_closing():
            self._writer.write(data)


class Call:
    """One task may send while another receives."""

    def __init__(self, connection: Http2, id: int, limits: GrpcOptions) -> None:
        self.id, self.has_ended = id, False
        self.unconfirmed_bytes = 0
        """The size of the requests since the last response."""
        self._connection, self._limits = connection, limits
        self._headers: dict[bytes, bytes] = {}
        self._data = bytearray()
        self._unacknowledged = 0
        self._error: errors.KvorumError | None = None
        self._arrived = asyncio.Event()

    async def send(self, message: bytes, *, last: bool) -> None:
        if 0 < (limit := self._limits.request_bytes_max) < len(message):
            text = f"trying to send message larger than max ({len(message)} vs. {limit})"
            raise errors.Refused(text, Code.INVALID_ARGUMENT)
        self.unconfirmed_bytes += len(message)
        await self._connection.write(self, _PREFIX.pack(0, len(message)) + message, last)

    async def receive(self) -> bytes | None:
        """The next message, or None after the last. Raises the call's error after the messages that preceded it."""
        while (message := self._next_message()) is None and not self.has_ended:
            if self._unacknowledged >= WINDOW_BYTES // 4:
                self._connection.reopen_window(self, self._unacknowledged)
                self._unacknowledged = 0
            self._arrived.clear()
            await self._arrived.wait()
        if message is None and self._error is not None:
            raise self._error
        if message is None and self._data:
            raise errors.Ambiguous("kvorum: the response ends within a message", Code.INTERNAL)
        return message

    def handle(self, event: events.Event) -> None:
        if isinstance(event, events.ResponseReceived | events.TrailersReceived):
            self._headers.update((name, value) for name, value in event.headers)
            if not self._headers.get(b"content-type", b"").startswith(b"application/grpc"):
                self.end(_error_of(self._headers))
        elif isinstance(event, events.DataReceived) and not self.has_ended:
            self._data += event.data
            self.unconfirmed_bytes = 0
            self._unacknowledged += event.flow_controlled_length
            self._arrived.set()
        elif isinstance(event, events.StreamEnded):
            self.end(_error_of(self._headers))
        elif isinstance(event, events.StreamReset):
            text = f"kvorum: the server has reset the call (HTTP/2 error {event.error_code})"
            self.end(errors.Ambiguous(text, Code.UNAVAILABLE))

    def end(self, error: errors.KvorumError | None) -> None:
        if not self.has_ended:
            self.has_ended, self._error = True, error
            self._arrived.set()

    def _next_message(self) -> bytes | None:
        if len(self._data) < _PREFIX.size:
            return None
        compressed, length = _PREFIX.unpack_from(self._data)
        if compressed:
            raise errors.Ambiguous("kvorum: the server has compressed a response unasked", Code.INTERNAL)
        if length > (limit := self._limits.response_bytes_max or MESSAGE_BYTES_MAX):
            raise errors.Ambiguous(f"grpc: received message larger than max ({length} vs. {limit})", Code.INTERNAL)
        end = _PREFIX.size + length
        if len(self._data) < end:
            return None
        message = bytes(memoryview(self._data)[_PREFIX.size : end])
        del self._data[:end]
        return message


def _error_of(headers: dict[bytes, bytes]) -> errors.KvorumError | None:
    status = headers.get(b"grpc-status", b"")
    if not status.isdigit():  # from a proxy, which may have passed the request on
        http = headers.get(b":status", b"").decode("latin-1")
        return errors.Ambiguous(f"kvorum: the response is not gRPC (HTTP status {http})", Code.UNAVAILABLE)
    return errors.from_wire(int(status), unquote(headers.get(b"grpc-message", b""))) if int(status) else None
