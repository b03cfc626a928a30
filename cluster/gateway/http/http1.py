"""HTTP/1.1 on the client port. The edge does the socket I/O; this module parses requests and enforces limits.

    edge ──bytes──▶ Connections ──the head of a request──▶ route() ──▶ a RequestHandler: gets the body, and its end
         ◀─bytes───            ◀── ResponseWriter.respond(), or start(), chunk() and finish()

h11 does the parsing, in slices, as a job for each connection (cluster/gateway/jobs.py). The requests of a connection
are served one at a time, in order. The next request starts only while the client is reading responses, and
PIPELINED_BYTES_MAX limits the read-ahead. A request head is limited to HEAD_BYTES_MAX, as in etcd, and must arrive
within HEAD_SECONDS. The RequestHandler limits the size of the body, which must arrive within BODY_SECONDS. When all
pending requests together exceed SIZES.arriving, the largest incomplete one is rejected. An invalid request gets an
error status and its connection is closed; other connections are unaffected.

A client that has closed its socket looks like one that has only finished sending. If its response takes longer than
PROBE_SECONDS, it is sent "100 Continue". A closed socket then resets the connection, which cancels the call.

The *edge* is the gateway's C code for I/O with clients. A handler is `endless` if its response is an open-ended stream,
such as a watch. Its request body can then be one too.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable
from email.utils import formatdate
from http import HTTPStatus

import h11

from cluster.gateway.http.access import Access
from cluster.gateway.http.handlers import Headers, RawConnection, Request, RequestHandler, Route
from cluster.gateway.jobs import Jobs
from cluster.runtime import log
from cluster.serving.pages import JSON, TEXT
from native import edge
from storage.sizes.memory import SIZES

HEAD_BYTES_MAX = 1 << 20
PIPELINED_BYTES_MAX = 64 << 10
"""The most bytes of a connection that may wait for the parser. Above this, the connection is not read."""
SLICE_BYTES = 512
"""How many bytes of input the parser is given at once."""
BODY_SLICE_BYTES = 16 << 10
"""How many bytes the parser is given at once while it reads a body that is only buffered, which is cheap."""
STEP_EVENTS = 6
"""The most input slices and parser events that one step handles. This is enough for a small request."""
HEAD_SECONDS = 5.0
BODY_SECONDS = 60.0
PROBE_SECONDS = 0.35
STALLED_SECONDS = 5.0
"""A stop does not wait for the end of a stream whose output has been backed up for this long.

