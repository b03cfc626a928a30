"""Every failpoint in the code, in a running cluster: the process crashes or sleeps exactly there.

The test finds the failpoints in the code, so it includes new ones at once. On the leader and on a follower the process
crashes or sleeps for longer than an election, while clients write. A failpoint that is never reached fails its test.
Failpoints that a put does not reach are in PROVOKED. RELEASE and NEW_NODE have their own tests.
"""

from __future__ import annotations

import contextlib
import re
import signal
import time
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.errors import KvorumError
from storage.log.wal import TEST_VARIABLE
from tests.system.harness.cluster import Cluster, alive, eventually
from tests.system.harness.failpoints import (
    NEW_NODE,
    POINTS,
    RELEASE,
    STRUCK,
    FailpointCluster,
    calls,
)
from tests.system.harness.kills import kill_cluster
from tests.system.harness.load import Load
from tests.system.harness.verdict import Judge, contents_of, head, retry

PROVOKED = {"applyBeforeSweep", *(point for point, process in POINTS.items() if process == "supervisor")}
QUICK = ("raftAfterSave", "applyAfterCommit", "applyBeforeSweep", "watchBeforeSend", "supervisor.before_spawn")
"""The crashes of `make integration`: one for each process, and one in background work."""
SLEEP_MS = 1200
SEGMENT_BYTES = 4 << 20


class SharedCluster:
    """The cluster that the tests of this module share."""

    def __init__(self, cluster: FailpointCluster) -> None:
        with kvorum.client(cluster.endpoints) as client:
            for number in range(20):  # revisions to compact, which no history contains
                client.put("before", str(number))
        self.cluster, self.judge, self.compacted = cluster, Judge(cluster), 0
        self.watchers = [kvorum.client([endpoint], discover=False) for endpoint in cluster.endpoints]
        for watcher in self.watchers:  # without watchers the watch process has nothing to send
            watcher.add_watch_prefix_callback("", lambda _: None)

    def role(self, role: str) -> int:
        leader = self.cluster.leader()
        return leader if role == "leader" else (leader + 1) % 3

    def provoke(self, node: int, point: str) -> None:
        """Cause the event that reaches the failpoint, if a put does not."""
        if point == "applyBeforeSweep":
            self.compacted += 1
            client = kvorum.client(self.cluster.endpoint(node), discover=False, timeout=0.3)
            with client, contextlib.suppress(KvorumError):  # the process dies before the answer
                client.compact(self.compacted)
        elif POINTS[point] == "supervisor":
            self.cluster.kill(node, "watch")

    @contextlib.contextmanager
    def load(self, name: str, pause: float = 0.01) -> Iterator[Load]:
        """Run clients during the block and until every node serves them again, then check their history."""
        with Load(self.cluster.endpoints, seed=zlib.crc32(name.encode()), name=name, pause=pause) as load:
            time.sleep(0.1)
            yield load
            self.expect_service(load)
        self.judge(load.history)

    def expect_service(self, load: Load) -> None:
        since = time.monotonic()
        for node in range(3):
            load.served_after(node, since, 30.0)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    with FailpointCluster(tmp_path_factory.mktemp("points"), nodes=3, shared=True) as cluster:
        shared = SharedCluster(cluster)
        yield shared
        for watcher in shared.watchers:
            watcher.close()


@pytest.mark.parametrize(
    ("point", "roles", "pause"),
    [
        *(pytest.param(point, ["leader"], 0.05, id=f"{point}-leader") for point in QUICK),
        *(
            pytest.param(point, ["leader", "follower"], 0.01, id=f"{point}-both", marks=pytest.mark.soak)
            for point in STRUCK
        ),
    ],
)
def test_a_crash_exactly_here_loses_nothing(shared: SharedCluster, point: str, roles: list[str], pause: float) -> None:
    """The process dies in the middle of its work, and again after each restart until the failpoint is disarmed."""
    cluster, process = shared.cluster, POINTS[point]
    with shared.load(f"panic-{point}-{len(roles)}", pause) as load:
        for role in roles:
            node = shared.role(role)
            pid = cluster.pid(node, process)
            cluster.arm(node, f"{point}:panic" if point in PROVOKED else f"{point}:3*panic")
            shared.provoke(node, point)
            if process == "supervisor":
                assert cluster.wait(node) == -signal.SIGKILL
                cluster.disarm(node)
                cluster.start(node, wait=False)
            else:
                eventually(lambda pid=pid: not alive(pid), what=f"{point} at node {node}, the {role}")
                cluster.disarm(node)
            shared.expect_service(load)


