"""The limit of connections at the metrics port."""

from __future__ import annotations

import socket
from unittest.mock import Mock

import pytest

from cluster.supervisor.monitoring import http_server


def test_the_oldest_connection_is_closed_and_that_is_logged(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(http_server, "CONNECTIONS_MAX", 2)
    monkeypatch.setattr(http_server, "HEAD_SECONDS_MAX", 600.0)
    with http_server.serve(socket.create_server(("127.0.0.1", 0)), Mock(), http_server.Policy()) as server:
        crowd = [socket.create_connection(server.socket.getsockname(), timeout=60) for _ in range(3)]
        for _ in crowd:
            server.handle_request()
        assert crowd[0].recv(1) == b""
        crowd[1].setblocking(False)
        with pytest.raises(BlockingIOError):
            crowd[1].recv(1)
        for connection in crowd:
            connection.close()
    assert "more than 2 connections; closed the oldest" in capfd.readouterr().err
