"""--auto-reclaim on three real members: overwriting one key causes no outage, and a full store says why."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.commands import kvorumctl
from tests.system.harness.stalls import Stalls
from tests.timing import upper_bound

QUOTA = 4 << 20
REFUSED_SECONDS_MAX = 2.0
SECONDS = 30


def reclaiming(directory: Path, quota: int = QUOTA, min_age: str = "0s") -> Cluster:
    settings = {"auto-reclaim": "true", "auto-reclaim-min-age": min_age, "quota-backend-bytes": str(quota)}
    return Cluster(directory, settings=settings)


def overwrite(put: Callable[[bytes], object], total: int, size: int) -> None:
    """Write `total` bytes as fast as possible, and check for how long each write is refused. `put` raises NoSpace."""
    stalls, over, value = Stalls(), threading.Event(), os.urandom(size)
    with ThreadPoolExecutor(1) as pool:
        measuring = pool.submit(stalls.measure, over)
        try:
            for _ in range(-(-total // size)):
                began = time.monotonic()
                while not is_accepted(put, value):
                    refused = time.monotonic() - began - stalls.seconds(began)
                    assert refused <= upper_bound(REFUSED_SECONDS_MAX, busy=True)
                    time.sleep(0.01)
        finally:
            over.set()
    measuring.result()


def is_accepted(put: Callable[[bytes], object], value: bytes) -> bool:
    try:
        put(value)
    except errors.NoSpace:
        return False
    return True


@pytest.mark.alone
@pytest.mark.soak(except_for=["1 MiB"])
@pytest.mark.parametrize("quota", [1 << 20, QUOTA], ids=["1 MiB", "4 MiB"])
def test_one_key_is_overwritten_with_ten_times_the_quota(tmp_path: Path, quota: int) -> None:
    with reclaiming(tmp_path, quota) as cluster:
        with kvorum.client(cluster.endpoint(0), timeout=SECONDS) as client:
            client.add_user("root", "secret")
            client.add_role("root")
            client.grant_role("root", "root")
            client.enable_auth()
        with kvorum.client(cluster.endpoint(0), user="root", password="secret", timeout=SECONDS) as client:
            client.put("kept", "live")
            watch, _ = client.watch_response("done")
            overwrite(lambda value: client.put("k", value), 10 * quota, 64 << 10)
            eventually(lambda: is_accepted(lambda value: client.put("done", value), b"yes"))
            assert watch.get(SECONDS).events[0].value == b"yes"
            assert client.get("kept")[0] == b"live"
        assert sum(cluster.metric(node, "kvorum_reclaim_freed_bytes_total") for node in range(3)) >= 8 * quota
        assert any("--auto-reclaim has compacted" in cluster.log(node) for node in range(3))


@pytest.mark.soak
@pytest.mark.parametrize(
    ("quota", "size", "min_age"), [(QUOTA, 1 << 20, "1s"), (1 << 20, 1000, "0s"), (128 << 20, 512 << 10, "1s")]
)
def test_through_etcds_protocol_with_a_member_down(tmp_path: Path, quota: int, size: int, min_age: str) -> None:
    with reclaiming(tmp_path, quota, min_age) as cluster:
        leader = cluster.leader()
        node = (leader + 1) % 3
        with grpc.insecure_channel(cluster.gateway(node)) as channel:
            call = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString)

            def put(value: bytes) -> None:
                try:
                    call(pb.PutRequest(key=b"k", value=value), timeout=SECONDS)
                except grpc.RpcError as error:
                    if error.details() != "etcdserver: mvcc: database space exceeded":
                        raise
                    raise errors.NoSpace from error

            overwrite(put, 5 * quota, size)
            assert cluster.stop(leader) == 0
            overwrite(put, 5 * quota, size)

        def stored() -> int:
            return sum(file.stat().st_blocks * 512 for file in cluster.data_dir(node).rglob("*") if file.is_file())

        eventually(lambda: stored() < 3 * quota + (400 << 20), what="a bounded data directory")


@pytest.mark.soak
def test_live_data_that_fills_the_quota_is_named_until_it_is_deleted(tmp_path: Path) -> None:
    with reclaiming(tmp_path) as cluster, kvorum.client(cluster.endpoint(0), timeout=SECONDS) as client:
        while is_accepted(lambda value: client.put(f"big/{os.urandom(8).hex()}", value), bytes(100_000)):
            pass
        eventually(lambda: "live data alone fills the quota" in kvorumctl(cluster.endpoint(0), "check", "health").out)
        assert "`kvorumctl du`" in kvorumctl(cluster.endpoint(0), "check", "health").out
        assert any("`kvorumctl du`" in cluster.log(node) for node in range(3))
        client.delete_prefix("big/")
        eventually(lambda: is_accepted(lambda value: client.put("k", value), b"v"))
