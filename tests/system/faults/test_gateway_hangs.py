"""The gateway gives up on a process that hangs. When that process continues, it keeps nothing of the failed streams."""

from __future__ import annotations

import queue
from pathlib import Path

import grpc

from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster, eventually

WATCHERS = "etcd_debugging_mvcc_watcher_total"


def test_a_watch_process_that_continues_drops_the_streams_that_have_failed_meanwhile(tmp_path: Path) -> None:
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")).SerializeToString()
    large = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k" * 50_000)).SerializeToString()
    requests: queue.Queue[bytes | None] = queue.Queue()
    with (
        Cluster(tmp_path, nodes=1, settings={"heartbeat-interval": "30"}) as cluster,
        grpc.insecure_channel(cluster.gateway(0)) as channel,
    ):
        watch = channel.stream_stream(wire.METHODS[Method.WATCH].path)
        stream = watch(iter(requests.get, None), wait_for_ready=True)
        try:
            requests.put(create)
            assert pb.WatchResponse.FromString(next(stream)).created
            eventually(lambda: cluster.metric(0, WATCHERS) == 1, what="a watcher")
            cluster.pause(0, "watch")
            eventually(lambda: requests.put(large) or stream.done(), what="the end of the stream")
            assert stream.code() is grpc.StatusCode.UNAVAILABLE
        finally:
            requests.put(None)
        cluster.resume()
        eventually(lambda: cluster.metric(0, WATCHERS) == 0, timeout=60, what="the end of its watchers")
        again = watch(iter([create]))
        assert pb.WatchResponse.FromString(next(again)).created
        again.cancel()