A client that reads steadily can also take seconds to empty the kernel's buffer, and only that counts as progress.
"""


class _Response:
    """The ResponseWriter for one HTTP/1.1 request."""

    def __init__(self, connection: _Connection, request: Request) -> None:
        self._connection: _Connection | None = connection
        self._head_only = request.method == "HEAD"
        self._cors = connection.connections.access.cors(request.headers)
        self.started = False  # whether a streaming response has started
        self._rest = 0  # bytes still to write of the body or of the current chunk

    def respond(
        self, status: int, body: bytes, content_type: str = JSON, headers: Iterable[tuple[str, str]] = (), rest: int = 0
    ) -> None:
        kind = [("Content-Type", content_type)] if content_type else []
        fields = [*self._cors, *kind, *headers, ("Date", _date()), ("Content-Length", str(len(body) + rest))]
        if self._connection is not None:
            self._connection.send(self._head(status, fields), h11.Data(data=b"" if self._head_only else body))
            self._rest = rest
            if not rest:
                self.finish()

    def start(self, headers: Iterable[tuple[str, str]] = ()) -> None:
        if self._connection is not None:
            kind = ("Content-Type", JSON)
            chunked = ("Transfer-Encoding", "chunked")
            fields = [*self._cors, kind, *headers, ("Date", _date()), chunked]
            self._connection.send(self._head(200, fields))
            self.started = True

    def chunk(self, body: bytes, rest: int = 0) -> None:
        """Begin a chunk with `body`. `rest` more bytes of it follow through `write`.

        The framing is written here, because h11 cannot send a chunk in parts, and keeps no state about chunks.
        """
        if self._connection is not None and body:
            self._rest = rest
            if self._connection.is_http_1_1:
                body = b"%x\r\n%b%b" % (len(body) + rest, body, b"" if rest else b"\r\n")
            self._connection.write(body)

    def write(self, part: bytes) -> None:
        if self._connection is None:
            return
        self._rest -= len(part)
        if self.started:
            self._connection.write(part + b"\r\n" if not self._rest and self._connection.is_http_1_1 else part)
        else:
            self._connection.send(h11.Data(data=part))
            if not self._rest:
                self.finish()

    def finish(self) -> None:
        if self._connection is not None:
            connection = self._connection
            self._connection = None
            connection.send(h11.EndOfMessage())
            connection.finished()

    def switch(self, headers: Iterable[tuple[str, str]], handler: Callable[[RawConnection], RequestHandler]) -> None:
        if self._connection is not None:
            connection = self._connection
            self._connection = None
            connection.send(
                h11.InformationalResponse(status_code=101, headers=[*headers], reason="Switching Protocols")
            )
            connection.upgrade(handler)

    def abandon(self) -> None:
        self._connection = None

    def _head(self, status: int, fields: Headers) -> h11.Response:
        connection = self._connection
        if connection is not None and not connection.complete:
            fields = [*fields, ("Connection", "close")]  # the rest of the body will not be read
        try:
            reason = HTTPStatus(status).phrase
        except ValueError:
            reason = "Client Closed Request" if status == 499 else ""
        return h11.Response(status_code=status, headers=fields, reason=reason)


class _Connection:
    """One HTTP/1.1 connection: its parser, its unparsed input and its current request."""

    def __init__(self, connections: Connections, id: int, *, secure: bool) -> None:
        self.connections = connections
        self.id = id
        self.secure = secure
        self.http = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        self.response: _Response | None = None
        self.handler: RequestHandler | None = None
        self.held = 0  # buffered bytes of pending requests
        self.blocked = False
        self.blocked_at = 0.0  # the time at which `blocked` last changed
        self.paused = False
        self.closing = False
        self.upgraded = False  # the connection carries another protocol
        self.is_http_1_1 = False  # whether the current request uses HTTP/1.1
        self.received = 0  # the number of BYTES events
        self.idle_at = 0  # the value of `received` when IDLE was last sent to the edge
        self.input: deque[bytes] = deque()  # not given to the parser yet; b"" is the end
        self.unparsed = 0  # the bytes left in `input`
        self._taken = 0  # the bytes already taken of the first item of `input`
        self.job = connections.jobs.new(id, self._step)

    # ---- input

    def receive(self, data: bytes) -> None:
        self.received += 1
        if self.closing:
            return
        if self.received == 1 and data.startswith(b"\xff"):  # a ZeroMQ greeting never ends in a newline
            self.close()  # a kvorum client then looks up the native port over HTTP
            return
        self.input.append(data)
        self.unparsed += len(data)
        self.change_held(len(data))
        self.job.wake()

    def _step(self) -> bool:
        more = self._parse()
        if not self.closing:
            self._limit()
        if not self.closing and not self.upgraded:
            self.connections.update_deadlines(self)
        return more and not self.closing

    def _slice(self, size: int) -> bytes:
        """Remove and return up to `size` bytes of the unparsed input."""
        first = self.input[0]
        data = first[self._taken : self._taken + size]
        self._taken += len(data)
        self.unparsed -= len(data)
        if self._taken == len(first):
            self.input.popleft()
            self._taken = 0
        return data

    def _limit(self) -> None:
        """Enforce the limits on buffered input, by rejecting a request, pausing the connection or closing it."""
        # All connections together hold too much, and this one contributes.
        if self.connections.held > SIZES.arriving and self.held:
            if self.upgraded:
                self.connections.report_limit()
                self.close()
            elif self.unfinished and not self.unparsed:
                self.connections.refuse_largest(self)
        if self.closing:
            return
        # Limit this connection's read-ahead. It includes the parser's buffer while that waits for a response.
        if self.unparsed + (len(self.http.trailing_data[0]) if self._is_waiting else 0) <= PIPELINED_BYTES_MAX:
            self._pause(False)
        elif self.response is not None and self.response.started and self.complete:
            self.close()  # the response is open-ended, so these requests would never be served
        else:
            self._pause(True)

    def _pause(self, paused: bool) -> None:
        if paused != self.paused:
            self.paused = paused
            self.connections.to_edge(edge.PAUSE if paused else edge.RESUME, self.id)

    @property
    def complete(self) -> bool:
        """Whether the whole request has been read. The next request starts after the response to this one."""
        return self.http.their_state not in (h11.IDLE, h11.SEND_BODY)

    @property
    def unfinished(self) -> bool:
        """Whether the current request has not been read completely."""
        return self.response is None or not self.complete

    def change_held(self, more: int) -> None:
        self.held += more
        self.connections.held += more

    def _parse(self) -> bool:
        """Handle some of the input, as far as the connection's state allows. Returns whether there can be more."""
        try:
            for _ in range(STEP_EVENTS):
                if self.upgraded:
                    return self._pass_upgraded()
                if self.closing:
                    return False
                if self._is_waiting:
                    self._check_end()
                    return False
                event = self.http.next_event()
                if event is not h11.NEED_DATA:
                    self._handle(event)
                elif self.input:
                    self._feed()
                else:
                    self._need_data()
                    return False
        except h11.RemoteProtocolError as error:
            self.refuse(error.error_status_hint)
        return True

    def _feed(self) -> None:
        collects = self.handler is not None and not self.handler.endless
        data = self._slice(BODY_SLICE_BYTES if collects else SLICE_BYTES)
        # Empty data means that the client has closed its sending side, which ends a stream.
        if data or not self._is_streaming:
            self.http.receive_data(data)
        else:
            self.close()

    def _handle(self, event: object) -> None:
        if isinstance(event, h11.Request):
            self._begin(event)
        elif isinstance(event, h11.Data):
            if self.handler is not None:
                self.handler.data(bytes(event.data))
            if self.handler is not None and self.handler.endless:
                self.change_held(len(self.handler) + self.unparsed - self.held)
        elif isinstance(event, h11.EndOfMessage):
            if self.handler is not None:
                self.handler.end()
        else:
            self.close()

    def _pass_upgraded(self) -> bool:
        """Give one slice of input to the upgraded protocol's handler. Returns whether input remains."""
        if self.input and self.handler is not None:
            if data := self._slice(SLICE_BYTES):
                self.handler.data(data)
            else:
                self.close()
        if self.handler is not None:
            self.change_held(len(self.handler) + self.unparsed - self.held)
        return bool(self.input)

    def _need_data(self) -> None:
        if self.http.they_are_waiting_for_100_continue and self.response is not None and not self.response.started:
            self.send_continue()

    def send_continue(self) -> None:
        if self.is_http_1_1 and self.http.our_state is h11.SEND_RESPONSE and not self.closing:
            self.send(h11.InformationalResponse(status_code=100, headers=[], reason="Continue"))

    def _begin(self, event: h11.Request) -> None:
        headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in event.headers}
        request = Request(event.method.decode("ascii"), event.target.decode("latin-1"), headers, self.secure, self.id)
        self.is_http_1_1 = event.http_version >= b"1.1"
        self.response = response = _Response(self, request)
        handler = self.connections.route(request, response)
        if self.response is response:  # otherwise routing has already ended the request
            self.handler = handler

    @property
    def _is_waiting(self) -> bool:
        """Whether the parser must wait for a response to be written."""
        return not self.upgraded and (self.blocked if self.response is None else self.complete)

    @property
    def _is_streaming(self) -> bool:
        return self.response is not None and (
            self.response.started or (self.handler is not None and self.handler.endless)
        )

    def _check_end(self) -> None:
        """Handle a client that has closed its sending side while its response is pending.

        During a stream, the connection is closed, because a client that still wanted the stream would not do that.
        Otherwise a later "100 Continue" tests whether the client is still there.
        """
        if self.input and not self.input[-1] and self.response is not None:
            if self._is_streaming:
                self.close()
            else:
                self.connections.probe_later(self.id)

    # ---- output

    def send(self, *events: h11.Event) -> None:
        try:
            self.connections.to_edge(edge.WRITE, self.id, b"".join([self.http.send(event) or b"" for event in events]))
        except h11.LocalProtocolError as error:
            raise AssertionError(f"invalid HTTP response: {error}") from error

    def write(self, data: bytes) -> None:
        self.connections.to_edge(edge.WRITE, self.id, data)

    def upgrade(self, handler: Callable[[RawConnection], RequestHandler]) -> None:
        """Switch the connection to another protocol. `handler` creates the object that gets all further input,
        including what the HTTP parser has already buffered."""
        pipelined = self.http.trailing_data[0]
        self.response = None
        self.upgraded = True
        self.connections.clear_deadlines(self.id)
        new_handler = handler(self)
        if self.closing:
            new_handler.on_disconnect()
            return
        self.handler = new_handler
        if pipelined:
            new_handler.data(pipelined)
        if self.connections.draining:
            new_handler.on_stop()
        self.job.wake()

    def finished(self) -> None:
        """Prepare for the next request after a complete response, or close the connection if it cannot be reused."""
        self.response = None
        self.handler = None
        if self.connections.draining or self.http.our_state is not h11.DONE or self.http.their_state is not h11.DONE:
            self.close()
            return
        self.http.start_next_cycle()
        self.change_held(len(self.http.trailing_data[0]) + self.unparsed - self.held)
        self.connections.clear_deadlines(self.id)
        if self.held or self.input:
            self.job.wake()
        else:
            self.connections.update_deadlines(self)

    def refuse(self, status: int) -> None:
        """Send an error status, unless the response has already started, and close the connection."""
        if not self.closing and self.http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            phrase = f"{status} {HTTPStatus(status).phrase}"
            fields = [("Content-Type", TEXT), ("Connection", "close"), ("Content-Length", str(len(phrase)))]
            response = h11.Response(status_code=status, headers=fields, reason=HTTPStatus(status).phrase)
            self.send(response, h11.Data(data=phrase.encode()), h11.EndOfMessage())
        self.close()

    def close(self) -> None:
        if not self.closing:
            self.lost()
            self.connections.to_edge(edge.CLOSE, self.id)

    def lost(self) -> None:
        """Release the state of a connection that is closed, or will be once its output is flushed."""
        self.closing = True
        self.job.end()
        self.input.clear()
        self.change_held(-self.held)
        response = self.response
        handler = self.handler
        self.response = None
        self.handler = None
        if response is not None:
            response.abandon()
        if handler is not None:
            handler.on_disconnect()


