"""Starts kvorum or etcd with TLS for clients, and connects to it."""

from __future__ import annotations

import json
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPSConnection
from pathlib import Path

from tests.support import etcds
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS


def mutual(files: TlsFiles) -> dict[str, str]:
    return {
        "cert-file": files.certificate,
        "key-file": files.key,
        "trusted-ca-file": files.ca_file,
        "client-cert-auth": "true",
    }


@contextmanager
def kvorum(directory: Path, settings: dict[str, str]) -> Iterator[tuple[Cluster, int]]:
    """A node with TLS, and its port. `settings` may replace the usual ones."""
    cluster = Cluster(directory, nodes=1, shared=True)
    port = int(cluster.gateway(0).rpartition(":")[2])
    cluster.settings |= {"listen-client-urls": f"https://127.0.0.1:{port}", **settings}
    with cluster:
        yield cluster, port


@contextmanager
def etcd(directory: Path, settings: dict[str, str]) -> Iterator[int]:
    with etcds.etcd(directory, settings=settings, scheme="https") as running:
        yield running.port


def connect(port: int, way: ssl.SSLContext) -> ssl.SSLSocket:
    return way.wrap_socket(
        socket.create_connection(("127.0.0.1", port), timeout=HANG_SECONDS), server_hostname="127.0.0.1"
    )


def http(port: int, way: ssl.SSLContext, path: str, body: object = None) -> tuple[int, object]:
    """Status and JSON of one request over HTTP/1.1."""
    connection = HTTPSConnection("127.0.0.1", port, timeout=HANG_SECONDS, context=way)
    try:
        connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body))
        answer = connection.getresponse()
        return answer.status, json.loads(answer.read())
    finally:
        connection.close()
