"""Leases outlive a slow or flapping link between members, at whichever member they are renewed."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import kvorum
from tests import skips
from tests.system.harness.cluster import Cluster
from tests.system.harness.lease_holders import NO_ANSWER
from tests.system.harness.network import Network, NoNamespaces, PartitionedCluster
from tests.timing import upper_bound

pytestmark = pytest.mark.soak

TTL = 5


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[PartitionedCluster]:
    try:
        network = Network(3)
    except NoNamespaces as reason:
        skips.lacking(f"network namespaces ({reason})")
    with PartitionedCluster(tmp_path, network) as started:
        yield started


def _hold(endpoint: str, lease: int, over: threading.Event) -> None:
    """etcd's clients give a lease up if no renewal is answered within its TTL."""
    with kvorum.client([endpoint], discover=False, timeout=TTL) as client:
        renewed = time.monotonic()
        while not over.is_set():
            with suppress(*NO_ANSWER):
                assert client.refresh_lease(lease).TTL == TTL
                renewed = time.monotonic()
            assert time.monotonic() - renewed < upper_bound(TTL, busy=True)
            over.wait(max(0.1, renewed + TTL / 3 - time.monotonic()))


def _write(endpoint: str, over: threading.Event) -> None:
    with kvorum.client([endpoint], discover=False, timeout=3.0) as client:
        while not over.wait(0.2):
            with suppress(*NO_ANSWER):
                client.put("load", os.urandom(10_000))


@contextmanager
def _leases_under_load(cluster: Cluster, leader: int) -> Iterator[None]:
    over = threading.Event()
    with kvorum.client(cluster.endpoints) as client, ThreadPoolExecutor(7) as pool:
        try:
            running = [
                pool.submit(_hold, cluster.endpoint(node), client.lease_grant(TTL).ID, over) for node in range(3)
            ]
            running += [pool.submit(_write, cluster.endpoint(leader), over) for _ in range(4)]
            time.sleep(2)
            yield
        finally:
            over.set()
        for one in running:
            one.result()


def test_leases_outlive_a_leader_whose_link_is_full_of_entries(cluster: PartitionedCluster) -> None:
    leader = cluster.leader()
    with _leases_under_load(cluster, leader):
        cluster.network.throttle(leader, kbits=256)
        time.sleep(4 * TTL)


def test_leases_outlive_a_flapping_link_to_the_leader(cluster: PartitionedCluster) -> None:
    leader = cluster.leader()
    with _leases_under_load(cluster, leader):
        for down in (2, 1, 3, 2, TTL + 1):
            cluster.network.part(leader, (leader + 1) % 3)
            time.sleep(down)
            cluster.network.heal()
            time.sleep(1)
