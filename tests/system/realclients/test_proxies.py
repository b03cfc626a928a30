"""kvorumctl and the client through real nginx and HAProxy, in front of kvorum and of etcd. etcdctl is the oracle."""

from __future__ import annotations

import io
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.client_urls import ClientUrl, GrpcOptions, Tls
from kvorum.recipes import Lock
from kvorum.sync.client import Client
from kvorum.wire import Method
from tests import etcd_build
from tests.conftest import PortBlock
from tests.kvorum._connections.grpc.http2_peer import Peer
from tests.support import etcds, proxies
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import Cluster
from tests.system.harness.commands import kvorumctl
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.soak

ROUTES = ["nginx plain", "nginx terminating", "haproxy plain", "haproxy terminating", "haproxy passing"]
PATIENT = f"--dial-timeout={HANG_SECONDS}s", f"--command-timeout={HANG_SECONDS}s"
LARGE_KEYS = 24
"""Of 1 MB each: more than the windows and buffers on the way can hold."""


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return TlsFiles(tmp_path_factory.mktemp("pki") / "files")


@pytest.fixture(scope="module", params=["kvorum", "etcd"])
def backend(request, tmp_path_factory, files):
    directory = tmp_path_factory.mktemp(request.param)
    with ExitStack() as stack:
        if request.param == "kvorum":
            address = stack.enter_context(Cluster(directory, 1, shared=True)).gateway(0)
        else:
            address = stack.enter_context(etcds.etcd(directory, program=etcd_build.program("etcd"))).endpoints[0]
        with connect(f"http://{address}", files) as client:
            for number in range(LARGE_KEYS):
                client.put(f"large/{number}", os.urandom(1_000_000))
        yield address


@pytest.fixture(params=ROUTES)
def route(request, tmp_path, backend, files):
    program, port = request.param.split()
    with getattr(proxies, program)(tmp_path, backend, files) as proxy:
        yield proxy, getattr(proxy, port)


@pytest.fixture
def prefix(tmp_path):
    return f"{tmp_path.name}/"


def connect(url, files):
    options = GrpcOptions(Tls(files.ca_file), keepalive_timeout_seconds=HANG_SECONDS)
    return Client([ClientUrl(url, options)], timeout=HANG_SECONDS, dial_timeout=HANG_SECONDS)


def outcomes_of(url, files, *words):
    """The exit code and the output of etcdctl and of kvorumctl."""
    words = (f"--cacert={files.ca_file}", *words) if url.startswith("https") else words
    command = [etcd_build.program("etcdctl"), f"--endpoints={url}", *words]
    oracle = subprocess.run(command, capture_output=True, text=True, timeout=HANG_SECONDS, check=False)
    return (oracle.returncode, oracle.stdout), tuple(kvorumctl(url, *words)[:2])


def put_all(client, keys):
    calls = [client.submit(Method.PUT, pb.PutRequest(key=key.encode()).SerializeToString()) for key in keys]
    for call in calls:
        client.wait(call)
    return [call.error for call in calls]


def versions(client, prefix):
    return {kv.key.decode(): kv.version for kv in client.get_prefix_response(prefix).kvs}


def test_commands_print_what_etcdctl_prints(route, files, prefix):
    _, url = route
    for words in (["put", prefix, "ü"], ["get", prefix], ["member", "list"], ["lock", prefix, "true"]):
        oracle, ours = outcomes_of(url, files, *PATIENT, *words)
        assert (ours, oracle[0]) == (oracle, 0)
    assert outcomes_of(url, files, *PATIENT, "get", prefix, "--rev=999999999") == ((1, ""), (1, ""))


def test_writes_a_watch_and_a_lock_go_on_through_reloads(route, files, prefix):
    proxy, url = route
    with connect(url, files) as client, ThreadPoolExecutor(1) as pool, Lock(client, f"lock/{prefix}") as lock:
        events, _ = client.watch_prefix(prefix)
        outcomes = {}
        for _ in range(3):
            reloading = pool.submit(proxy.reload)
            is_last = False
            while not is_last:
                is_last = reloading.done()
                keys = [f"{prefix}{len(outcomes) + number}" for number in range(150)]
                outcomes.update(zip(keys, put_all(client, keys), strict=True))
                assert client.refresh_lease(client.get_response(lock.key).kvs[0].lease).TTL > 0
            reloading.result()
        assert set(outcomes.values()) == {None}
        assert versions(client, prefix) == dict.fromkeys(outcomes, 1)
        assert sorted(next(events).key.decode() for _ in outcomes) == sorted(outcomes)
        assert lock.is_acquired()


def test_a_snapshot_and_a_streamed_range_go_on_through_a_reload(route, files):
    proxy, url = route
    reloads = []

    def reload_once(written, _total):
        if written and not reloads:
            reloads.append(proxy.reload())

    with connect(url, files) as client:  # not both at once: in HAProxy 2.6, an unread stream blocks the others
        assert client.snapshot(io.BytesIO(), progress=reload_once) > LARGE_KEYS * 1_000_000
        parts = client.stream(pb.RangeRequest(key=b"large/", range_end=b"large0"))
        count = len(next(parts).kvs)
        proxy.reload()
        assert count + sum(len(part.kvs) for part in parts) == LARGE_KEYS


def test_more_watches_than_a_proxy_allows_streams(route, files, prefix):
    with connect(route[1], files) as client:
        watches = {f"{prefix}{number}": client.watch(f"{prefix}{number}")[0] for number in range(200)}
        assert set(put_all(client, watches)) == {None}
        assert [next(events).key.decode() for events in watches.values()] == list(watches)


@pytest.mark.parametrize("requests_max", [5, 6, 50])
def test_nginx_with_few_requests_per_connection(tmp_path, backend, files, prefix, requests_max):
    with proxies.nginx(tmp_path, backend, files, requests_max) as proxy, connect(proxy.plain, files) as client:
        events, _ = client.watch_prefix(prefix)
        keys = [f"{prefix}{number}" for number in range(60)]
        assert set(put_all(client, keys)) == {None}
        assert versions(client, prefix) == dict.fromkeys(keys, 1)
        assert sorted(next(events).key.decode() for _ in keys) == sorted(keys)
        for words in (["snapshot", "save", tmp_path / "db"], ["lock", prefix, "true"]):
            assert kvorumctl(proxy.terminating, f"--cacert={files.ca_file}", *PATIENT, *words).code == 0


@pytest.mark.parametrize("program", [proxies.nginx, proxies.haproxy])
def test_a_backend_that_is_down(tmp_path, files, program):
    ports = PortBlock(200)
    with program(tmp_path, f"127.0.0.1:{ports.base}", files) as proxy:
        assert outcomes_of(proxy.terminating, files, "put", "a", "b") == ((1, ""), (1, ""))
        err = kvorumctl(proxy.terminating, f"--cacert={files.ca_file}", "--dial-timeout=5s", "put", "a", "b").err
        assert ("HTTP status 50" in err, "may have been done" in err) == (True, False)
    ports.release()


@pytest.mark.parametrize("program", [proxies.nginx, proxies.haproxy])
def test_a_write_is_not_repeated_if_the_backend_dies_before_its_response(tmp_path, files, program):
    """HAProxy then sends REFUSED_STREAM, and etcdctl does repeat the write."""
    with closing(Peer()) as peer, program(tmp_path, peer.url.removeprefix("http://"), files) as proxy:
        peer.first(lambda request: request.link.hang_up())
        with connect(proxy.plain, files) as client:
            with pytest.raises(errors.Ambiguous):
                client.put("a", "b")
            assert len(peer.requests) == 1
            client.put("a", "b")
