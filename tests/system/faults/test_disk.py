"""Real nodes on slow, broken and full disks: T2, T3 and T8, and D4 in docs/reference/guarantees.md."""

from __future__ import annotations

import json
import queue
import random
import threading
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

import kvorum
from cluster.runtime.exits import Exit
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.cluster import eventually
from tests.system.harness.disk import Disks, fill, small_disk
from tests.system.harness.load import Load
from tests.system.harness.stalls import no_election
from tests.system.harness.verdict import Judge
from tests.timing import HANG_SECONDS, slowness

WAL, STORE = "/wal/", "/store/"
ELECTION_SECONDS = 0.5  # of Cluster


class Call(threading.Thread):
    """A put under way. `error` and `done` have its result."""

    def __init__(self, endpoint: str, key: str, value: str) -> None:
        super().__init__(daemon=True)
        self.endpoint, self.key, self.value = endpoint, key, value
        self.done = False
        self.error: Exception | None = None
        self.start()

    def run(self) -> None:
        try:
            with kvorum.client([self.endpoint], discover=False, timeout=20.0) as client:
                client.put(self.key, self.value)
        except errors.KvorumError as error:
            self.error = error
        else:
            self.done = True


@pytest.fixture(scope="module")
def lone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Disks]:
    with Disks(tmp_path_factory.mktemp("lone"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Disks]:
    with Disks(tmp_path_factory.mktemp("trio"), nodes=3, shared=True) as cluster:
        yield cluster


# ---- slow disks: nothing is acknowledged or shown before it is on disk


def test_a_single_node_acknowledges_and_shows_nothing_before_it_is_on_disk(lone: Disks) -> None:
    """T2 (etcd #14370: a lone member answered before its log was synced), T8, K4."""
    with kvorum.client(lone.endpoints) as client:
        client.put("a", "before")
        responses, cancel = client.watch_response("a")
        lone.block(0, WAL)
        try:
            call = Call(lone.endpoint(0), "a", "after")
            time.sleep(1.0)
            assert not call.done
            assert client.get("a", serializable=True)[0] == b"before"
            assert not responses._queue.items, "and no watcher is told"  # type: ignore[attr-defined]
        finally:
            lone.heal(0)
        eventually(lambda: call.done, timeout=40, what="the answer")
        assert [event.value for event in next(responses).events] == [b"after"]
        cancel()


def test_a_majority_of_disks_must_have_it_and_heartbeats_do_not_wait_for_them(trio: Disks) -> None:
    """T2: while both followers' disks hang for two election timeouts, no write is acknowledged, and the leader stays.
    If only the leader's disk hangs, the followers are the majority."""
    leader = trio.leader()
    followers = [node for node in range(3) if node != leader]
    with kvorum.client([trio.endpoint(leader)], discover=False) as client, no_election(trio):
        client.put("a", "before")
        for node in followers:
            trio.block(node, WAL)
        try:
            call = Call(trio.endpoint(leader), "a", "after")
            time.sleep(2 * ELECTION_SECONDS)
            assert not call.done
            assert client.get("a", serializable=True)[0] == b"before"
            trio.heal(followers[0])
            eventually(lambda: call.done, timeout=20, what="the answer of two of three")
        finally:
            for node in followers:
                trio.heal(node)
        trio.block(leader, WAL)
        try:
            call = Call(trio.endpoint(followers[0]), "a", "again")
            eventually(lambda: call.done, timeout=20, what="the answer")
            assert client.get("a", serializable=True)[0] == b"after", "on the leader itself it is not durable yet"
        finally:
            trio.heal(leader)
        eventually(lambda: client.get("a", serializable=True)[0] == b"again", timeout=20, what="shown there, too")


@pytest.mark.soak(except_for=["follower"])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_member_whose_disk_hangs_renews_the_leases_of_its_clients(trio: Disks, role: str) -> None:
    """L9, for a client that knows no other member: one stream serves from before the fault until after it."""
    node = (trio.leader() + (role == "follower")) % 3
    requests: queue.Queue[bytes | None] = queue.Queue()
    with (
        kvorum.client([trio.endpoint((node + 1) % 3)], discover=False) as other,
        grpc.insecure_channel(trio.gateway(node)) as channel,
    ):
        lease = other.lease(600)
        keep_alive = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
        stream = keep_alive(iter(requests.get, None), wait_for_ready=True, timeout=HANG_SECONDS)

        def refuses_after_a_renewal() -> float:
            refuses = trio.metric(node, 'kvorum_gateway_refusing{process="gateway"}')
            requests.put(pb.LeaseKeepAliveRequest(ID=lease.id).SerializeToString())
            assert pb.LeaseKeepAliveResponse.FromString(next(stream)).TTL == 600
            return refuses

        try:
            eventually(lambda: not refuses_after_a_renewal(), what="a member that serves")
            trio.block(node, WAL)
            other.put("a", "during")
            eventually(refuses_after_a_renewal, what="a member that refuses new clients")
            url, body = f"http://{trio.gateway(node)}/v3/lease/keepalive", b'{"ID":"%d"}' % lease.id
            with urllib.request.urlopen(url, body, timeout=20 * slowness()) as response:
                assert json.load(response)["result"]["TTL"] == "600"
            trio.heal(node)
            eventually(lambda: not refuses_after_a_renewal(), what="a member that serves again")
        finally:
            trio.heal(node)
            requests.put(None)
        lease.revoke()


# ---- broken disks: the node ends, and the others continue


@pytest.mark.soak(except_for=["sync-25", "write-90"])
@pytest.mark.parametrize(("call", "nth"), [*(("sync", nth) for nth in (1, 2, 3, 6, 25)), ("write", 3), ("write", 90)])
def test_an_error_of_the_log_s_disk_ends_the_node_and_loses_nothing_acknowledged(
    tmp_path: Path, call: str, nth: int
) -> None:
    """T3, D4: no retry (it would succeed), no acknowledgement afterwards, and an exit code with the reason."""
    cluster = Disks(tmp_path, nodes=1)
    acknowledged = -1
    try:
        (cluster.fail if call == "sync" else cluster.fail_write)(0, WAL, nth)
        cluster.start(0, wait=False)
        with kvorum.client(cluster.endpoints, timeout=1.0, dial_timeout=0.3) as client:
            for number in range(1000):
                if cluster._process(0).poll() is not None:
                    break
                try:
                    client.put("number", str(number))
                except errors.KvorumError:
                    continue
                acknowledged = number
        assert cluster.wait(0) == Exit.DISK_FAILED
        assert "Input/output error" in cluster.log(0)
        cluster.heal(0)
        cluster.start(0)
        with kvorum.client(cluster.endpoints) as client:
            found = client.get("number")[0]
            assert acknowledged == -1 or int(found or -1) >= acknowledged
            client.put("number", "again")
    finally:
        cluster.close()


def test_a_sync_of_the_store_that_fails_ends_the_node_and_loses_nothing_acknowledged(tmp_path: Path) -> None:
    """T14: a thread of RocksDB does the flush. Its failure must end the whole process."""
    with Disks(tmp_path, nodes=1, settings={"heartbeat-interval": "10"}) as cluster:  # flushed every 3 s
        with kvorum.client(cluster.endpoints) as client:
            for number in range(100):
                client.put(f"key{number}", str(number))
        cluster.fail(0, STORE, 1)
        assert cluster.wait(0) == Exit.DISK_FAILED
        cluster.heal(0)
        cluster.start(0)
        with kvorum.client(cluster.endpoints) as client:
            assert len(client.get_prefix("key")) == 100


def test_when_the_epoch_cannot_be_synced_the_node_ends(tmp_path: Path) -> None:
    """cluster/datadir/data_dir.py: if an epoch were used twice, messages of a dead process could not be recognised."""
    with Disks(tmp_path, nodes=1) as cluster:
        cluster.fail(0, "/epoch", 1)
        cluster.kill(0, "watch")
        assert cluster.wait(0) == Exit.DISK_FAILED
        cluster.heal(0)
        cluster.start(0)


def test_the_cluster_continues_with_one_broken_disk_of_three(trio: Disks) -> None:
    """The leader's disk fails. The others continue, and the node comes back with its data."""
    judge = Judge(trio)
    with Load(trio.endpoints, seed=1, name="broken", pause=0.05) as load:
        time.sleep(0.3)
        leader = trio.leader()
        since = time.monotonic()
        trio.fail(leader, WAL, 20)
        assert trio.wait(leader) == Exit.DISK_FAILED
        for node in range(3):
            if node != leader:
                load.served_after(node, since, 40.0)
        trio.heal(leader)
        trio.start(leader, wait=False)
        load.served_after(leader, time.monotonic(), 60.0)
    judge(load.history)


# ---- full disks: writes are refused, and everything else continues


def test_a_full_disk_refuses_writes_until_there_is_space_again(tmp_path: Path) -> None:
    """Not one byte is free for the time of two flushes. Then there is space again."""
    cluster = Disks(tmp_path, nodes=1, settings={"heartbeat-interval": "10"})  # flushed every 3 s
    with small_disk(cluster.data_dir(0), 400) as disk, cluster, kvorum.client(cluster.endpoints) as client:
        tries = Tries(client)
        assert not tries.refused()
        process = cluster.pid(0, "apply")
        ballast = fill(disk)
        eventually(tries.refused, what="a refusal")
        until = time.monotonic() + 7.0
        while time.monotonic() < until:
            assert tries.refused()
            assert client.get("a")[0] == tries.taken
            assert client.get("a", serializable=True)[0] == tries.taken
            time.sleep(0.1)
        assert client.delete("a"), "what makes room is done"
        assert cluster.http(0, "/health") == (503, '{"health":"false","reason":"ALARM NOSPACE"}\n')
        assert [alarm.alarm_type for alarm in client.list_alarms()] == ["NOSPACE"]
        assert "accepts writes only while the others can serve" in cluster.log(0)
        ballast.unlink()
        eventually(lambda: not tries.refused(), what="room")
        assert cluster.http(0, "/health")[0] == 200
        assert client.get("a")[0] == tries.taken
        assert cluster.pid(0, "apply") == process


class Tries:
    """Puts new values all the time. Refused values must never be read."""

    def __init__(self, client: kvorum.Client, filling: bytes = b"") -> None:
        self._client, self._filling = client, filling
        self.count = 0
        self.taken = b""

    def refused(self) -> bool:
        self.count += 1
        value = b"%d" % self.count + self._filling
        try:
            self._client.put("a", value)
        except errors.NoSpace:
            return True
        self.taken = value
        return False


@pytest.mark.soak
@pytest.mark.parametrize("zeros", [0, 100_000], ids=["incompressible", "half compressible"])
def test_a_disk_that_is_filled_by_writes_refuses_them_in_time(tmp_path: Path, zeros: int) -> None:
    """kvorum's own data fill the disk, during compactions and flushes. Writes are refused cleanly, and all answers are
    right."""
    cluster = Disks(tmp_path, nodes=1, settings={"heartbeat-interval": "20"})
    with small_disk(cluster.data_dir(0), 330) as disk, cluster, kvorum.client(cluster.endpoints) as client:
        fill(disk, but=100 << 20)
        sizes: dict[str, int] = {}
        received = 0
        for number in range(2000):
            key = f"key{number % 40}"
            value = f"{number}.".encode() + random.Random(number).randbytes(200_000 - zeros) + bytes(zeros)
            try:
                client.put(key, value)
                sizes[key] = number
            except errors.NoSpace:
                received += 1
                if received > 20:
                    break
        assert received > 20
        assert len(sizes) > 5
        cluster.destroy(0)
        cluster.start(0, wait=False)  # the alarm for a full disk stays
        client.timeout = HANG_SECONDS  # it applies its log again, megabytes from a busy disk
        for key, number in sizes.items():
            assert int((client.get(key)[0] or b"-1").split(b".")[0]) == number
        assert "Traceback" not in cluster.log(0)


@pytest.mark.soak
def test_a_cluster_takes_writes_while_one_disk_is_full_and_one_log_has_no_space(tmp_path: Path) -> None:
    """The leader has not one byte left. Another member has space for its data but none for its log, which must release
    its oldest segment to go on. It may refuse its own clients until that is done. The third member refuses no
    write."""
    cluster = Disks(tmp_path, nodes=3)
    data, log = cluster.data_dir(0), cluster.data_dir(1) / "wal"
    with small_disk(data, 700) as full, small_disk(log, 200) as small, cluster:
        leader = cluster.leader()
        if leader != 0:
            target = cluster.request(0, Method.STATUS, pb.StatusRequest()).header.member_id  # type: ignore[attr-defined]
            cluster.request(leader, Method.MOVE_LEADER, pb.MoveLeaderRequest(targetID=target))
            eventually(lambda: cluster.leader() == 0, what="the leader to be the one with the full disk")
        for node in range(2):
            wal = cluster.data_dir(node) / "wal"
            eventually(lambda wal=wal: list(wal.glob("*.spare")), what="the segment that every log has in reserve")
        ballast, _ = fill(full), fill(small)
        with kvorum.client(cluster.endpoints[2:], discover=False, timeout=30.0) as client:
            for number in range(150):
                client.put(f"{number % 10}", bytes(1 << 20))
            client.put("a", "last")
        assert "hands the leadership over" in cluster.log(0)
        assert cluster.leader() != 0
        ballast.unlink()
        with kvorum.client([cluster.endpoint(0)], discover=False, timeout=30.0) as client:
            eventually(lambda: cluster.healthy(0), what="a member that works again")
            assert client.get("a")[0] == b"last"


@pytest.mark.soak
def test_a_member_starts_on_a_disk_without_a_free_byte(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", 400) as disk:
        cluster = Disks(tmp_path, nodes=1)
        cluster.data_dir(0).symlink_to(disk)
        with cluster, kvorum.client(cluster.endpoints, timeout=30.0) as client:
            client.put("a", "1")
            eventually((disk / "reserve").exists)
            cluster.stop(0)
            fill(disk)
            cluster.start(0, wait=False)
            assert client.get("a")[0] == b"1"
            assert client.delete("a")
