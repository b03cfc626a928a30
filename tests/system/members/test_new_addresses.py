"""Members return at new addresses, while their peer URLs still lead to the old ones, as with a DNS cache."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

import kvorum
from cluster.cli import local
from tests.system.harness.catch_up import expect_same_contents, fill, received, shorten_logs
from tests.system.harness.cluster import eventually
from tests.system.harness.relayed_cluster import RelayedCluster
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.soak


@contextmanager
def _writes_without_failure(endpoint: str) -> Iterator[None]:
    over = threading.Event()

    def write() -> int:
        count = 0
        with kvorum.client([endpoint], discover=False, timeout=HANG_SECONDS) as client:
            while not over.wait(0.05):
                count += 1
                client.put("writer", str(count))
                assert client.get("writer")[0] == str(count).encode()
        return count

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            over.set()
        assert writer.result() > 0


def test_two_members_move_while_clients_keep_calling(tmp_path: Path) -> None:
    """One old address refuses connections, and that member needs a snapshot. The other now belongs to the leader."""
    with RelayedCluster(tmp_path) as cluster:
        leader = cluster.leader()
        first, second = (leader + 1) % 3, (leader + 2) % 3
        term = cluster.raft_metric(leader, "kvorum_raft_term")
        with _writes_without_failure(cluster.endpoint(leader)):
            cluster.stop(first)
            cluster.relays.pop(first).close()
            fill(cluster, "meanwhile")
            shorten_logs(cluster, leader, second)
            cluster.start(first)
            assert received(cluster, first) > 0

            cluster.relays[second].stall()
            cluster.relays[second].target = f"127.0.0.1:{cluster.places[leader].port + local.STEP_PEER}"
            cluster.stop(second)
            cluster.start(second)
            fill(cluster, "moved", 5)
            expect_same_contents(cluster)

            cluster.relays[first] = cluster.relay(first, first)
            cluster.relays[second].target = f"127.0.0.1:{cluster.places[second].port + local.STEP_PEER}"
            for relay in (cluster.relays[first], cluster.relays[second]):
                relay.seen.clear()
                eventually(lambda relay=relay: b"writer" in relay.seen, what="entries at the member's URL")
            expect_same_contents(cluster)
        assert cluster.raft_metric(leader, "kvorum_raft_term") == term
