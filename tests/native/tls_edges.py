"""Prepares the certificates of an edge with TLS, and opens gRPC channels to it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import grpc

from native.edge import Edge
from tests.support.tls_files import TlsFiles

from .edges import Service


def prepare(
    files: TlsFiles, *, mutual: bool = False, crl: str | None = None, hosts: str | None = None, users: bool = False
) -> Callable[[Edge], bool]:
    def load(to: Edge) -> bool:
        ca = files.ca_file if mutual else None
        to.tls(files.certificate, files.key, ca=ca, crl=crl, hosts=hosts, names_users=users)
        return True

    return load


def channel(to: Service, files: TlsFiles, client: tuple[str, str] | None = None) -> grpc.Channel:
    chain, key = (Path(name).read_bytes() for name in client) if client else (None, None)
    credentials = grpc.ssl_channel_credentials(Path(files.ca_file).read_bytes(), key, chain)
    options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
    return grpc.secure_channel(f"127.0.0.1:{to.port}", credentials, options)
