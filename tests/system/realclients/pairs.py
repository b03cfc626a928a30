"""A real etcd with three members and a kvorum with three nodes, for comparison."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.support.etcds import Etcd
from tests.support.etcds import etcd as etcd_of
from tests.system.harness.cluster import ELECTION_MS, HEARTBEAT_MS, Cluster

NODES = 3


class Pair(NamedTuple):
    """The client endpoints (host:port) of both."""

    kvorum: list[str]
    etcd: list[str]


def etcd(directory: Path, name: str = "node", nodes: int = NODES) -> contextlib.AbstractContextManager[Etcd]:
    """A running etcd with the short timeouts of our test clusters. Its members are called `name` and a number."""
    timing = {"heartbeat-interval": str(HEARTBEAT_MS), "election-timeout": str(ELECTION_MS)}
    return etcd_of(
        directory, [f"{name}{i}" for i in range(1, nodes + 1)], timing
    )  # the shortest lease depends on the election timeout


@contextlib.contextmanager
def pair(directory: Path, nodes: int = NODES) -> Iterator[Pair]:
    with (
        etcd(directory / "etcd", nodes=nodes) as theirs,
        Cluster(directory / "kvorum", nodes, shared=True) as ours,
    ):
        yield Pair([ours.gateway(node) for node in range(nodes)], theirs.endpoints)
