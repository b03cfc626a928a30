"""The log, systemd's notification and the probes report a member as ready only when all of its ports serve."""

from __future__ import annotations

import fcntl
import socket
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from cluster.runtime.metrics import LAST_TURN
from tests.system.harness import catch_up
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS

READY = "ready to serve client requests"
GATEWAYS = {"gateway-processes": "2"}


@pytest.fixture
def systemd() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind("")
        listener.setblocking(False)
        yield listener


def start(cluster: Cluster, node: int, systemd: socket.socket, process: str) -> None:
    """Start the node with an empty log, and wait until `process` listens."""
    (cluster.directory / f"{cluster.places[node].name}.log").unlink(missing_ok=True)
    cluster.start(node, wait=False, settings=GATEWAYS, NOTIFY_SOCKET="@" + systemd.getsockname()[1:].decode())
    eventually(lambda: cluster.metric(node, f'{LAST_TURN}{{process="{process}"}}'))


@contextmanager
def withheld(cluster: Cluster, node: int, process: str) -> Iterator[None]:
    """Kill the process, and hold the lock that its successor needs."""
    cluster.pid(node, process)
    path = cluster.data_dir(node) / f"LOCK.{process}"
    path.unlink()
    with open(path, "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        cluster.kill(node, process)
        yield


def expect_waiting_for(cluster: Cluster, node: int, systemd: socket.socket, process: str) -> None:
    def blames_the_process(path: str) -> bool:
        status, text = cluster.http(node, path)
        assert (status, READY in cluster.log(node)) == (503, False)
        return f"its {process} process does not serve clients" in text

    eventually(lambda: cluster.metric(node, "kvorum_member_ready"))
    for path in ("/readyz", "/health"):
        eventually(lambda path=path: blames_the_process(path))
    with pytest.raises(BlockingIOError):
        systemd.recv(100)
    for path in ("/livez/serializable_read", "/health?serializable=true"):
        assert cluster.http(node, path)[0] == 200


def expect_ready(cluster: Cluster, node: int, systemd: socket.socket) -> None:
    systemd.settimeout(HANG_SECONDS)
    assert systemd.recv(100) == b"READY=1"
    put = urllib.request.Request(f"http://{cluster.gateway(node)}/v3/kv/put", b'{"key": "aw=="}')
    urllib.request.urlopen(put, timeout=HANG_SECONDS).close()
    assert READY in cluster.log(node)
    eventually(lambda: cluster.http(node, "/readyz")[0] == 200)


def test_a_first_start_waits_for_each_gateway(tmp_path: Path, systemd: socket.socket) -> None:
    with closing(Cluster(tmp_path, 2)) as cluster:
        start(cluster, 0, systemd, "gateway-2")
        cluster.pause(0, "gateway-2")
        cluster.start(1)
        expect_waiting_for(cluster, 0, systemd, "gateway-2")
        assert cluster.http(0, "/livez")[0] == 200
        cluster.resume()
        expect_ready(cluster, 0, systemd)


@pytest.mark.soak
def test_a_first_start_waits_for_the_watch_process(tmp_path: Path, systemd: socket.socket) -> None:
    with closing(Cluster(tmp_path, 2)) as cluster:
        start(cluster, 0, systemd, "watch")
        with withheld(cluster, 0, "watch"):
            cluster.start(1)
            expect_waiting_for(cluster, 0, systemd, "watch")
            with pytest.raises(urllib.error.HTTPError) as refusal:
                urllib.request.urlopen(f"http://{cluster.gateway(0)}/readyz", timeout=HANG_SECONDS)
            assert b"its watch process" in refusal.value.read()
        expect_ready(cluster, 0, systemd)


@pytest.mark.soak
@pytest.mark.parametrize("needs_snapshot", [False, True], ids=["log", "snapshot"])
def test_a_restart_waits_for_the_gateway(tmp_path: Path, systemd: socket.socket, needs_snapshot: bool) -> None:
    with Cluster(tmp_path, settings=catch_up.SETTINGS) as cluster:
        node = catch_up.leave_behind(cluster) if needs_snapshot else 0
        cluster.destroy(node)
        for other in {0, 1, 2} - {node}:
            cluster.pause(other, "raft")
        start(cluster, node, systemd, "gateway")
        with withheld(cluster, node, "apply"):
            cluster.resume()
            eventually(lambda: cluster.metric(node, 'kvorum_gateway_refusing{process="gateway"}'))
            cluster.pause(node, "gateway")
        expect_waiting_for(cluster, node, systemd, "gateway")
        cluster.resume()
        expect_ready(cluster, node, systemd)
        assert bool(catch_up.received(cluster, node)) == needs_snapshot
