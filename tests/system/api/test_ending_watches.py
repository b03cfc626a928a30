"""However the node ends a watch stream, a quiet watch can resume, on every transport of etcd's API."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import queue
import signal
import socket
import time

import grpc
import pytest

from cluster.runtime.stop_times import DRAIN_SECONDS
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.json_api import b64, port_of
from tests.system.harness.websockets import Socket
from tests.timing import HANG_SECONDS, upper_bound

CREATE = {"create_request": {"key": b64("quiet")}}


def over_grpc(cluster):
    """Like the other transports, yields the revision of each response, and then the code of the error."""
    requests = queue.SimpleQueue()
    requests.put(pb.WatchRequest(create_request={"key": b"quiet"}).SerializeToString())
    with grpc.insecure_channel(cluster.gateway(0), [("grpc.enable_http_proxy", 0)]) as channel:
        stream = channel.stream_stream(wire.METHODS[Method.WATCH].path)(
            iter(requests.get, None), 2 * HANG_SECONDS, wait_for_ready=True
        )
        try:
            for response in map(pb.WatchResponse.FromString, stream):
                yield response.header.revision
        except grpc.RpcError as error:
            assert error.details().startswith("etcdserver: ")  # noqa: PT017
            yield f"code {error.code().value[0]}"
        finally:
            requests.put(None)


def over_json(cluster):
    """An incomplete response raises IncompleteRead."""
    connection = http.client.HTTPConnection("127.0.0.1", port_of(cluster), timeout=HANG_SECONDS)
    with contextlib.closing(connection):
        connection.request("POST", "/v3/watch", json.dumps(CREATE))
        response = connection.getresponse()
        yield summary(json.loads(response.readline()))
        yield from map(summary, map(json.loads, response.read().splitlines()))


def over_websocket(cluster):
    with contextlib.closing(Socket(port_of(cluster), "/v3/watch")) as websocket:
        websocket.say(CREATE)
        yield from map(summary, iter(websocket.line, "closed"))


def summary(line):
    return f"code {line['error']['code']}" if "error" in line else int(line["result"]["header"]["revision"])


def begin_watches(cluster):
    streams = [transport(cluster) for transport in (over_grpc, over_json, over_websocket)]
    assert len({next(stream) for stream in streams}) == 1
    return streams


def put(cluster, key, value=b""):
    return cluster.request(0, Method.PUT, pb.PutRequest(key=key, value=value)).header.revision


def stop(cluster):
    assert cluster.stop(0) == 0


def stop_every_process(cluster):
    """As systemd does by default."""
    for name, pid in sorted(cluster.pids(0).items()):
        if name != "run_dir":
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
    assert cluster.wait(0) == 0


def stop_watch(cluster):
    os.kill(cluster.pid(0, "watch"), signal.SIGTERM)


def kill_watch(cluster):
    cluster.kill(0, "watch")


def freeze_watch(cluster):
    cluster.pause(0, "watch")


def freeze_watch_and_stop_gateway(cluster):
    cluster.pause(0, "watch")
    os.kill(cluster.pid(0, "gateway"), signal.SIGTERM)


def await_ticks_of_watch(cluster):
    """A tick queues the bookmarks, and the following ones show that they have been sent."""
    gauge = "etcd_debugging_mvcc_watcher_total"
    for _ in range(2):
        count = cluster.metric(0, gauge)
        with contextlib.closing(over_json(cluster)) as stream:
            next(stream)
            eventually(lambda count=count: cluster.metric(0, gauge) > count)
        eventually(lambda count=count: cluster.metric(0, gauge) <= count)


@pytest.mark.soak(except_for=["stop", "kill_watch"])
@pytest.mark.parametrize(
    "cause", [stop, stop_every_process, stop_watch, kill_watch, freeze_watch, freeze_watch_and_stop_gateway]
)
def test_only_the_watches_that_a_compaction_has_overtaken_are_notified(tmp_path, cause):
    with Cluster(tmp_path, nodes=1) as cluster:
        overtaken = begin_watches(cluster)
        revision = [put(cluster, b"other") for _ in range(3)][-1]
        cluster.request(0, Method.COMPACT, pb.CompactionRequest(revision=revision))
        recent = begin_watches(cluster)
        eventually(lambda: cluster.metric(0, "etcd_debugging_mvcc_watcher_total") == 6)
        await_ticks_of_watch(cluster)
        cause(cluster)
        error = f"code {int(errors.Stopped.code)}"
        assert [list(stream) for stream in overtaken] == [[revision, error]] * 3
        assert [list(stream) for stream in recent] == [[error]] * 3
        cluster.resume()


@pytest.mark.soak
@pytest.mark.alone
def test_clients_that_do_not_read_do_not_delay_a_stop(tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster, socket.create_connection(("127.0.0.1", port_of(cluster))) as frozen:
        frozen.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))
        streams = begin_watches(cluster)
        for _ in range(40):
            put(cluster, b"quiet", bytes(1 << 20))
        began = time.monotonic()
        stop(cluster)
        assert time.monotonic() - began < upper_bound(DRAIN_SECONDS + 1)
        for stream in streams:
            stream.close()
