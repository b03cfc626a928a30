"""gRPC calls on one HTTP/2 connection, with encoded messages.

    message   | u8 compressed | u32 length | bytes ... |     big-endian, in the DATA frames of the call's stream

A stream's window reopens only as its messages are read, so an unread call holds at most WINDOW_BYTES. The connection's
window reopens at once, so that such a call delays no other.

GOAWAY names the last stream that the server may process. Those up to it go on. The others, and all later calls, end as
Unprocessed. A second GOAWAY can lower the limit. What has arrived stays readable after the connection's end.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from time import monotonic

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

from kvorum import errors
from kvorum._connections.grpc import statuses
from kvorum._connections.grpc.slots import Slots
from kvorum._connections.grpc.statuses import Unprocessed
from kvorum.core.client_urls import GrpcOptions
from kvorum.errors import Code
from kvorum.wire import METHODS, Method

WINDOW_BYTES = 4 << 20
MESSAGE_BYTES_MAX = (1 << 31) - 1
STREAM_ID_MAX = (1 << 31) - 1
UNARY_CALLS_MAX = 256
"""The most unary calls in flight on one connection. Further ones wait in the client, where streams such as watches and
renewals overtake them. Servers have no limit by default, and h2 visits all open streams for each new one."""
PING_SECONDS_MIN = 1.0
"""The shortest interval between pings. kvorum closes a connection that floods it with SETTINGS frames."""
UPLOAD_BYTES_PER_SECOND_MIN = 8000
"""The slowest upload rate that the timeout of a ping allows for. A ping waits behind the requests before it, and
buffers hide their progress."""

Metadata = Sequence[tuple[bytes, bytes]]

_PREFIX = struct.Struct(">BI")
_FRAME_HEADER_BYTES = 9
_SETTINGS = 4
_GOAWAY = 7
_GOAWAY_FIELDS = struct.Struct(">II")
_READ_BYTES = 1 << 18
_DEBUG_BYTES_MAX = 200
_UNLIMITED = GrpcOptions()
_CONTROL_PATHS = frozenset(
    METHODS[method].path for method in (Method.HELLO, Method.AUTHENTICATE, Method.STATUS, Method.MEMBER_LIST)
)
"""The gRPC paths of the calls with which the client logs in and checks on a server. They count towards a separate limit
of UNARY_CALLS_MAX: if they waited behind the application's calls, the server would seem dead."""
_HEADERS = (
    (b"content-type", b"application/grpc"),
    (b"te", b"trailers"),
    (b"user-agent", b"kvorum-python"),
)


class NotHttp2(ConnectionError):
    """Raised if the server's first bytes are not the SETTINGS frame with which HTTP/2 begins."""