@pytest.mark.soak(except_for=["raftBeforeSend"])
@pytest.mark.parametrize("point", [point for point in STRUCK if POINTS[point] != "supervisor"])
def test_a_sleep_exactly_here_breaks_no_promise(shared: SharedCluster, point: str) -> None:
    """On the leader, for longer than an election. It continues in the middle of work that is no longer its own."""
    cluster = shared.cluster
    with shared.load(f"sleep-{point}"):
        node = shared.role("leader")
        pid = cluster.pid(node, POINTS[point])
        cluster.arm(node, f"{point}:{1 if point in PROVOKED else 3}*sleep({SLEEP_MS})")
        shared.provoke(node, point)
        eventually(lambda: sleeps(pid), what=f"{point} at node {node}")
        time.sleep(SLEEP_MS / 1000)
        cluster.disarm(node)
        assert cluster.pid(node, POINTS[point]) == pid, "it woke up and went on"


def sleeps(pid: int) -> bool:
    """Whether the process's main thread sleeps (clock_nanosleep on x86-64 and arm64) and does not poll."""
    return Path(f"/proc/{pid}/syscall").read_text().split()[0] in ("230", "115")


def test_a_crash_while_the_log_lets_go_of_segments_loses_nothing(tmp_path: Path) -> None:
    """A log releases segments that its own store has on disk. No released entry may be needed later.

    Of the 70 values of a round, 64 fill a segment. The others cause a flush of the store, which frees that segment.
    """
    settings = {"election-timeout": "1000", "snapshot-count": "5", "snapshot-catchup-entries": "0"}
    environment = {TEST_VARIABLE: str(SEGMENT_BYTES)}
    with FailpointCluster(tmp_path, nodes=3, settings=settings, environment=environment) as cluster:
        for round, (of_leader, of_follower) in enumerate((("Before", "After"), ("After", "Before"))):
            leader = cluster.leader()
            armed = {leader: f"journal{of_leader}Release", (leader + 1) % 3: f"journal{of_follower}Release"}
            assert set(armed.values()) == RELEASE
            pids = {node: cluster.pid(node, "raft") for node in armed}
            fill(cluster, round, range(50))
            for node, point in armed.items():
                cluster.arm(node, f"{point}:panic")
            with ThreadPoolExecutor(1) as pool:
                rest = pool.submit(fill, cluster, round, range(50, 70))
                for node, pid in pids.items():
                    eventually(lambda pid=pid: not alive(pid), what=f"{armed[node]} at node {node}")
                    cluster.disarm(node)
                rest.result()
            expect(cluster, round)
        eventually(lambda: oldest_segment(cluster) > 1, what="a segment let go on every node")
        kill_cluster(cluster)
        for node in range(3):
            cluster.start(node, wait=False)
        cluster.await_ready()
        expect(cluster, 1)


def fill(cluster: Cluster, round: int, numbers: range) -> None:
    """A 64th of a segment for each number, over ten keys."""
    with kvorum.client(cluster.endpoints, timeout=20.0) as client:
        for number in numbers:
            value = f"{round}.{number}.".encode().ljust(SEGMENT_BYTES // 64, b"x")
            retry(lambda number=number, value=value: client.put(f"big/{number % 10}", value))


def expect(cluster: Cluster, round: int) -> None:
    revision = head(cluster)
    for endpoint in cluster.endpoints:
        values = [kv.value[:10].split(b".")[:2] for kv in contents_of(endpoint, revision)]
        assert values == [[b"%d" % round, b"%d" % (60 + key)] for key in range(10)]


def oldest_segment(cluster: Cluster) -> int:
    """The oldest segment of the node with the longest log."""
    segments = [sorted((cluster.data_dir(node) / "wal").glob("*.wal")) for node in range(3)]
    return min(int(found[0].stem, 16) for found in segments)


@pytest.mark.parametrize("point", sorted(NEW_NODE))
def test_a_crash_while_a_node_is_new_leaves_a_directory_that_it_can_use(tmp_path: Path, point: str) -> None:
    """The epoch file exists, and member.json does not yet, or has just been written."""
    cluster = FailpointCluster(tmp_path, nodes=1)
    cluster.arm(0, f"{point}:panic")
    try:
        cluster.start(0, wait=False)
        assert cluster.wait(0) == -signal.SIGKILL
        cluster.disarm(0)
        cluster.start(0)
        cluster.request(0, wire.Method.PUT, pb.PutRequest(key=b"a", value=b"1"))
    finally:
        cluster.close()


def test_no_point_is_forgotten() -> None:
    """`points` can read the name in every call, so one of the tests above includes it."""
    for file, _, argument in calls():
        assert re.fullmatch(r'f?"[^"]+"', argument), f"{file}: hit({argument})"
    assert set(POINTS) >= RELEASE | NEW_NODE
    assert not any("{" in point for point in POINTS)
    assert len(STRUCK) >= 15
