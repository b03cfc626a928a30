"""gRPC calls on one HTTP/2 connection, with encoded messages.

    a call ──▶ a slot (unary calls only) ──▶ the server's limit on streams ──▶ flow control ──▶ h2 ──▶ the socket

Frames and new calls only change state. _advance() then acts on all changes at once: it notifies the calls' owners,
opens streams, and writes to the socket. So a batch of calls takes one write, and no callback runs within another.

The connection's window reopens at once, so that an unread call delays no other.

GOAWAY names the last stream that the server may process. Those up to it go on. The others, and all later calls, end as
Unprocessed. A second GOAWAY can lower the limit. What has arrived stays readable after the connection's end.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from time import monotonic
from typing import cast

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

from kvorum import errors
from kvorum._connections.grpc import statuses
from kvorum._connections.grpc.calls import WINDOW_BYTES, Call, Metadata, Outcome, Stream, Unary
from kvorum._connections.grpc.header_cache import CachingDecoder, CachingEncoder
from kvorum._connections.grpc.slots import Slots
from kvorum._connections.grpc.statuses import Unprocessed
from kvorum.core.client_urls import GrpcOptions
from kvorum.wire import METHODS, Method

STREAM_ID_MAX = (1 << 31) - 1
UNARY_CALLS_MAX = 256
"""The most unary calls in flight on one connection. Further ones wait in the client, where streams such as watches and
renewals overtake them. Servers have no limit by default, and h2 visits all open streams for each new one."""
PING_SECONDS_MIN = 1.0
"""The shortest interval between pings. kvorum closes a connection that floods it with SETTINGS frames."""
UPLOAD_BYTES_PER_SECOND_MIN = 8000
"""The slowest upload rate that the timeout of a ping allows for. A ping waits behind the requests before it, and
buffers hide their progress."""

_FRAME_HEADER_BYTES = 9
_SETTINGS = 4
_GOAWAY = 7
_GOAWAY_FIELDS = struct.Struct(">II")
_DEBUG_BYTES_MAX = 200
_NOTHING = memoryview(b"")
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


class Http2(asyncio.Protocol):
    """One HTTP/2 connection that carries gRPC calls.

    Once it is connected, call handshake(), and keep serve() and keep_alive() running. When one of them raises, call
    end().
    """

    _transport: asyncio.Transport

    def __init__(self, authority: str, options: GrpcOptions) -> None:
        self.has_gone_away = False
        self.has_ended = False
        self.accepted_id = 0
        """The ID of the last stream that has been opened and not rejected by GOAWAY."""
        self.complaint = ""
        """The error that GOAWAY has reported, if any."""
        self.server_certificate = b""
        self._options = options
        self._authority = authority.encode()
        self._scheme = b"http"
        self._pid = os.getpid()
        self._loop = asyncio.get_running_loop()
        configuration = H2Configuration(
            validate_outbound_headers=False,
            normalize_outbound_headers=False,
            validate_inbound_headers=False,
            normalize_inbound_headers=False,
        )
        self._h2 = H2Connection(configuration)
        self._h2.encoder = CachingEncoder()
        self._h2.decoder = CachingDecoder(self._h2.decoder.max_header_list_size)
        self._unread = bytearray()
        self._has_sent_preface = False
        self._has_settings = False
        self._slots = Slots[Call](UNARY_CALLS_MAX, self._enqueue)
        self._control_slots = Slots[Call](UNARY_CALLS_MAX, self._enqueue)
        self._waiting: OrderedDict[Call, None] = OrderedDict()  # calls that wait for a stream
        self._calls: dict[int, Call] = {}  # calls that have a stream, by its ID
        self._blocked: dict[Call, None] = {}  # calls that wait for flow control
        self._changed: OrderedDict[Call, None] = OrderedDict()  # calls that are yet to be notified
        self._is_advance_due = False
        self._failure: Exception | None = None
        self._failed = asyncio.Event()
        self._heard = asyncio.Event()
        self._heard_at = monotonic()
        self._on_goaway: Callable[[], None] = lambda: None

    @property
    def takes_calls(self) -> bool:
        return not (self.has_gone_away or self.has_ended)

    @property
    def is_receiving(self) -> bool:
        """Whether a message has arrived in part. Another thread may ask this, hence the copy of the calls."""
        return any(call.has_partial_message for call in self._calls.copy().values())

    @property
    def limits_responses(self) -> bool:
        return bool(self._options.response_bytes_max)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if tls := transport.get_extra_info("ssl_object"):
            self.server_certificate = tls.getpeercert(binary_form=True)
            self._scheme = b"https"

    def data_received(self, data: bytes) -> None:
        self._heard_at = monotonic()
        self._heard.set()
        self._unread += data
        if self._has_sent_preface:
            self._advance()

    def eof_received(self) -> None:
        self._fail(EOFError())

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail(exc or EOFError())

    async def handshake(self) -> None:
        """Send HTTP/2's connection preface, and wait for the server's SETTINGS. Raises OSError or EOFError."""
        self._h2.initiate_connection()
        self._h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES, SettingCodes.ENABLE_PUSH: 0})
        self._h2.increment_flow_control_window(WINDOW_BYTES)
        self._has_sent_preface = True
        self._read_frames()  # what a server has sent before it hung up tells more than the connection's end
        self._advance()
        while not self._has_settings:
            if self._failure is not None:
                raise self._failure
            self._heard.clear()
            await self._heard.wait()

    async def serve(self, on_goaway: Callable[[], None]) -> None:
        """Wait until the connection ends, which raises OSError or EOFError.

        `on_goaway` is called once. It may end the connection by raising OSError.
        """
        self._on_goaway = on_goaway
        await self._failed.wait()
        assert self._failure is not None
        raise self._failure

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
        while self._options.keepalive_seconds and not self.has_ended:
            if (left := self._heard_at + interval - monotonic()) > 0:
                await asyncio.sleep(left)
                continue
            self._h2.update_settings({})
            self._advance_soon()
            self._heard.clear()
            uploading = sum(call.unconfirmed_bytes for call in self._calls.values())
            try:
                async with asyncio.timeout(timeout + uploading / UPLOAD_BYTES_PER_SECOND_MIN):
                    await self._heard.wait()
            except TimeoutError:
                raise TimeoutError("does not respond to pings") from None

    def end(self) -> None:
        """Close the connection, and end its calls. Each unary call has got its outcome when this returns."""
        self.close()
        self.has_ended = True
        for call in self._calls.values():
            call.end(errors.ConnectionLost())
        self._settle_calls()

    def close(self) -> None:
        if self._pid != os.getpid() or self._transport.is_closing():
            return
        with suppress(OSError):  # a forked child has a copy of the descriptor, which would keep the connection open
            self._transport.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
        self._transport.abort()

    @asynccontextmanager
    async def call(self, path: str, metadata: Metadata, *, limited: bool = True) -> AsyncIterator[Stream]:
        """Start a streaming call. The end of the block cancels it, unless it is complete.

        With `limited`, the user's size limits apply.
        """
        call = Stream(self, path, metadata, self._options if limited else _UNLIMITED)
        self._enqueue(call)
        try:
            yield call
        finally:
            self.release(call)

    def start_unary(
        self, path: str, request: bytes, metadata: Metadata, done: Callable[[Outcome], None], *, limited: bool = True
    ) -> Unary:
        """Send one request, and later call `done` with its response or its error. release() cancels the call.

        With `limited`, the user's size limits for requests and responses apply. Raises RequestTooLarge.
        """
        call = Unary(self, path, metadata, self._options if limited else _UNLIMITED, request, done)
        self._slots_of(call).request(call)
        return call

    async def unary(self, path: str, request: bytes, metadata: Metadata, *, limited: bool = True) -> bytes:
        """Call start_unary(), and wait for the response. Raises KvorumError."""
        outcomes = asyncio.Queue[Outcome]()
        call = self.start_unary(path, request, metadata, outcomes.put_nowait, limited=limited)
        try:
            outcome = await outcomes.get()
        finally:
            self.release(call)
        if isinstance(outcome, errors.KvorumError):
            raise outcome
        return outcome

    def release(self, call: Call) -> None:
        """Forget a call, and cancel it unless it is complete. It is not notified any more. This may be repeated."""
        self._waiting.pop(call, None)
        self._blocked.pop(call, None)
        self._changed.pop(call, None)
        if self._calls.pop(call.id, None) is not None and not call.is_closed:
            with suppress(ProtocolError):  # the stream or the connection has ended
                self._h2.reset_stream(call.id, ErrorCodes.CANCEL)
        self._slots_of(call).release(call)
        self._advance_soon()

    def write(self, call: Call) -> None:
        """Send as much of a call's unsent data as flow control allows. The rest follows when it can."""
        if call.id not in self._calls:
            return
        while call.unsent and not call.has_ended:
            room = min(self._h2.local_flow_control_window(call.id), self._h2.max_outbound_frame_size)
            if room <= 0:
                self._blocked[call] = None
                break
            is_rest = len(call.unsent) <= room
            self._h2.send_data(call.id, bytes(call.unsent[:room]), end_stream=is_rest and call.has_last_request)
            call.unsent = _NOTHING if is_rest else call.unsent[room:]  # an empty slice would keep the data
            call.may_be_processed |= is_rest
        self._advance_soon()

    def reopen_window(self, call: Call, count: int) -> None:
        with suppress(ProtocolError, KeyError):  # the stream has ended
            self._h2.increment_flow_control_window(count, call.id)
        self._advance_soon()

    def mark_changed(self, call: Call) -> None:
        """Make the next _advance() notify the call."""
        self._changed[call] = None
        self._advance_soon()

    def _slots_of(self, call: Call) -> Slots[Call]:
        return self._control_slots if call.path in _CONTROL_PATHS else self._slots

    def _enqueue(self, call: Call) -> None:
        self._waiting[call] = None
        self._advance_soon()

    def _advance_soon(self) -> None:
        if not self._is_advance_due:
            self._is_advance_due = True
            self._loop.call_soon(self._advance)

    def _advance(self) -> None:
        """Handle the frames that have arrived, act on all changes of the calls, and write the resulting frames."""
        self._is_advance_due = True  # this run covers the changes that it causes
        try:
            self._read_frames()
            self._resume_writes()
            self._settle_calls()
            if (data := self._h2.data_to_send()) and not self._transport.is_closing():
                self._transport.write(data)
        except Exception as error:  # serve() raises it, whereas the event loop would only log it
            self._fail(error)
        finally:
            self._is_advance_due = False

    def _fail(self, error: Exception) -> None:
        """End the connection, and make handshake() or serve() raise the first error."""
        if self._failure is None:
            self._failure = error
            self._failed.set()
            self._heard.set()
        self.end()

    def _resume_writes(self) -> None:
        blocked, self._blocked = self._blocked, {}
        for call in blocked:
            self.write(call)
            if not call.unsent:
                self.mark_changed(call)

    def _settle_calls(self) -> None:
        """Notify the changed calls, and open or fail the waiting ones, until neither is left to do."""
        while True:
            if self._changed:
                self._changed.popitem(last=False)[0].notify()
            elif not self._waiting:
                return
            elif not self.takes_calls or self._transport.is_closing():
                self._waiting.popitem(last=False)[0].end(Unprocessed())
            elif len(self._calls) < self._h2.remote_settings.max_concurrent_streams:
                self._open(self._waiting.popitem(last=False)[0])
            else:
                return

    def _open(self, call: Call) -> None:
        """Give a call its stream, and send its headers and its first requests."""
        call.id = self.accepted_id = self._h2.get_next_available_stream_id()
        self._calls[call.id] = call
        target = (b":scheme", self._scheme), (b":authority", self._authority), (b":path", call.path.encode())
        self._h2.send_headers(call.id, [(b":method", b"POST"), *target, *_HEADERS, *call.metadata])
        call.start()
        if call.id >= STREAM_ID_MAX:  # the stream IDs are used up, so later calls need a new connection
            self._go_away(call.id)

    def _read_frames(self) -> None:
        """Handle the complete frames that have arrived. Raises OSError."""
        unread = self._unread
        if len(unread) < _FRAME_HEADER_BYTES:
            return
        # A frame begins with three bytes of length and one of type. No real SETTINGS frame has 64 KiB or more.
        if not self._has_settings and (unread[0] or unread[3] != _SETTINGS):
            raise NotHttp2("does not speak gRPC")
        while len(unread) >= (size := _FRAME_HEADER_BYTES + int.from_bytes(unread[:3])):
            self._handle(bytes(unread[:size]))
            del unread[:size]
            self._has_settings = True
        # Reopen the connection's window whenever a quarter of it is used.
        if (used := WINDOW_BYTES - self._h2.inbound_flow_control_window) >= WINDOW_BYTES // 4:
            self._h2.increment_flow_control_window(used)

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
            self._on_goaway()
