"""A proxy in front of an etcd without TLS that tells gRPC from JSON."""

from __future__ import annotations

import contextlib
import socket

from tests.support.relay import Relay


class Proxy(Relay):
    """Unless it `passes_grpc`, it closes connections that begin with HTTP/2, as etcd's HTTP-only ports do."""

    def __init__(self, target: str, *, passes_grpc: bool) -> None:
        self.passes_grpc = passes_grpc
        self.json_connections = 0
        super().__init__(target)

    def _serve(self, near: socket.socket) -> None:
        with near, contextlib.suppress(OSError):
            first_bytes = near.recv(4, socket.MSG_PEEK | socket.MSG_WAITALL)
            if first_bytes == b"POST":
                self.json_connections += 1
            if first_bytes == b"POST" or self.passes_grpc:
                super()._serve(near)
