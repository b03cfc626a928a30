"""Sends the same JSON requests to a real kvorum and a real etcd."""

from __future__ import annotations

import base64
import http.client
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster.cli import local
from tests.support.etcds import etcd
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS

ASIDE = {"cluster_id", "member_id", "raft_term", "details"}


def get(port: int, path: str) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=HANG_SECONDS)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, answer.read()
    finally:
        connection.close()


def ready(port: int) -> None:
    eventually(lambda: get(port, "/health") == (200, b'{"health":"true","reason":""}'), what=f"{port} healthy")


def port_of(cluster: Cluster) -> int:
    return cluster.places[0].port + local.STEP_GATEWAY


@contextmanager
def both(directory: Path, settings: dict[str, str] | None = None) -> Iterator[tuple[int, int]]:
    """The ports of a new kvorum and a new etcd."""
    settings = settings or {}
    with (
        etcd(directory, settings=settings) as theirs,
        Cluster(directory / "kvorum", nodes=1, settings=settings) as cluster,
    ):
        ready(port_of(cluster))
        yield port_of(cluster), theirs.port


class Asker:
    """A connection for several requests."""

    def __init__(self, port: int) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=HANG_SECONDS)

    def post(self, path: str, body: Any) -> tuple[int, str | None, Any]:
        """Status, content type, and the lines of the body without the fields that may differ."""
        self._connection.request("POST", f"/v3/{path}", body if isinstance(body, str) else json.dumps(body))
        answer = self._connection.getresponse()
        lines = [bare(json.loads(line)) for line in answer.read().splitlines()]
        return answer.status, answer.headers["Content-Type"], lines

    def close(self) -> None:
        self._connection.close()


def bare(found: Any) -> Any:
    if isinstance(found, dict):
        return {name: bare(value) for name, value in found.items() if name not in ASIDE}
    return [bare(one) for one in found] if isinstance(found, list) else found


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def put(key: str, value: str, **more: Any) -> tuple[str, Any]:
    return "kv/put", {"key": b64(key), "value": b64(value), **more}
