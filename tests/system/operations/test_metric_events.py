"""The metrics of rare events move on real nodes."""

from __future__ import annotations

from pathlib import Path

import grpc
import pytest

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.catch_up import SETTINGS, expect_same_contents, leave_behind
from tests.system.harness.changing_cluster import ChangingCluster
from tests.system.harness.cluster import Cluster, eventually

pytestmark = pytest.mark.soak

KEYS = "etcd_debugging_mvcc_keys_total"
READS = "etcd_mvcc_db_open_read_transactions"
INSTALLING = "etcd_server_snapshot_apply_in_progress_total"


def test_a_received_snapshot(tmp_path: Path) -> None:
    with Cluster(tmp_path, settings=SETTINGS) as cluster:
        away = leave_behind(cluster)
        cluster.start(away)
        expect_same_contents(cluster)
        eventually(lambda: cluster.metric(away, INSTALLING) == 0, what="the end of the installation")
        assert cluster.metric(away, "etcd_snap_db_save_total_duration_seconds_count") == 1
        assert cluster.metric(away, "etcd_snap_db_fsync_duration_seconds_count") == 1
        eventually(lambda: cluster.metric(away, KEYS) == 105, what="the number of keys")


def test_a_promotion(tmp_path: Path) -> None:
    with ChangingCluster(tmp_path, nodes=2) as cluster:
        cluster.ask(Method.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=cluster.join(1, learner=True)))
        assert cluster.metric(0, "etcd_server_learner_promote_successes") == 1


def test_a_failed_stream_and_an_open_read(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster, grpc.insecure_channel(cluster.gateway(0)) as channel:
        for api, method in (("watch", "Watch/Watch"), ("lease-keepalive", "Lease/LeaseKeepAlive")):
            with pytest.raises(grpc.RpcError):
                next(channel.stream_stream(f"/etcdserverpb.{method}")(iter([b"\xff\xff"]), timeout=30))
            series = f'etcd_network_server_stream_failures_total{{API="{api}",Type="receive"}}'
            eventually(lambda series=series: cluster.metric(0, series) == 1, timeout=40, what=series)
        with kvorum.client(cluster.endpoints, timeout=60.0) as client:
            for number in range(30):
                client.put(f"{number}", bytes(1 << 20))
        unread = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"")
        next(unread)
        eventually(lambda: cluster.metric(0, READS) == 1, what="an open read")
        unread.cancel()
        eventually(lambda: cluster.metric(0, READS) == 0, timeout=40, what="its end")


def test_the_number_of_keys_after_a_restart_and_a_large_deletion(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        with kvorum.client(cluster.endpoints, timeout=60.0) as client:
            for first in range(0, 20_000, 100):
                puts = [client.transactions.put(f"{key % 2}/{key}", "") for key in range(first, first + 100)]
                client.transaction([], puts, [])
        assert cluster.metric(0, KEYS) == 20_000
        cluster.stop(0)
        cluster.start(0)
        eventually(lambda: cluster.metric(0, KEYS) == 20_000, what="the number after the restart")
        with kvorum.client(cluster.endpoints, timeout=60.0) as client:
            assert client.delete_prefix("0/").deleted == 10_000
        eventually(lambda: cluster.metric(0, KEYS) == 10_000, what="the number after the deletion")
