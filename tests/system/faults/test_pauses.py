"""A pause that ends a member's connections, but causes no election, costs only its own length."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kvorum
from cluster.config.peer_network import PeerNetwork
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS, upper_bound

pytestmark = pytest.mark.soak


@pytest.mark.parametrize(("heartbeat_ms", "election_ms"), [(100, 7000), (1000, 10_000)])
def test_calls_continue_when_the_pause_ends(tmp_path: Path, heartbeat_ms: int, election_ms: int) -> None:
    settings = {"heartbeat-interval": str(heartbeat_ms), "election-timeout": str(election_ms)}
    silence_seconds = PeerNetwork("", heartbeat_ms, election_ms).silence_ms / 1000
    with Cluster(tmp_path, settings=settings) as cluster, ThreadPoolExecutor(3) as pool:
        leader = cluster.leader()
        follower = (leader + 1) % 3
        with kvorum.client([cluster.endpoint(follower)], discover=False, timeout=HANG_SECONDS) as client:
            lease = client.lease(600)
            for paused in (leader, follower):
                cluster.pause(paused, "raft")
                time.sleep(silence_seconds + 0.7)
                calls = [
                    pool.submit(client.get, "key"),
                    pool.submit(client.put, "key", "value"),
                    pool.submit(lease.refresh),
                ]
                time.sleep(0.3)
                cluster.resume()
                resumed = time.monotonic()
                for call in calls:
                    call.result()
                waited = time.monotonic() - resumed
                print("the calls waited", waited)
                assert waited < upper_bound(1.5, busy=True)
                assert cluster.leader() == leader
