"""No response header goes back in time at one member, whatever restarts."""

from __future__ import annotations

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from google.protobuf.message import Message

import kvorum
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster, eventually

ALWAYS: dict[Method, Message] = {
    Method.STATUS: pb.StatusRequest(),
    Method.HELLO: pb.HelloRequest(protocol=wire.PROTOCOL),
}
WITHOUT_QUORUM = ALWAYS | {
    Method.HASH: pb.HashRequest(),
    Method.HASH_KV: pb.HashKVRequest(revision=2),
    Method.RANGE: pb.RangeRequest(key=b"a", serializable=True),
}
WITH_QUORUM = WITHOUT_QUORUM | {
    Method.ALARM: pb.AlarmRequest(),
    Method.AUTH_STATUS: pb.AuthStatusRequest(),
    Method.LEASE_KEEP_ALIVE: pb.LeaseKeepAliveRequest(ID=1),
    Method.LEASE_TIME_TO_LIVE: pb.LeaseTimeToLiveRequest(ID=1),
    Method.LEASE_LEASES: pb.LeaseLeasesRequest(),
    Method.TXN: pb.TxnRequest(),
}


def write(cluster: Cluster) -> pb.ResponseHeader:
    """A few puts. The WAL does not record that the last one is committed. Returns its header."""
    responses = [cluster.request(0, Method.PUT, pb.PutRequest(key=b"a", value=b"%d" % n)) for n in range(5)]
    header: pb.ResponseHeader = responses[-1].header  # type: ignore[attr-defined]
    return header


def expect_no_older(cluster: Cluster, requests: dict[Method, Message], before: pb.ResponseHeader) -> None:
    """All requests are sent at once, so that each is among the first that the member gets."""

    def attempt(method: Method) -> pb.ResponseHeader | None:
        try:
            return cluster.request(0, method, requests[method]).header  # type: ignore[attr-defined,no-any-return]
        except errors.Unavailable, errors.TimedOut:
            return None

    with ThreadPoolExecutor(len(requests)) as pool:
        headers = pool.map(lambda method: eventually(lambda: attempt(method), what=method.name), requests)
        for method, header in zip(requests, headers, strict=True):
            assert header is not None
            assert header.revision >= before.revision, method.name
            assert header.raft_term >= before.raft_term, method.name


def test_headers_do_not_fall_after_restarts(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=2) as cluster:
        before = write(cluster)
        cluster.kill(0, "apply")
        expect_no_older(cluster, WITH_QUORUM, before)

        before = write(cluster)
        cluster.destroy(1)
        cluster.destroy(0)
        cluster.start(0, wait=False)
        expect_no_older(cluster, WITHOUT_QUORUM, before)
        with kvorum.client(cluster.endpoints[:1], discover=False, timeout=30.0) as client:
            assert client.get("a", serializable=True)[0] == b"4"
        assert "RAFT NO LEADER" in cluster.http(0, "/health")[1]
        assert cluster.http(0, "/health?serializable=true")[0] == 200

        cluster.destroy(0)
        shutil.rmtree(cluster.data_dir(0) / "store")
        cluster.start(0, wait=False)
        expect_no_older(cluster, ALWAYS, before)
