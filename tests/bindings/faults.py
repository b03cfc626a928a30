"""Chooses a member of the shared cluster, and cuts it off."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from tests.bindings.routes import Route
from tests.system.harness.cluster import Cluster, eventually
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


@contextlib.contextmanager
def unable_to_commit(route: Route, cluster: Cluster, member: int) -> Iterator[None]:
    """The member still serves serializable reads. It is killed at the end."""
    with contextlib.ExitStack() as stack:
        if route.is_etcd:
            stack.enter_context(isolated(cluster, member))
        else:
            cluster.pause(member, "raft")
        stack.callback(cluster.destroy, member)
        yield


def member(cluster: Cluster, role: str) -> int:
    """A leader or a follower, once the cluster has recovered from the last fault."""
    cluster.await_ready()
    return (cluster.leader() + (role == "follower")) % 3


def await_other_leader(cluster: Cluster, victim: int) -> None:
    """Wait until the other members have a leader among them. Before that, a write that is sent once can fail."""
    for node in {0, 1, 2} - {victim}:
        eventually(lambda node=node: cluster.healthy(node), what=f"a linearizable read at node {node}")
