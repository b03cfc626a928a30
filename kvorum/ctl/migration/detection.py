"""Finds out whether a URL serves gRPC, or only JSON.

    gRPC? ──responds──▶ gRPC
      └──declined──▶ JSON? ──responds──▶ gRPC? ──declined CONFIRMATIONS times──▶ JSON

A server *declines* gRPC if it responds with something else, or closes the connection before it has spoken HTTP/2, as
etcd's HTTP-only ports do. A proxy closes connections during an outage too, which is why gRPC is tried again once JSON
has shown that the server is up. A refused connection, silence, and a proxy's "unavailable" decide nothing.

The probes read the empty key, which etcd refuses, and carry no password or token.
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
from kvorum.ctl.migration.json_api import confirm_json
from kvorum.ctl.migration.urls import Url
from kvorum.errors import Code
from kvorum.wire import METHODS, Method

CONFIRMATIONS = 3
"""How often a server must decline gRPC after JSON has worked. It is more than once, because a load balancer can
alternate between a dead member and one that works."""

_FRAME_HEADER_BYTES = 9
_SETTINGS_FRAME = b"\x04"
_EMPTY_MESSAGE = bytes(5)
_OUTAGE_STATUSES = (b"429", b"502", b"503", b"504")
"""The HTTP statuses that gRPC maps to UNAVAILABLE."""


def serves_only_json(url: Url, seconds: float) -> bool:
    """Whether the URL serves etcd's JSON API, but no gRPC. `seconds` limits each wait for the server.

    It sets `url.dialed_host` to the IP address that responded. If the host name has several, they are tried in
    rotation, so the next call after a failure tries another member.

    Raises:
      Unavailable, Ambiguous: the URL is of no use now.
      Refused: it serves neither protocol.
    """
    url.dialed_host, is_json = race(url.rotation, _addresses(url), lambda one: _serves_only_json_at(url, one, seconds))
    return is_json


def _serves_only_json_at(url: Url, address: str, seconds: float) -> bool:
    if _serves_grpc_at(url, address, seconds):
        return False
    confirm_json(url.at(address), seconds)
    return not any(_serves_grpc_at(url, address, seconds) for _ in range(CONFIRMATIONS))


def serves_grpc(url: Url, seconds: float) -> bool:
    """Whether the URL serves gRPC; False if the server declines it.
    Raises Unavailable or Ambiguous if the attempt decides nothing."""
    return race(Rotation(), _addresses(url), lambda address: _serves_grpc_at(url, address, seconds))[1]


def _addresses(url: Url) -> list[str]:
    try:
        return addresses_of(url.host, url.port)
    except (OSError, ValueError) as error:
        raise url.failure(error) from None


def _serves_grpc_at(url: Url, address: str, seconds: float) -> bool:
    """Send a gRPC probe to one IP address of the URL. Returns True for a gRPC response, and False if the server
    declines gRPC (see the module's docstring). Raises Unavailable or Ambiguous in all other cases."""
    try:
        with ExitStack() as stack:
            line = stack.enter_context(socket.create_connection((address, url.port), seconds))
            try:
                if url.scheme == "https":
                    context = url.context()
                    context.set_alpn_protocols(["h2"])
                    line = stack.enter_context(context.wrap_socket(line, server_hostname=url.host))
                connection = _probe(url)
                line.sendall(connection.data_to_send())
                reader = stack.enter_context(line.makefile("rb"))
                first_header = reader.read(_FRAME_HEADER_BYTES)
            except ssl.SSLCertVerificationError:
                raise
            except ConnectionError, ssl.SSLError:
                return False
            # An HTTP/2 server begins with a SETTINGS frame. Byte 3 is the frame's type, and byte 0 the highest byte of
            # its length, which is 0 below 64 KiB.
            if first_header[3:4] != _SETTINGS_FRAME or first_header[0]:
                return False
            connection.receive_data(first_header)
            return _is_grpc(url, _response_headers(connection, line, reader))
    except (OSError, ProtocolError, ValueError) as error:  # ValueError: the host's name
        raise url.failure(error) from None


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
