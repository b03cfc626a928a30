"""Peer connections stop forwarding in a proxy, which still acknowledges their data (D5)."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import kvorum
from tests.system.harness.catch_up import expect_same_contents, leave_behind, received
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.lease_holders import NO_ANSWER
from tests.system.harness.promises import STUCK_SECONDS
from tests.system.harness.relayed_cluster import RelayedCluster
from tests.timing import HANG_SECONDS, upper_bound

pytestmark = pytest.mark.soak

NODES = range(3)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[RelayedCluster]:
    with RelayedCluster(tmp_path) as started:
        eventually(lambda: all(relay.accepted >= 3 for relay in started.relays.values()), what="express connections")
        yield started


def _active_peers(cluster: Cluster, node: int) -> int:
    lines = cluster.http(node, "/metrics")[1].splitlines()
    return sum(int(float(line.split()[-1])) for line in lines if line.startswith("etcd_network_active_peers{"))


def _inactive_times(cluster: Cluster, node: int) -> float:
    lines = cluster.http(node, "/metrics")[1].splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("etcd_network_disconnected_peers_total{"))


def _longest_call(endpoint: str, value: bytes, end: float) -> float:
    """Write and read at one member until `end`. No call may fail."""
    longest = 0.0
    with kvorum.client([endpoint], discover=False, timeout=HANG_SECONDS) as client:
        while (began := time.monotonic()) < end:
            client.put(endpoint, value)
            assert client.get(endpoint)[0] == value
            longest = max(longest, time.monotonic() - began)
            time.sleep(0.1)
    return longest


def _expect_service(cluster: Cluster, value: bytes = b"value") -> None:
    """Every member serves again in time, and all is normal afterwards."""
    end = time.monotonic() + 5
    with ThreadPoolExecutor(3) as pool:
        waits = list(pool.map(lambda endpoint: _longest_call(endpoint, value, end), cluster.endpoints))
    print("the longest calls:", waits)
    assert max(waits) < upper_bound(STUCK_SECONDS, busy=True)
    eventually(lambda: all(_active_peers(cluster, node) == 2 for node in NODES), what="active peers")
    expect_same_contents(cluster)


@pytest.mark.parametrize("followers", [1, 2])
def test_only_the_connections_with_entries_stop(cluster: RelayedCluster, followers: int) -> None:
    leader = cluster.leader()
    term = cluster.raft_metric(leader, "kvorum_raft_term")
    inactive_times = _inactive_times(cluster, leader)
    value = os.urandom(16)
    for step in range(1, followers + 1):
        unused = [True]
        cluster.relays[(leader + step) % 3].stalls_at = lambda data, unused=unused: (
            value in data and bool(unused) and unused.pop()
        )
    _expect_service(cluster, value)
    assert _inactive_times(cluster, leader) >= inactive_times + followers
    assert "the connection is stuck" in cluster.log(leader)
    assert cluster.raft_metric(leader, "kvorum_raft_term") == term


@pytest.mark.parametrize("direction", ["requests", "responses", "both"])
@pytest.mark.parametrize("steps", [(0,), (1,), (0, 1, 2)], ids=["leader", "follower", "all"])
def test_all_open_connections_of_a_proxy_stop(cluster: RelayedCluster, steps: tuple[int, ...], direction: str) -> None:
    leader = cluster.leader()
    for step in steps:
        cluster.relays[(leader + step) % 3].stall(direction)
    _expect_service(cluster)


@pytest.mark.parametrize("step", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("direction", ["requests", "responses", "both"])
def test_a_proxy_stops_for_good_and_then_the_remaining_connections_stop(
    cluster: RelayedCluster, step: int, direction: str
) -> None:
    node = (cluster.leader() + step) % 3
    cluster.relays[node].stalls_at = lambda data: True
    _expect_service(cluster)
    for relay in cluster.relays.values():
        relay.stall(direction)
    _expect_service(cluster)


def test_every_connection_to_a_follower_stops_at_its_first_entry(cluster: RelayedCluster) -> None:
    value = os.urandom(16)
    cluster.relays[(cluster.leader() + 1) % 3].stalls_at = lambda data: value in data
    _expect_service(cluster, value)


def test_a_leader_whose_entry_passes_no_connection_is_replaced(cluster: RelayedCluster) -> None:
    leader = cluster.leader()
    value = os.urandom(16)
    for relay in cluster.relays.values():
        relay.stalls_at = lambda data: value in data
    with ExitStack() as stack:
        at_leader, at_follower = (
            stack.enter_context(kvorum.client([cluster.endpoint(node)], discover=False, timeout=timeout))
            for node, timeout in ((leader, 0.5), ((leader + 1) % 3, HANG_SECONDS))
        )
        began = time.monotonic()
        with suppress(*NO_ANSWER):
            at_leader.put("lost", value)
        at_follower.put("key", "value")
        assert time.monotonic() - began < upper_bound(STUCK_SECONDS, busy=True)
    for relay in cluster.relays.values():
        relay.stalls_at = lambda data: False
    _expect_service(cluster)


def test_a_value_that_takes_long_on_a_slow_link_ends_no_connection(cluster: RelayedCluster) -> None:
    leader = cluster.leader()
    _expect_service(cluster)
    accepted = [relay.accepted for relay in cluster.relays.values()]
    inactive_times = _inactive_times(cluster, leader)
    for relay in cluster.relays.values():
        relay.bytes_per_second = 32_000
    with kvorum.client([cluster.endpoint(leader)], discover=False, timeout=30) as client:
        with suppress(*NO_ANSWER):  # the transfer outlasts the member's timeout, so the client retries until its own
            client.put("large", os.urandom(400_000))
        eventually(lambda: client.get("large", serializable=True)[0], what="the large value")
    assert [relay.accepted for relay in cluster.relays.values()] == accepted
    assert _inactive_times(cluster, leader) == inactive_times


def test_a_stuck_snapshot_transfer_is_repeated(cluster: RelayedCluster) -> None:
    away = leave_behind(cluster, size=20_000)
    stalls = [True] * 5  # more than the sources have slots
    for relay in cluster.relays.values():
        relay.stalls_at = lambda data: len(data) > 10_000 and bool(stalls) and stalls.pop()
    began = time.monotonic()
    cluster.start(away, wait=False)
    eventually(lambda: cluster.healthy(away) and received(cluster, away), timeout=3 * HANG_SECONDS, what="a snapshot")
    assert not stalls
    assert time.monotonic() - began < 5 * upper_bound(STUCK_SECONDS, busy=True)
    assert "the connection is stuck" in cluster.log(away)
    assert "too many snapshots" not in cluster.log(away)
    _expect_service(cluster)
