"""A URL without gRPC fails at once with the remedy, and an outage is not mistaken for one."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, TCPServer

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.client_urls import Tls
from kvorum.ctl.migration.detection import require_grpc
from kvorum.ctl.migration.etcd import Etcd
from kvorum.ctl.migration.urls import Url
from kvorum.wire import Method
from tests.timing import HANG_SECONDS

Reaction = bytes | dict[str, str] | ErrorCodes | None
"""To a connection: these bytes, these HTTP/2 headers, a reset of the stream, or silence."""

CLOSE = b""
HTTP_1 = b"HTTP/1.1 400 Bad Request\r\n\r\n"
ONLY_SETTINGS = bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


def grpc(status: int, message: str = "") -> dict[str, str]:
    return {":status": "200", "content-type": "application/grpc", "grpc-status": str(status), "grpc-message": message}


def encode(reaction: Reaction, request: bytes) -> bytes:
    if not isinstance(reaction, dict | ErrorCodes):
        return reaction or b""
    connection = H2Connection(H2Configuration(client_side=False))
    connection.initiate_connection()
    connection.receive_data(request)
    if isinstance(reaction, dict):
        connection.send_headers(1, list(reaction.items()), end_stream=True)
    else:
        connection.reset_stream(1, reaction)
    return connection.data_to_send()


@contextmanager
def server(*reactions: Reaction) -> Iterator[Url]:
    """Expects exactly one connection for each reaction."""
    left = list(reactions)
    surplus = []

    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            if not left:
                surplus.append(self.client_address)
                return
            reaction = left.pop(0)
            with suppress(OSError):
                self.request.sendall(encode(reaction, self.request.recv(1 << 16)))
                if reaction is not None:
                    self.request.shutdown(socket.SHUT_WR)
                while self.request.recv(1 << 16):
                    pass

    with TCPServer(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield Url(f"http://127.0.0.1:{listener.server_address[1]}", Tls())
        finally:
            listener.shutdown()
    assert not surplus
    assert left in ([], [None])  # on a busy machine, a client can time out before the server has accepted it


@pytest.mark.parametrize("response", [grpc(3), grpc(14, "etcdserver: no leader"), grpc(16)])
def test_any_response_of_grpc_passes(response: Reaction) -> None:
    with server(response) as url:
        require_grpc(url, HANG_SECONDS)


@pytest.mark.parametrize(
    "decline", [CLOSE, HTTP_1, {":status": "404"}, {":status": "415"}, grpc(12), ErrorCodes.HTTP_1_1_REQUIRED]
)
def test_a_url_without_grpc_gets_one_probe_and_the_remedy(decline: Reaction) -> None:
    with server(decline) as url, pytest.raises(errors.Unreachable, match=r"serves no gRPC.* --listen-client-urls"):
        Etcd([url.address], dial_seconds=HANG_SECONDS).call(Method.RANGE, pb.RangeRequest(key=b"k"))


@pytest.mark.parametrize(
    ("reaction", "reason"),
    [
        ({":status": "502"}, "HTTP status 502"),
        ({":status": "503"}, "HTTP status 503"),
        (ONLY_SETTINGS, "connection lost"),
        (ErrorCodes.REFUSED_STREAM, "has reset the call"),
        (grpc(9, "etcdserver: rpc not supported for learner"), "is a learner"),
    ],
)
def test_an_outage_is_named(reaction: Reaction, reason: str) -> None:
    with server(reaction) as url, pytest.raises(errors.Unavailable, match=reason):
        require_grpc(url, HANG_SECONDS)


def test_silence_is_a_timeout() -> None:
    with server(None) as url, pytest.raises(errors.DeadlineExceeded):
        require_grpc(url, 0.05)
