"""The interfaces between the HTTP protocols (HTTP/1.1, HTTP/2, WebSocket) and the code that handles a request."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol

from cluster.serving.pages import JSON

Headers = list[tuple[str, str]]


class Request(NamedTuple):
    method: str
    target: str  # path and query
    headers: dict[str, str]  # lower-case names
    secure: bool  # over TLS
    connection: int  # the connection's id, from the gateway's C code (native/edge.py)


class RequestHandler(Protocol):
    """Handles one request. `data` is called for each part of the body, then `end`. The handler can respond at any time.

    endless: the response is an open-ended stream, and the request body can be one too.
    """

    endless: bool

    def __len__(self) -> int:
        """The number of body bytes that the handler has buffered."""
        ...

    def data(self, chunk: bytes) -> None: ...
    def end(self) -> None:
        """Handle the end of the request body."""
        ...

    def blocked(self, blocked: bool) -> None:
        """Pause or resume the response, because the client has stopped or resumed reading it."""
        ...

    def on_disconnect(self) -> None:
        """Cancel the request, because its client has disconnected."""
        ...

    def on_stop(self) -> None:
        """Fail the request because the node stops, if its stream has not begun yet.

        A stream that has begun is ended by the Dispatcher instead. Only `endless` handlers get this call.
        """
        ...


class ResponseWriter(Protocol):
    """Writes the response to a request. After the response's end or a disconnect, all calls are ignored."""

    def respond(
        self, status: int, body: bytes, content_type: str = JSON, headers: Iterable[tuple[str, str]] = (), rest: int = 0
    ) -> None:
        """Send a response that is not a stream.

        `body` is the whole body, or its beginning if `rest` more bytes follow through `write`.
        """
        ...

    def start(self, headers: Iterable[tuple[str, str]] = ()) -> None:
        """Start a streaming response with status 200. Its chunks are lines of JSON."""
        ...

    def chunk(self, body: bytes, rest: int = 0) -> None:
        """Send one line of a streaming response, or its beginning if `rest` more bytes follow through `write`."""
        ...

    def write(self, part: bytes) -> None: ...
    def finish(self) -> None: ...
    def switch(self, headers: Iterable[tuple[str, str]], handler: Callable[[RawConnection], RequestHandler]) -> None:
        """Send status 101 and switch protocols: all further bytes go to `handler`.

        Call it only after the request is complete.
        """
        ...


class RawConnection(Protocol):
    """A connection that has been upgraded from HTTP to another protocol."""

    def write(self, data: bytes) -> None: ...
    def close(self) -> None: ...


Route = Callable[[Request, ResponseWriter], RequestHandler]


class AfterBody:
    """Discards the body and responds once it is complete, so that the connection can be reused."""

    endless = False

    def __init__(self, respond: Callable[[], None]) -> None:
        self._respond = respond

    def __len__(self) -> int:
        return 0

    def data(self, chunk: bytes) -> None: ...

    def end(self) -> None:
        self._respond()

    def blocked(self, blocked: bool) -> None: ...
    def on_disconnect(self) -> None: ...
    def on_stop(self) -> None: ...