class Connections:
    """All HTTP/1.1 connections.

    to_edge: sends a record to the edge: kind, connection, payload.
    route: returns the handler for a request whose head has arrived.
    """

    def __init__(
        self,
        to_edge: Callable[..., None],
        jobs: Jobs,
        route: Route,
        tick_seconds: float,
        access: Access,
        on_refusal: Callable[[], None],
    ) -> None:
        self.to_edge = to_edge
        self.jobs = jobs
        self.route = route
        self.access = access
        self.held = 0
        self._on_refusal = on_refusal
        self._limit_warnings = log.RateLimited(60.0)
        self.draining = False
        self._tick_seconds = tick_seconds
        self._ticks = 0
        self._all: dict[int, _Connection] = {}
        # Connections with an incomplete head or body, and the tick at which they time out; earliest first.
        self._head_deadlines: dict[int, int] = {}
        self._body_deadlines: dict[int, int] = {}
        self._probes: dict[int, int] = {}  # half-closed connections that wait for a response

    def __len__(self) -> int:
        return len(self._all)

    def event(self, id: int, kind: int, data: bytes) -> None:
        """Handle an event that the edge reports for an HTTP/1.1 connection, and ignore those of other connections.

        A TLS connection is added at its OPENED event. A plain one gets no such event, and is added with its first
        bytes.
        """
        if kind == edge.BYTES:
            connection = self._all.get(id)
            if connection is None:
                connection = self._all[id] = _Connection(self, id, secure=False)
            connection.receive(data)
            return
        if kind == edge.OPENED:
            self._all[id] = _Connection(self, id, secure=True)
            return
        connection = self._all.get(id)
        if connection is None:
            return
        if kind == edge.CLOSED:
            del self._all[id]
            self.clear_deadlines(id)
            if not connection.closing:
                connection.lost()
        elif kind == edge.HALF_CLOSED:
            connection.receive(b"")
        elif kind in (edge.BLOCKED, edge.WRITABLE):
            connection.blocked = kind == edge.BLOCKED
            connection.blocked_at = self.jobs.now
            if connection.handler is not None:
                connection.handler.blocked(connection.blocked)
            if not connection.blocked and not connection.closing:
                connection.job.wake()

    def clear_deadlines(self, id: int) -> None:
        self._head_deadlines.pop(id, None)
        self._body_deadlines.pop(id, None)
        self._probes.pop(id, None)

    def probe_later(self, id: int) -> None:
        self._probes.setdefault(id, self._ticks + max(1, int(PROBE_SECONDS / self._tick_seconds)))

    def refuse_largest(self, newest: _Connection) -> None:
        """Reject the incomplete request that holds the most bytes, to free memory. In a tie, reject that of `newest`.

        An unauthenticated client could otherwise use up the memory with requests that it never completes.
        """
        unfinished = [one for one in self._all.values() if one.unfinished and not one.closing]
        max(unfinished, key=lambda one: (one.held, one is newest)).refuse(503)
        self.report_limit()

    def report_limit(self) -> None:
        self._on_refusal()
        self._limit_warnings.warn(
            f"client port: pending HTTP/1.1 requests exceed the limit of {SIZES.arriving} bytes; rejected one"
        )

    def drain(self) -> None:
        """Close each connection after its pending response. The dispatcher ends the streams that have begun.

        A stream whose client has stopped reading is closed at once.
        """
        self.draining = True
        for connection in self._all.values():
            is_stalled = connection.blocked and self.jobs.now - connection.blocked_at >= STALLED_SECONDS
            if connection.handler is None or (connection.handler.endless and is_stalled):
                connection.close()
            elif connection.handler.endless:
                connection.handler.on_stop()

    def close_idle(self) -> None:
        """Close the connections that are between two requests."""
        for connection in self._all.values():
            if connection.idle_at == connection.received and connection.response is None:
                connection.close()

    def update_deadlines(self, connection: _Connection) -> None:
        """Update the head and body deadlines, and notify the edge if the connection is idle."""
        state = connection.http.their_state
        handler = connection.handler
        if state is h11.IDLE and not (
            connection.held or connection.closing or connection.idle_at == connection.received
        ):
            connection.idle_at = connection.received
            # The edge may close an idle connection for a new one. It ignores this notice if `received` shows
            # that more input has arrived since.
            self.to_edge(edge.IDLE, connection.id, status=connection.received & 0xFFFF)
        head = state is h11.IDLE and connection.held > 0 and not connection.blocked
        body = state is h11.SEND_BODY and not (handler is not None and handler.endless)
        for incomplete, deadlines, seconds in (
            (head, self._head_deadlines, HEAD_SECONDS),
            (body, self._body_deadlines, BODY_SECONDS),
        ):
            if incomplete and not connection.closing:
                deadlines.setdefault(connection.id, self._ticks + max(1, int(seconds / self._tick_seconds)))
            else:
                deadlines.pop(connection.id, None)

    def tick(self) -> None:
        self._ticks += 1
        for deadlines in (self._head_deadlines, self._body_deadlines, self._probes):
            while deadlines:
                id, by = next(iter(deadlines.items()))
                if by > self._ticks:
                    break
                del deadlines[id]
                if deadlines is self._probes:
                    self._all[id].send_continue()
                else:
                    self._all[id].refuse(408)


_date_cache = [0, ""]


def _date() -> str:
    now = int(time.time())
    if _date_cache[0] != now:
        _date_cache[:] = [now, formatdate(now, usegmt=True)]
    return str(_date_cache[1])
