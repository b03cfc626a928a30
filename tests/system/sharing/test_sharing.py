"""F1 to F4 as one table: a heavy, slow or careless client beside others, on each transport of a real cluster's leader.

On the native transport, calls use the request port and watches the watch port. Scenarios check counts, order and
failures, and no duration. tests/system/sharing/stage.py has the checks that all of them share.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import NamedTuple

import pytest

from cluster.cli import local
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import REAL_SEGMENTS, Cluster
from tests.system.harness.stalls import no_election
from tests.system.sharing import readers, writers
from tests.system.sharing.stage import LARGE, MANY, OWN, OWN_END, Stage
from tests.system.sharing.transports import TRANSPORTS, Ports


class Row(NamedTuple):
    scenario: Callable[[Stage], Awaitable[None]]
    transports: tuple[str, ...] = tuple(TRANSPORTS)


ONE_CONNECTION = ("native", "grpc")
"""JSON has a connection for each call."""
FLOW_CONTROLLED = ("grpc",)
"""Only HTTP/2 has flow control for each stream."""

_import = partial(writers.overtakes, heavy=writers.BULK, count=600, ahead_max=12_288 // 128)
_sorting = partial(writers.overtakes, heavy=writers.SORTING, count=24, ahead_max=5)

TABLE = {
    # F1: a light write waits for a bounded number of heavy ones, and a cheap transaction is treated like a put.
    "import-beside-put": Row(partial(_import, light=writers.PUT)),
    "import-beside-3-kb": Row(partial(_import, light=writers.PUT_OF_3_KB)),
    "sorting-beside-put": Row(partial(_sorting, light=writers.PUT)),
    "sorting-beside-range": Row(partial(_sorting, light=writers.CHEAP_RANGE)),
    "untaken-branch": Row(partial(writers.keeps_up, make=writers.untaken_list)),
    "past-revision": Row(partial(writers.keeps_up, make=writers.past_range)),
    # F1: a short call does not wait for a long one, and no heavy client starves or has another refused.
    "call-behind-slow-list": Row(readers.call_behind_slow_list, ONE_CONNECTION),
    "call-behind-slow-lists": Row(partial(readers.call_behind_slow_list, lists=10), ONE_CONNECTION),
    "many-listers": Row(readers.many_listers),
    "many-streams": Row(readers.many_streams, ONE_CONNECTION),
    "four-snapshots": Row(readers.snapshots),
    "resumed-watches": Row(writers.resumed_watches),
    # F2 is checked in every row, by the bystander's lease and the term.
    # F3: the member does not execute reads that nobody waits for.
    "cancelled-reads": Row(partial(readers.abandoned_reads, disconnect=False)),
    "disconnected-reads": Row(partial(readers.abandoned_reads, disconnect=True)),
    # F4: below the limit, others are served first, and the slow client gets everything when it reads.
    "slow-list": Row(readers.slow_list),
    "unread-lists": Row(partial(readers.unread_lists, clients=3, lists=1)),
    "unread-previous-values": Row(readers.unread_previous_values),
    "slow-watchers": Row(partial(readers.lagging_watchers, rate=100_000)),
    "unread-events": Row(partial(readers.lagging_watchers, limit=readers.BEGUN_BYTES)),
    "unread-stream": Row(readers.unread_stream, FLOW_CONTROLLED),
    "withheld-lists": Row(readers.withheld_lists, FLOW_CONTROLLED),
    # F4: one connection cannot reach the limit. If many do, the largest holders are disconnected.
    "beyond-a-share": Row(partial(readers.unread_lists, clients=1, lists=20), ONE_CONNECTION),
    "beyond-the-limit": Row(readers.unread_lists_beyond_the_limit),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory, settings = tmp_path_factory.mktemp("sharing"), {"election-timeout": "1000"}
    with Cluster(directory, settings=settings, environment=REAL_SEGMENTS, shared=True) as cluster:
        for txn in (*LARGE.transactions(), *MANY.transactions()):
            cluster.request(cluster.leader(), Method.TXN, txn)
        yield cluster


@pytest.mark.soak(
    except_for=[
        "untaken-branch-json",
        "call-behind-slow-list-grpc",
        "many-listers-native",
        "cancelled-reads-grpc",
        "unread-lists-native",
        "unread-events-native",
    ]
)
@pytest.mark.parametrize(
    ("name", "transport"), [(name, each) for name, row in TABLE.items() for each in row.transports]
)
def test_sharing(cluster: Cluster, name: str, transport: str) -> None:
    leader, nodes = cluster.leader(), range(len(cluster.places))
    cluster.request(leader, Method.DELETE_RANGE, pb.DeleteRangeRequest(key=OWN, range_end=OWN_END))
    steps = local.STEP_NATIVE, local.STEP_WATCH, local.STEP_GATEWAY
    ports = Ports(*(cluster.places[leader].port + step for step in steps))
    pids, logs = [cluster.pids(node) for node in nodes], [len(cluster.log(node)) for node in nodes]

    async def perform() -> None:
        stage = Stage(TRANSPORTS[transport], ports, lambda: cluster.http(leader, "/metrics")[1])
        await stage.perform(TABLE[name].scenario)

    with no_election(cluster):
        asyncio.run(perform())
    assert [cluster.pids(node) for node in nodes] == pids, "a process was restarted"
    for node in nodes:
        assert "Traceback" not in cluster.log(node)[logs[node] :]