class Http2:
    """One HTTP/2 connection that carries gRPC calls.

    Call handshake(), and keep serve() and keep_alive() running. When one of them raises, call end().
    """

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, authority: str, options: GrpcOptions
    ) -> None:
        self.has_gone_away = False
        self.has_ended = False
        self.accepted_id = 0
        """The ID of the last stream that has been opened and not rejected by GOAWAY."""
        self.complaint = ""
        """The error that GOAWAY has reported, if any."""
        self._options = options
        self._reader = reader
        self._writer = writer
        self._pid = os.getpid()
        tls = writer.get_extra_info("ssl_object")
        self.server_certificate: bytes = tls.getpeercert(binary_form=True) if tls else b""
        scheme = b"https" if tls else b"http"
        self._target = ((b":method", b"POST"), (b":scheme", scheme), (b":authority", authority.encode()))
        configuration = H2Configuration(
            validate_outbound_headers=False,
            normalize_outbound_headers=False,
            validate_inbound_headers=False,
            normalize_inbound_headers=False,
        )
        self._h2 = H2Connection(configuration)
        self._calls: dict[int, Call] = {}
        self._slots = Slots(UNARY_CALLS_MAX)
        self._control_slots = Slots(UNARY_CALLS_MAX)
        self._waiting: deque[asyncio.Future[None]] = deque()  # calls that wait for the server's limit on streams
        self._changed = asyncio.Event()  # a window may have room again, or a call has ended
        self._heard = asyncio.Event()
        self._heard_at = monotonic()
        self._on_goaway: Callable[[], None] = lambda: None

    @property
    def takes_calls(self) -> bool:
        return not (self.has_gone_away or self.has_ended)

    @property
    def limits_responses(self) -> bool:
        return bool(self._options.response_bytes_max)

    async def handshake(self) -> None:
        """Send HTTP/2's connection preface, and wait for the server's SETTINGS. Raises OSError or EOFError."""
        self._h2.initiate_connection()
        self._h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES, SettingCodes.ENABLE_PUSH: 0})
        self._h2.increment_flow_control_window(WINDOW_BYTES)
        self._flush()
        header = await self._reader.readexactly(_FRAME_HEADER_BYTES)
        # A frame begins with three bytes of length and one of type. No real SETTINGS frame has 64 KiB or more.
        if header[0] or header[3] != _SETTINGS:
            raise NotHttp2("does not speak gRPC")
        self._handle(header + await self._reader.readexactly(int.from_bytes(header[:3])))
        self._flush()

    async def serve(self, on_goaway: Callable[[], None]) -> None:
        """Read frames until the connection ends, which raises OSError or EOFError. `on_goaway` is called once."""
        self._on_goaway = on_goaway
        unread = bytearray()
        while data := await self._reader.read(_READ_BYTES):
            self._heard_at = monotonic()
            self._heard.set()
            unread += data
            while len(unread) >= (size := _FRAME_HEADER_BYTES + int.from_bytes(unread[:3])):
                self._handle(bytes(unread[:size]))
                del unread[:size]
            # Reopen the connection's window whenever a quarter of it is used.
            if (used := WINDOW_BYTES - self._h2.inbound_flow_control_window) >= WINDOW_BYTES // 4:
                self._h2.increment_flow_control_window(used)
            self._changed.set()
            self._flush()
        raise EOFError

    async def keep_alive(self) -> None:
        """Ping the server whenever it has been silent, and raise TimeoutError if it stays so.

        Any frame counts as a response, because on a slow link the ping's acknowledgement waits behind the responses to
        calls. An idle connection is checked too, or the next write, such as the release of a lock, would go to a member
        that has long been dead.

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

    def end(self) -> None:
        """Close the connection, and end its calls."""
        self.close()
        self.has_ended = True
        self._wake_all()
        for call in self._calls.values():
            call.end(errors.ConnectionLost())

    def close(self) -> None:
        if self._pid != os.getpid() or self._writer.is_closing():
            return
        with suppress(OSError):  # a forked child has a copy of the descriptor, which would keep the connection open
            self._writer.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
        self._writer.transport.abort()

    @asynccontextmanager
    async def call(self, path: str, metadata: Metadata, *, limited: bool = True) -> AsyncIterator[Call]:
        """Start a call. The end of the block cancels it, unless it is complete.

        With `limited`, the user's size limits apply.
        """
        while self.takes_calls and not self._has_room():
            await self._turn()
        if not self.takes_calls or self._writer.is_closing():
            raise Unprocessed
        id = self.accepted_id = self._h2.get_next_available_stream_id()
        self._h2.send_headers(id, [*self._target, (b":path", path.encode()), *_HEADERS, *metadata])
        call = self._calls[id] = Call(self, id, self._options if limited else _UNLIMITED)
        try:
            if id >= STREAM_ID_MAX:  # the stream IDs are used up, so later calls need a new connection
                self._go_away(id)
            self._admit_next()
            yield call
        finally:
            del self._calls[id]
            self._admit_next()
            with suppress(ProtocolError):  # the stream or the connection has ended
                self._h2.reset_stream(id, ErrorCodes.CANCEL)
                self._flush()

    async def unary(self, path: str, request: bytes, metadata: Metadata, *, limited: bool = True) -> bytes:
        """Send one request, and return its response. Raises KvorumError.

        With `limited`, the user's size limits for requests and responses apply.
        """
        slots = self._control_slots if path in _CONTROL_PATHS else self._slots
        async with slots, self.call(path, metadata, limited=limited) as call:
            await call.send(request, last=True)
            response = await call.receive()
            if response is None or await call.receive() is not None:
                raise errors.Ambiguous("kvorum: the server did not send exactly one response", Code.INTERNAL)
            return response

    async def write(self, call: Call, data: bytes, last: bool) -> None:
        """Send data on a call's stream, as flow control allows. Stops early if the server ends the call."""
        at = 0
        while at < len(data) and not call.has_ended:
            room = min(self._h2.local_flow_control_window(call.id), self._h2.max_outbound_frame_size)
            if room <= 0:
                self._flush()
                await self._change()
                continue
            self._h2.send_data(call.id, data[at : at + room], end_stream=last and at + room >= len(data))
            at += room
            call.may_be_processed |= at >= len(data)
        self._flush()

    def reopen_window(self, call: Call, count: int) -> None:
        with suppress(ProtocolError, KeyError):  # the stream has ended
            self._h2.increment_flow_control_window(count, call.id)
        self._flush()

    async def _change(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    def _has_room(self) -> bool:
        return len(self._calls) < self._h2.remote_settings.max_concurrent_streams

    async def _turn(self) -> None:
        """Wait until the server's limit on concurrent streams may allow a new call. One waiting call is woken at a
        time, because there can be thousands."""
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        try:
            await turn
        except asyncio.CancelledError:
            self._admit_next()
            raise

    def _admit_next(self) -> None:
        while self._waiting and (self._has_room() or not self.takes_calls):
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(None)
                if self.takes_calls:  # otherwise all waiting calls are woken, so that they fail
                    return

    def _wake_all(self) -> None:
        self._admit_next()
        self._changed.set()

    def _handle(self, frame: bytes) -> None:
        if frame[3] == _GOAWAY:  # h2 would accept no further frame
            self._read_goaway(frame[_FRAME_HEADER_BYTES:])
            return
        try:
            received_events = self._h2.receive_data(frame)
        except ProtocolError as error:
            raise ConnectionError(f"violates HTTP/2: {error}") from None
        for event in received_events:
            if isinstance(event, events.RemoteSettingsChanged):
                self._stream_limit_changed()
            elif call := self._calls.get(getattr(event, "stream_id", 0)):
                call.handle(event)

    def _stream_limit_changed(self) -> None:
        for call in list(self._calls.values())[self._h2.remote_settings.max_concurrent_streams :]:
            call.exceeds_limit = True
        self._admit_next()

    def _read_goaway(self, payload: bytes) -> None:
        if len(payload) < _GOAWAY_FIELDS.size:
            raise ConnectionError("violates HTTP/2: GOAWAY is too short")
        last_id, code = _GOAWAY_FIELDS.unpack_from(payload)
        if code:
            debug = payload[_GOAWAY_FIELDS.size :][:_DEBUG_BYTES_MAX].decode("utf-8", "replace")
            self.complaint = f"has sent GOAWAY with {statuses.name_of(code)}" + (f": {debug!r}" if debug else "")
        self._go_away(last_id & STREAM_ID_MAX)

    def _go_away(self, last_id: int) -> None:
        """Take no new calls, and fail those whose stream IDs are above `last_id`. The first time, call `on_goaway`."""
        self.accepted_id = min(self.accepted_id, last_id)
        for id, call in self._calls.items():
            if id > last_id:
                call.end(errors.Stopped() if call.has_response else Unprocessed())
        if not self.has_gone_away:
            self.has_gone_away = True
            self._wake_all()
            self._on_goaway()

    def _flush(self) -> None:
        if (data := self._h2.data_to_send()) and not self._writer.is_closing():
            self._writer.write(data)


class Call:
    """One gRPC call, on its own HTTP/2 stream. One task may send while another receives."""

    def __init__(self, connection: Http2, id: int, limits: GrpcOptions) -> None:
        self.id = id
        self.has_ended = False
        self._error: errors.KvorumError | None = None
        self.may_be_processed = False
        """Whether a whole request has been sent, so that the server may have executed it."""
        self.exceeds_limit = False
        """Whether the call is beyond the server's limit on streams, which was lowered while the call was on its way."""
        self.has_oversized_response = False
        self.unconfirmed_bytes = 0
        """The bytes of the requests since the last response, which may still be uploading."""
        self._connection = connection
        self._limits = limits
        self._headers: dict[bytes, bytes] = {}
        self._data = bytearray()
        self._unacknowledged = 0
        self._arrived = asyncio.Event()

    @property
    def has_response(self) -> bool:
        return bool(self._headers)

    async def send(self, *messages: bytes, last: bool) -> None:
        parts: list[bytes] = []
        for message in messages:
            if 0 < (limit := self._limits.request_bytes_max) < len(message):
                text = f"trying to send message larger than max ({len(message)} vs. {limit})"
                raise errors.RequestTooLarge(text)
            self.unconfirmed_bytes += len(message)
            parts += _PREFIX.pack(0, len(message)), message
        await self._connection.write(self, b"".join(parts), last)

    async def receive(self) -> bytes | None:
        """The next message, or None after the last. Raises the call's error after the messages that preceded it."""
        while (message := self._next_message()) is None and not self.has_ended:
            # The stream's window is reopened only here, when the reader waits for data.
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
            if isinstance(event, events.ResponseReceived) and not statuses.is_grpc(self._headers):
                self.end(statuses.error_of(self._headers))
        elif isinstance(event, events.DataReceived) and not self.has_ended:
            self._data += event.data
            self.unconfirmed_bytes = 0
            self._unacknowledged += event.flow_controlled_length
            self._arrived.set()
        elif isinstance(event, events.StreamEnded):
            self.end(statuses.error_of(self._headers))
        elif isinstance(event, events.StreamReset):
            self.end(Unprocessed() if self._is_rejected(event.error_code) else statuses.reset_error(event.error_code))

    def end(self, error: errors.KvorumError | None) -> None:
        if not self.has_ended:
            self.has_ended = True
            self._error = error
            self._arrived.set()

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
        if len(self._data) < end:
            return None
        message = bytes(memoryview(self._data)[_PREFIX.size : end])
        del self._data[:end]
        return message
