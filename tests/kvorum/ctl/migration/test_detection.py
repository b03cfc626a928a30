"""JSON is chosen only for a server that is up and declines gRPC."""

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
from kvorum._connections import resolver
from kvorum.core.client_urls import Tls
from kvorum.ctl.migration.detection import CONFIRMATIONS, serves_only_json
from kvorum.ctl.migration.json_api import confirm_json
from kvorum.ctl.migration.urls import Url
from tests.support import shared_name
from tests.timing import HANG_SECONDS

Reaction = bytes | dict[str, str] | ErrorCodes | None
"""To a connection: these bytes, these HTTP/2 headers, a reset of the stream, or silence."""

CLOSE = b""
HTTP_1 = b"HTTP/1.1 400 Bad Request\r\n\r\n"
JSON = HTTP_1 + b'{"code":3,"message":"etcdserver: key is not provided"}'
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
def test_json_is_not_tried_where_grpc_responds(response: Reaction) -> None:
    with server(response) as url:
        assert not serves_only_json(url, HANG_SECONDS)


@pytest.mark.parametrize(
    "decline", [CLOSE, HTTP_1, {":status": "404"}, {":status": "415"}, grpc(12), ErrorCodes.HTTP_1_1_REQUIRED]
)
def test_json_is_chosen_where_grpc_is_declined(decline: Reaction) -> None:
    with server(decline, JSON, decline, decline, decline) as url:
        assert serves_only_json(url, HANG_SECONDS)


@pytest.mark.parametrize("later_closes", range(3))
def test_an_outage_that_ends_during_the_detection_leads_to_grpc(later_closes: int) -> None:
    with server(CLOSE, JSON, *[CLOSE] * later_closes, grpc(3)) as url:
        assert not serves_only_json(url, HANG_SECONDS)


@pytest.mark.parametrize(
    "reactions",
    [
        [{":status": "502"}],
        [{":status": "503"}],
        [ONLY_SETTINGS],
        [ErrorCodes.REFUSED_STREAM],
        [grpc(9, "etcdserver: rpc not supported for learner")],
        [CLOSE, CLOSE],
        [HTTP_1, b"HTTP/1.1 502 Bad Gateway\r\n\r\n"],
        [CLOSE, JSON, {":status": "502"}],
    ],
)
def test_an_outage_decides_nothing(reactions: list[Reaction]) -> None:
    with server(*reactions) as url, pytest.raises((errors.Unavailable, errors.Ambiguous)):
        serves_only_json(url, HANG_SECONDS)


def test_silence_decides_nothing() -> None:
    with server(None) as url, pytest.raises(errors.DeadlineExceeded):
        serves_only_json(url, 0.05)


def test_a_server_with_neither_protocol_is_refused() -> None:
    with (
        server(HTTP_1, b"HTTP/1.1 404 Not Found\r\n\r\n") as url,
        pytest.raises(errors.Refused, match=r"serves no gRPC, and refuses JSON .HTTP status 404"),
    ):
        serves_only_json(url, HANG_SECONDS)


def test_json_passes_over_a_frozen_address_of_a_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", shared_name.getaddrinfo)
    monkeypatch.setattr(resolver, "NEXT_ADDRESS_SECONDS", 0.01)
    with (
        server(HTTP_1, JSON, *[HTTP_1] * CONFIRMATIONS, JSON) as member,
        socket.create_server(("127.0.0.1", 0)) as frozen,
        shared_name.in_front_of([f"127.0.0.1:{frozen.getsockname()[1]}", member.address]) as (name, _),
    ):
        url = Url(f"http://{name}", member.tls)
        assert serves_only_json(url, HANG_SECONDS)
        confirm_json(url, HANG_SECONDS)
