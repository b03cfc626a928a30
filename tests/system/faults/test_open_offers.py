"""Reads and renewals on real members, while the leader has offered a write that it cannot commit."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.disk import Disks
from tests.system.harness.stalls import no_election
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.soak

ELECTION_SECONDS = 2
TTL = 600


def renew(cluster: Disks, nodes: list[int], lease: int, *, elections: int, value: bytes | None) -> None:
    """Keep renewing at these members for so many election timeouts. Unless `value` is None, gets must return it."""
    deadline = time.monotonic() + elections * ELECTION_SECONDS
    while time.monotonic() < deadline:
        for node in nodes:
            assert cluster.request(node, Method.LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=lease)).TTL == TTL
            if value is not None:
                assert cluster.request(node, Method.RANGE, pb.RangeRequest(key=b"a")).kvs[0].value == value


def test_reads_outlast_two_stalled_followers_and_renewals_the_loss_of_one(tmp_path: Path) -> None:
    """L9. Each fault lasts beyond the second quorum check, at which the leader fails the reads that wait."""
    with Disks(tmp_path, settings={"election-timeout": str(1000 * ELECTION_SECONDS)}) as cluster:
        leader = cluster.leader()
        stalled, frozen = (node for node in range(3) if node != leader)
        client = kvorum.client([cluster.endpoint(leader)], discover=False, timeout=HANG_SECONDS)
        with client, ThreadPoolExecutor() as pool, no_election(cluster):
            lease = client.lease(TTL).id
            client.put("a", "before")
            renew(cluster, [leader, stalled, frozen], lease, elections=1, value=b"before")
            try:
                cluster.block(stalled, "/wal/")
                cluster.block(frozen, "/wal/")
                put = pool.submit(client.put, "a", "after")
                renew(cluster, [leader, stalled, frozen], lease, elections=3, value=b"before")
                cluster.pause(frozen, "raft")
                renew(cluster, [leader, stalled], lease, elections=3, value=None)
                assert not put.done()
                cluster.heal(stalled)
                put.result()
                assert client.get("a")[0] == b"after"
            finally:
                cluster.resume()
                cluster.heal(stalled)
                cluster.heal(frozen)
