"""Fills the store of a real node, damages it, and reads it back."""

from __future__ import annotations

import contextlib
import io
import os
from pathlib import Path

import kvorum
from kvorum import errors
from storage.engine.copies import data_files
from tests.system.harness.catch_up import shorten_logs
from tests.system.harness.cluster import Cluster
from tests.system.harness.verdict import retry

KEYS = 60


def tied(cluster: Cluster, node: int, timeout: float = 20.0) -> kvorum.Client:
    return kvorum.client([cluster.endpoint(node)], discover=False, timeout=timeout)


def put_keys(cluster: Cluster) -> None:
    with tied(cluster, 0) as client:
        for number in range(KEYS):
            retry(lambda number=number: client.put(f"key/{number}", f"<{number}>".encode() + os.urandom(2000)))


def flip_a_value(store: Path) -> Path:
    """Damage each copy of one value in one table or blob file."""
    table = next(path for path in data_files(store) if b"<30>" in path.read_bytes())
    table.write_bytes(table.read_bytes().replace(b"<30>", b"<31>"))
    return table


def read_all(cluster: Cluster, node: int) -> int:
    """The number of keys, or 0 if the read fails."""
    with contextlib.suppress(errors.KvorumError), tied(cluster, node, 2.0) as client:
        return len(client.get_prefix("key/"))
    return 0


def flush(cluster: Cluster, node: int) -> Path:
    """Returns the store."""
    with tied(cluster, node) as client:
        retry(lambda: client.get("key/0"))
        retry(lambda: client.snapshot(io.BytesIO()))
    return cluster.data_dir(node) / "store"


def shorten_all(cluster: Cluster) -> None:
    """A log keeps what the store of another active member has not flushed."""
    nodes = range(len(cluster.places))
    for node in nodes:
        flush(cluster, node)
    shorten_logs(cluster, *nodes)
