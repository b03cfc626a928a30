"""Chooses a member of the shared cluster, and cuts it off."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from tests.system.harness.cluster import Cluster
from tests.system.harness.network import Network, PartitionedCluster


def network_of(cluster: Cluster) -> Network:
    if not isinstance(cluster, PartitionedCluster):
        pytest.skip("partitions need root and iproute2")
    return cluster.network


@contextlib.contextmanager
def isolated(cluster: Cluster, member: int) -> Iterator[None]:
    network = network_of(cluster)
    network.isolate(member)
    try:
        yield
    finally:
        network.heal()


def member(cluster: Cluster, role: str) -> int:
    """A leader or a follower, once the cluster has recovered from the last fault."""
    cluster.await_ready()
    return (cluster.leader() + (role == "follower")) % 3
