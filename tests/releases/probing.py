"""Lists the HTTP routes and the metrics of a running cluster, one fact on each line."""

from __future__ import annotations

import http.client
import re
from collections.abc import Iterable
from contextlib import closing

from cluster.cli import local
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS

NODES = 2
"""Some metrics exist only for peers."""

_PORTS = {"client": local.STEP_GATEWAY, "metrics": local.STEP_METRICS}
_CHECKS = ("data_corruption", "linearizable_read", "non_learner", "processes", "serializable_read")
_PAGES = (
    *("/status", "/metrics", "/health", "/version", "/livez", "/readyz"),
    *(f"{probe}/{check}" for probe in ("/livez", "/readyz") for check in _CHECKS),
)
"""The server has no table of its pages. Add a new page here."""


def candidates(json_paths: Iterable[str]) -> set[str]:
    """The routes that a node may have, as `PORT METHOD PATH`."""
    pages = ["/", *_PAGES, *(f"{page}/" for page in _PAGES)]
    posts = [*json_paths, "/v3alpha/kv/range", "/v3beta/kv/range"]
    found = {f"{port} {method} {page}" for port in _PORTS for method in ("GET", "HEAD") for page in pages}
    return found | {f"client POST {path}" for path in posts}


def routes(cluster: Cluster, tried: Iterable[str]) -> set[str]:
    """Those of the routes that node 0 serves."""
    return {route for route in tried if _is_served(cluster, *route.split())}


def _is_served(cluster: Cluster, port: str, method: str, path: str) -> bool:
    """A POST has malformed JSON, so it changes nothing. A page may report with 503 that the node is unhealthy."""
    number = cluster.places[0].port + _PORTS[port]
    with closing(http.client.HTTPConnection("127.0.0.1", number, timeout=HANG_SECONDS)) as connection:
        connection.request(method, path, b"?" if method == "POST" else None)
        return connection.getresponse().status not in (404, 405, 501)


def metrics(cluster: Cluster) -> set[str]:
    """`name` for each series, `name{label}` for each of its labels, and `name is a gauge` for each declared type."""
    text = "\n".join(cluster.http(node, "/metrics")[1] for node in range(NODES))
    types = re.findall(r"^# TYPE (\S+) (?!untyped)(\w+)", text, re.M)
    lines = {f"{name} is a {type}" for name, type in types}
    for name, labels in re.findall(r"^(\w+)(.*)", text, re.M):
        lines.update((name, *(f"{name}{{{label}}}" for label in re.findall(r'[{,](\w+)="', labels))))
    return lines
