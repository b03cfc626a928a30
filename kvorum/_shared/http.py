"""The HTTP server for the metrics of a node and of the backup agent: the standard library's, with resource limits.

The standard server reads a request head of up to 100 lines of 64 KiB without a timeout, and starts a thread for each
connection. This one reads the head first, limited in size and time, and closes the oldest connection when too many are
open. Each connection serves one request (HTTP/1.0), so none stays idle.
"""

from __future__ import annotations

import io
import socket
import sys
import threading
import time
import traceback
from abc import ABC, abstractmethod
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

HEAD_BYTES_MAX = 16 << 10
SEND_SECONDS_MAX = 5.0
"""The timeout for sending a response to a client that does not read."""

Response = tuple[int, list[tuple[str, str]], bytes]
"""An HTTP response: the status, the headers other than Content-Length, and the body."""


class LimitedServer(ThreadingHTTPServer, ABC):
    """An HTTP server on the socket `listener`. `head_seconds` limits the handshake and the request head together."""

    def __init__(self, listener: socket.socket, connections_max: int, head_seconds: float) -> None:
        super().__init__(("", 0), _Handler, bind_and_activate=False)
        self.socket.close()
        self.socket = listener
        self.connections_max = connections_max
        self.head_seconds = head_seconds
        self._open: dict[int, socket.socket] = {}  # oldest first
        self._lock = threading.Lock()

    @abstractmethod
    def respond(self, method: str, path: str) -> Response: ...

    def handshake(self, connection: Any, host: str) -> bool:
        """Prepare a connection, in its own thread. Returns False to close it."""
        return True

    def log_debug(self, text: str) -> None:
        """Report a request or a client's failure. Silent by default."""

    def log_error(self, text: str) -> None:
        print(text, file=sys.stderr)

    def evict(self, oldest: socket.socket) -> None:
        try:
            # Not a TLS socket's shutdown: another thread may be using its TLS state.
            socket.socket.shutdown(oldest, socket.SHUT_RDWR)
        except OSError as error:
            self.log_debug(f"http: the oldest connection was closed already: {error.strerror}")

    def process_request(self, request: Any, client_address: Any) -> None:
        with self._lock:
            self._open[id(request)] = request
            too_many = len(self._open) > self.connections_max
            oldest = next(iter(self._open.values()))
        if too_many:
            self.evict(oldest)
        super().process_request(request, client_address)

    def shutdown_request(self, request: Any) -> None:
        with self._lock:
            self._open.pop(id(request), None)
        super().shutdown_request(request)

    def handle_error(self, request: Any, client_address: Any) -> None:
        error = sys.exception()
        if isinstance(error, OSError):  # the client disconnected, was too slow, or has no valid certificate
            self.log_debug(f"http {client_address[0]}: {error}")
        else:
            self.log_error(f"metrics port: request from {client_address[0]} failed:\n{traceback.format_exc()}")


class _Handler(BaseHTTPRequestHandler):
    server: LimitedServer
    server_version = "kvorum"
    sys_version = ""

    def handle(self) -> None:
        deadline = time.monotonic() + self.server.head_seconds
        self.connection.settimeout(self.server.head_seconds)
        if not self.server.handshake(self.connection, self.client_address[0]):
            return
        if head := _read_head(self.connection, deadline):
            self.rfile = io.BytesIO(head)
            self.connection.settimeout(SEND_SECONDS_MAX)
            self.handle_one_request()

    def _respond(self) -> None:
        status, headers, body = self.server.respond(self.command, self.path)
        self.send_response(status)
        for name, value in (*headers, ("Content-Length", str(len(body)))):
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_GET = _respond
    do_HEAD = _respond
    do_POST = _respond
    do_PUT = _respond
    do_DELETE = _respond
    do_PATCH = _respond
    do_OPTIONS = _respond

    def log_message(self, format: str, *args: Any) -> None:
        self.server.log_debug(f"http {self.client_address[0]}: {format % args}")


def _read_head(connection: socket.socket, deadline: float) -> bytes | None:
    """Read the request head. Raises TimeoutError if the deadline passes during a read.

    Returns None if the head is truncated, is a ZeroMQ greeting, exceeds the limit (the client then gets 431), or if the
    deadline passes between two reads.
    """
    head = b""
    while b"\r\n\r\n" not in head and b"\n\n" not in head:
        left = deadline - time.monotonic()
        if left <= 0:
            return None
        if len(head) >= HEAD_BYTES_MAX:
            connection.settimeout(SEND_SECONDS_MAX)
            connection.sendall(b"HTTP/1.0 431 Request Header Fields Too Large\r\nContent-Length: 0\r\n\r\n")
            return None
        connection.settimeout(left)
        chunk = connection.recv(4096)
        head += chunk
        if not chunk or head.startswith(b"\xff"):  # a ZeroMQ greeting never ends in an empty line
            return None
    return head
