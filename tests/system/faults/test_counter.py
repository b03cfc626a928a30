"""With leaders killed and partitioned, N increments of a Counter give exactly N, and none is ambiguous."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

import kvorum
import kvorum.aio
import kvorum.recipes.aio
from kvorum.recipes import Counter
from tests import skips
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.network import Network, NoNamespaces, PartitionedCluster
from tests.timing import HANG_SECONDS

ROUNDS, TIMEOUT = 3, 60.0


class Adders:
    """Clients that add 1 until `stop` is set. `values` has the result of each addition."""

    def __init__(self, endpoints: list[str]) -> None:
        self.endpoints = endpoints
        self.stop = threading.Event()
        self.values: list[int] = []

    def add(self, first: int) -> None:
        with kvorum.client(self.endpoints[first:] + self.endpoints[:first], spread=False, timeout=TIMEOUT) as client:
            while not self.stop.is_set():
                self.values.append(Counter(client, "count").add())

    async def add_async(self) -> None:
        async with kvorum.aio.client(self.endpoints, timeout=TIMEOUT) as client:
            while not self.stop.is_set():
                self.values.append(await kvorum.recipes.aio.Counter(client, "count").add())

    def await_more(self, running: list[Future[None]]) -> None:
        enough = len(self.values) + 30
        eventually(
            lambda: len(self.values) >= enough or any(f.done() for f in running),
            timeout=2 * HANG_SECONDS,
            what="more additions",
        )


@pytest.mark.soak
@pytest.mark.parametrize("fault", ["kill", "partition"])
def test_n_increments_give_exactly_n(fault: str, tmp_path: Path) -> None:
    try:
        network = Network(3) if fault == "partition" else None
    except NoNamespaces as reason:
        skips.lacking(f"network namespaces ({reason})")
    with PartitionedCluster(tmp_path, network) if network else Cluster(tmp_path) as cluster:
        adders = Adders(cluster.endpoints)
        with ThreadPoolExecutor(4) as pool:
            running = [pool.submit(adders.add, first) for first in range(3)]
            running.append(pool.submit(lambda: asyncio.run(adders.add_async())))
            try:
                for _ in range(ROUNDS):
                    adders.await_more(running)
                    leader = cluster.leader()
                    if network:
                        network.isolate(leader)
                        adders.await_more(running)
                        network.heal()
                    else:
                        cluster.kill(leader, "supervisor")
                        adders.await_more(running)
                        cluster.start(leader)
                    cluster.await_ready()
            finally:
                adders.stop.set()
        for future in running:
            future.result()
        with kvorum.client(cluster.endpoints, timeout=TIMEOUT) as client:
            assert sorted(adders.values) == list(range(1, Counter(client, "count").value + 1))
