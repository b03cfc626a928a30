"""W10: watches, views and lock waiters leave a member that is out of touch, and miss nothing."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

import kvorum
from kvorum.recipes import Lock, View
from tests import skips
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.network import Network, NoNamespaces, PartitionedCluster

SECONDS = 30


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[PartitionedCluster]:
    try:
        network = Network(3)
    except NoNamespaces as reason:
        skips.lacking(f"network namespaces ({reason})")
    with PartitionedCluster(tmp_path, network) as started:
        yield started


def starting_at(cluster: Cluster, node: int, *, discover: bool = True) -> kvorum.Client:
    endpoints = [cluster.endpoint((node + step) % 3) for step in range(3)]
    return kvorum.client(",".join(endpoints), spread=False, discover=discover, timeout=SECONDS)


@pytest.mark.parametrize(
    "fault",
    [
        "leader cut off",
        *[pytest.param(one, marks=pytest.mark.soak) for one in ("follower cut off", "raft hangs", "apply hangs")],
    ],
)
def test_clients_leave_a_member_that_is_out_of_touch(cluster: PartitionedCluster, fault: str) -> None:
    victim = (cluster.leader() + (fault != "leader cut off")) % 3
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        healthy = stack.enter_context(starting_at(cluster, victim + 1))
        # Without discovery, the watches are certain to start at the victim. Two equal ones follow a broadcast.
        clients = [stack.enter_context(starting_at(cluster, victim, discover=False)) for _ in range(3)]
        watches = [client.watch_response("k")[0] for client in clients[:2]]
        view = stack.enter_context(View(clients[0], "k"))
        holder = Lock(healthy, "lock")
        holder.acquire()
        waiter = pool.submit(Lock(clients[2], "lock").acquire, SECONDS)
        eventually(lambda: healthy.get_prefix_response("lock/").count == 2, what="the waiter's entry")
        written = [healthy.put("k", "before").header.revision]

        if fault.endswith("hangs"):
            cluster.pause(victim, fault.split()[0])
        else:
            cluster.network.isolate(victim)
        written += [healthy.put("k", "after").header.revision for _ in range(3)]
        holder.release()

        for watch in watches:
            seen: list[int] = []
            while len(seen) < len(written):
                seen += [event.mod_revision for event in watch.get(SECONDS).events]
            assert seen == written
        assert view.wait(written[-1], SECONDS)
        assert waiter.result()


@pytest.mark.soak
def test_a_watch_outlasts_a_time_without_any_leader(cluster: PartitionedCluster) -> None:
    with starting_at(cluster, 0) as client:
        first = client.put("k", "before").header.revision
        eventually(
            lambda: all(cluster.metric(node, "etcd_debugging_mvcc_current_revision") == first for node in range(3))
        )
        cluster.network.isolate(0)
        cluster.network.isolate(1)
        eventually(lambda: not any(cluster.metric(node, "etcd_server_has_leader") for node in range(3)))
        watch, _ = client.watch_response("k", start_revision=first)
        assert watch.get(SECONDS).events[0].value == b"before"
        visited: set[int] = set()

        def has_visited_all() -> bool:
            visited.update(node for node in range(3) if cluster.metric(node, "etcd_debugging_mvcc_watcher_total"))
            return len(visited) == 3

        eventually(has_visited_all, what="a visit to every member")
        cluster.network.heal()
        cluster.await_ready()
        client.put("k", "after")
        assert watch.get(SECONDS).events[0].value == b"after"
