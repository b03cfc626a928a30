"""Finds out whether a URL serves etcd's gRPC API now, so that `migrate` can say at once why it does not.

The probe reads the empty key, which etcd refuses, and carries no password or token. No failure is final: etcd's
HTTP-only ports close a connection that begins with HTTP/2, but so does a proxy during an outage.
"""

from __future__ import annotations

import socket
import ssl
from contextlib import ExitStack
from io import BufferedReader

from h2 import events
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError

from kvorum import errors
from kvorum._connections.resolver import Rotation, addresses_of, race
from kvorum.ctl.migration.urls import Url
from kvorum.errors import Code
from kvorum.wire import METHODS, Method

_REMEDY = "use one of etcd's --listen-client-urls"
_FRAME_HEADER_BYTES = 9
_SETTINGS_FRAME = b"\x04"
_EMPTY_MESSAGE = bytes(5)
_OUTAGE_STATUSES = (b"429", b"502", b"503", b"504")
"""The HTTP statuses that gRPC maps to UNAVAILABLE."""


def require_grpc(url: Url, seconds: float) -> None:
    """Raise Unavailable or Ambiguous unless an address of the URL serves gRPC. `seconds` limits each wait."""
    try:
        addresses = addresses_of(url.host, url.port)
    except (OSError, ValueError) as error:
        raise url.failure(error) from None
    race(Rotation(), addresses, lambda address: _require_grpc_at(url, address, seconds))


def _require_grpc_at(url: Url, address: str, seconds: float) -> None:
    try:
        with socket.create_connection((address, url.port), seconds) as line:
            try:
                headers = _ask(url, line)
            except ssl.SSLCertVerificationError:
                raise
            except (ConnectionError, ssl.SSLError) as error:
                raise errors.Unavailable(f"{url.failure(error).text}. If it serves no gRPC, {_REMEDY}") from None
    except (OSError, ProtocolError, ValueError) as error:  # ValueError: the host's name
        raise url.failure(error) from None
    if not _is_grpc(url, headers):
        raise errors.Unavailable(f"{url.address} serves no gRPC: {_REMEDY}")


def _ask(url: Url, line: socket.socket) -> dict[bytes, bytes]:
    """Send the probe, and return the headers of the response. They are empty if the server does not speak HTTP/2."""
    with ExitStack() as stack:
        if url.scheme == "https":
            context = url.context()
            context.set_alpn_protocols(["h2"])
            line = stack.enter_context(context.wrap_socket(line, server_hostname=url.host))
        connection = _probe(url)
        line.sendall(connection.data_to_send())
        reader = stack.enter_context(line.makefile("rb"))
        first_header = reader.read(_FRAME_HEADER_BYTES)
        if not first_header:
            raise ConnectionError("the server has closed the connection")
        # An HTTP/2 server begins with a SETTINGS frame. Byte 3 is the frame's type, and byte 0 the highest byte of its
        # length, which is 0 below 64 KiB.
        if first_header[3:4] != _SETTINGS_FRAME or first_header[0]:
            return {}
        connection.receive_data(first_header)
        return _response_headers(connection, line, reader)


def _probe(url: Url) -> H2Connection:
    connection = H2Connection()
    connection.initiate_connection()
    target = {":method": "POST", ":scheme": url.scheme, ":authority": url.address, ":path": METHODS[Method.RANGE].path}
    connection.send_headers(1, [*target.items(), ("content-type", "application/grpc"), ("te", "trailers")])
    connection.send_data(1, _EMPTY_MESSAGE, end_stream=True)
    return connection


def _response_headers(connection: H2Connection, line: socket.socket, reader: BufferedReader) -> dict[bytes, bytes]:
    """Read the headers of the response to the probe. They are empty if the server demands HTTP/1.1."""
    while data := reader.read1():
        for event in connection.receive_data(data):
            if isinstance(event, events.ResponseReceived):
                return dict(event.headers)
            if isinstance(event, events.StreamReset):
                if event.error_code == ErrorCodes.HTTP_1_1_REQUIRED:
                    return {}
                raise ConnectionError(f"the server has reset the call (HTTP/2 error {event.error_code})")
        line.sendall(connection.data_to_send())
    raise ConnectionError("connection lost")


def _is_grpc(url: Url, headers: dict[bytes, bytes]) -> bool:
    """Whether these response headers come from a server that serves etcd's gRPC API. Raises Unavailable if they come
    from a learner, or show a proxy's outage."""
    if b"learner" in headers.get(b"grpc-message", b""):
        raise errors.Unavailable(f"{url.address} is a learner")
    if headers.get(b"content-type", b"").startswith(b"application/grpc"):
        return headers.get(b"grpc-status") != b"%d" % Code.UNIMPLEMENTED  # from a proxy without a route for it
    if (status := headers.get(b":status")) in _OUTAGE_STATUSES:
        raise errors.Unavailable(f"{url.address}: HTTP status {status.decode()}")
    return False
