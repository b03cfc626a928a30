"""WebSockets on the client port, for browsers, which cannot stream a request while reading its response.

    GET /v3/watch, Upgrade: websocket ──▶ Handshake ──101──▶ WebSocket ──▶ the RequestHandler of POST /v3/watch
       each message ──▶ a part of the request body, followed by a newline
       each line of the response ──▶ a text message

This follows etcd's bridge (grpc-websocket-proxy). A WebSocket behaves like a POST to the same path, with two
differences. The body never ends, so calls that wait for its end never get a response. Only headers that a browser can
set are used, and the token is passed as a subprotocol ("Bearer, TOKEN") or a cookie ("token"). After the response, the
socket is closed with code 1000; etcd closes it without a code. wsproto parses the frames.
"""

from __future__ import annotations

import codecs
from collections.abc import Callable, Iterable

from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Ping, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import generate_accept_token

from cluster.gateway.http.handlers import AfterBody, RawConnection, Request, RequestHandler, ResponseWriter
from cluster.serving.pages import JSON, TEXT

Route = Callable[[Request, ResponseWriter], RequestHandler]

_FORWARDED = ("origin", "referer")


def is_requested(request: Request) -> bool:
    """Whether the request asks for a WebSocket."""
    return _has(request, "connection", "upgrade") and _has(request, "upgrade", "websocket")


def _has(request: Request, name: str, token: str) -> bool:
    return token in (part.strip().lower() for part in request.headers.get(name, "").split(","))


class Handshake:
    """Responds to the upgrade request with status 101 or an error.

    route: returns the handler for the equivalent POST request.
    """

    endless = False

    def __init__(self, request: Request, response: ResponseWriter, route: Route) -> None:
        self._request = request
        self._response = response
        self._route = route

    def __len__(self) -> int:
        return 0

    def data(self, chunk: bytes) -> None: ...
    def blocked(self, blocked: bool) -> None: ...
    def on_disconnect(self) -> None: ...
    def on_stop(self) -> None: ...

    def end(self) -> None:
        headers = self._request.headers
        key = self._request.headers.get("sec-websocket-key", "")
        if self._request.method != "GET":
            self._refuse(405, b"Method Not Allowed\n")
        elif "13" not in (part.strip() for part in headers.get("sec-websocket-version", "").split(",")) or not key:
            self._refuse(400, b"Bad Request\n")
        else:
            accept = generate_accept_token(key.encode("latin-1")).decode()
            fields = [("Upgrade", "websocket"), ("Connection", "Upgrade"), ("Sec-WebSocket-Accept", accept)]
            if headers.get("sec-websocket-protocol", "").startswith("Bearer"):
                fields.append(("Sec-WebSocket-Protocol", "Bearer"))
            self._response.switch(
                fields, lambda connection: WebSocket(connection, _bridged(self._request), self._route)
            )

    def _refuse(self, status: int, text: bytes) -> None:
        self._response.respond(
            status, text, TEXT, [("Sec-WebSocket-Version", "13"), ("X-Content-Type-Options", "nosniff")]
        )


def _bridged(request: Request) -> Request:
    """The POST request that a WebSocket stands for, with the token from its subprotocol or cookie."""
    headers = {name: request.headers[name] for name in _FORWARDED if name in request.headers}
    if "sec-websocket-protocol" in request.headers:
        headers["authorization"] = request.headers["sec-websocket-protocol"].replace("Bearer,", "Bearer", 1)
    token = _cookie(request.headers.get("cookie", ""), "token")
    if token is not None:
        headers["authorization"] = f"Bearer {token}"
    return Request("POST", request.target, headers, request.secure, request.connection)


def _cookie(header: str, wanted: str) -> str | None:
    """The value of the first cookie with this name. http.cookies takes quadratic time for some malformed headers."""
    for cookie in header.split(";"):
        name, equals, value = cookie.partition("=")
        if equals and name.strip() == wanted:
            return value.strip().strip('"')
    return None


class WebSocket:
    """An open WebSocket: the handler of its connection's bytes, and the response writer of the POST request."""

    endless = True

    def __init__(self, connection: RawConnection, request: Request, route: Route) -> None:
        self._connection = connection
        self._protocol = Connection(ConnectionType.SERVER)
        self._ended = False
        self._is_last = False  # whether the socket is closed after the current line
        self._rest = 0  # bytes still to write of the current line
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._handler = route(request, self)
        # Such a handler only sends an error at the end of the body, which a WebSocket never reaches.
        if isinstance(self._handler, AfterBody):
            self._handler.end()

    # ---- input

    def __len__(self) -> int:
        return len(self._handler)

    def data(self, chunk: bytes) -> None:
        if self._ended:
            return
        self._protocol.receive_data(chunk)
        for event in self._protocol.events():
            if isinstance(event, TextMessage):
                self._feed(event.data.encode(), last=event.message_finished)
            elif isinstance(event, BytesMessage):
                self._feed(bytes(event.data), last=event.message_finished)
            elif isinstance(event, Ping):
                self._connection.write(self._protocol.send(event.response()))
            elif isinstance(event, CloseConnection):  # from the client, or made by wsproto for an invalid frame
                self._close(event.response())
            if self._ended:
                return

    def _feed(self, part: bytes, *, last: bool) -> None:
        self._handler.data(part + b"\n" if last else part)

    def end(self) -> None:
        """Do nothing. A WebSocket's body never ends, because a half-close closes the connection."""

    def blocked(self, blocked: bool) -> None:
        self._handler.blocked(blocked)

    def on_disconnect(self) -> None:
        self._ended = True
        self._handler.on_disconnect()

    def on_stop(self) -> None:
        self._handler.on_stop()

    # ---- output

    def respond(
        self, status: int, body: bytes, content_type: str = JSON, headers: Iterable[tuple[str, str]] = (), rest: int = 0
    ) -> None:
        self._is_last = True
        self.chunk(body, rest)

    def start(self, headers: Iterable[tuple[str, str]] = ()) -> None: ...

    def chunk(self, body: bytes, rest: int = 0) -> None:
        self._rest = len(body) + rest
        self.write(body)

    def write(self, part: bytes) -> None:
        """Send a part of the current line, as a fragment of the line's text message."""
        self._rest -= len(part)
        if part and not self._ended:
            text = self._decoder.decode(part, final=not self._rest)
            message = TextMessage(data=text if self._rest else text.removesuffix("\n"), message_finished=not self._rest)
            self._connection.write(self._protocol.send(message))
        if self._is_last and not self._rest:
            self.finish()

    def finish(self) -> None:
        if not self._ended:
            self._close(CloseConnection(code=CloseReason.NORMAL_CLOSURE))

    def switch(self, headers: Iterable[tuple[str, str]], handler: Callable[[RawConnection], RequestHandler]) -> None:
        raise AssertionError("a WebSocket cannot be upgraded again")

    def _close(self, event: CloseConnection) -> None:
        self._ended = True
        self._connection.write(self._protocol.send(event))
        self._connection.close()
