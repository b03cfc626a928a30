"""etcd's own proxy in front of kvorum: one watch at the server for many clients, a namespace for each team."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack

import grpc
import pytest

from kvorum import etcd_pb2 as pb
from kvorum.wire import METHODS, Method
from tests.conftest import OUTLIVING, PortBlock, environment
from tests.support.children import Child
from tests.support.etcds import binary
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.commands import etcdctl
from tests.timing import HANG_SECONDS

WATCHERS = 50


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("behind"), shared=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def proxy(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a proxy that puts `team/` before all keys."""
    block = PortBlock(200)
    address = f"127.0.0.1:{block.base}"
    gateways = ",".join(cluster.gateway(node) for node in range(3))
    options = [f"--listen-addr={address}", f"--endpoints={gateways}", "--namespace=team/"]
    directory = tmp_path_factory.mktemp("proxy")
    with (directory / "log").open("w") as log:
        command = [binary("etcd"), "grpc-proxy", "start", f"--data-dir={directory}", *options]
        process = subprocess.Popen(command, stdout=log, stderr=log, env=environment())
    OUTLIVING.add(process.pid)
    try:
        eventually(lambda: not etcdctl(address, "put", "ready", "1").code, what="the proxy")
        yield address
    finally:
        process.kill()
        process.wait()
        block.release()


@pytest.mark.soak
def test_a_namespace_is_a_prefix(cluster: Cluster, proxy: str) -> None:
    assert etcdctl(proxy, "put", "a", "1").out == "OK\n"
    assert etcdctl(proxy, "get", "a").out == "a\n1\n"
    assert etcdctl(cluster.gateway(1), "get", "team/a").out == "team/a\n1\n"
    assert etcdctl(proxy, "get", "", "--from-key", "--keys-only").out.split() == ["a", "ready"]
    assert etcdctl(proxy, "lock", "mutex", "echo", "held").out == "held\n"
    lease = etcdctl(proxy, "lease", "grant", "60").out.split()[1]
    assert etcdctl(proxy, "put", "b", "1", f"--lease={lease}").code == 0
    assert etcdctl(proxy, "lease", "keep-alive", "--once", lease).code == 0
    assert etcdctl(proxy, "lease", "revoke", lease).code == 0
    assert etcdctl(proxy, "get", "b").out == ""


@pytest.mark.soak
def test_many_watchers_cost_the_cluster_one(cluster: Cluster, proxy: str) -> None:
    """They go on when the node behind them is gone."""
    shape, over = METHODS[Method.WATCH], threading.Event()

    def requests() -> Iterator[pb.WatchRequest]:
        yield pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"watched"))
        over.wait()  # the proxy ends a stream to which nothing more can come

    with ExitStack() as stack:
        stack.callback(over.set)
        streams = []
        for _ in range(WATCHERS):
            channel = stack.enter_context(grpc.insecure_channel(proxy, [("grpc.use_local_subchannel_pool", 1)]))
            watch = channel.stream_stream(shape.path, shape.request.SerializeToString, shape.response.FromString)
            streams.append(watch(requests(), timeout=4 * HANG_SECONDS))
            assert next(streams[-1]).created
        watchers = [cluster.metric(node, "etcd_debugging_mvcc_watcher_total") for node in range(3)]
        assert sum(watchers) < WATCHERS / 5
        for value in (b"1", b"2"):
            assert etcdctl(proxy, "put", "watched", value.decode()).code == 0
            for stream in streams:
                (event,) = next(stream).events
                assert (event.kv.key, event.kv.value) == (b"watched", value)
            node = max(range(3), key=watchers.__getitem__)
            cluster.kill(node, "supervisor")
            cluster.start(node)


@pytest.mark.soak
def test_a_gateway_passes_connections_on(cluster: Cluster, ports: PortBlock) -> None:
    """`etcd gateway`, which knows nothing of gRPC."""
    address = f"127.0.0.1:{ports.base}"
    gateways = ",".join(cluster.gateway(node) for node in range(3))
    command = [binary("etcd"), "gateway", "start", f"--endpoints={gateways}", f"--listen-addr={address}"]
    with Child(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=environment()) as process:
        try:
            eventually(lambda: not etcdctl(address, "put", "g", "1").code, what="the gateway")
            assert etcdctl(address, "get", "g").out == "g\n1\n"
        finally:
            process.kill()
