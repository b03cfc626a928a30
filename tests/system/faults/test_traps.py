"""Triggers the traps of this architecture in real processes: T1, T5, T6, T9, T14 and T15 in
docs/internals/traps.md.

T2, T3 and T8 are in test_disk.py, T7 is in test_watch.py, and T4 in tests/native, because it concerns only the log.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import zmq

import kvorum
from cluster.cli import local
from cluster.ipc import message_types, messages
from kvorum import errors, wire
from kvorum import etcd_pb2 as pb
from kvorum.wire import Kind, Method
from native import segments
from storage import row_keys
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from tests.support.memory_engine import MemoryEngine
from tests.system.harness.cluster import PROCESSES, REAL_SEGMENTS, ROOT, Cluster, alive, clean_environment, eventually
from tests.system.harness.failpoints import FailpointCluster
from tests.system.harness.kills import kill_cluster
from tests.system.harness.promises import FAILOVER_ELECTIONS
from tests.system.harness.stalls import no_election
from tests.system.harness.verdict import retry
from tests.timing import slowness, upper_bound

ELECTION_SECONDS = 0.5  # of Cluster
APPLY = "import sys; from cluster.apply.main import main; sys.exit(main(sys.argv[1:]))"


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FailpointCluster]:
    with FailpointCluster(tmp_path_factory.mktemp("traps"), nodes=3, shared=True) as cluster:
        yield cluster


def tied(cluster: Cluster, node: int, timeout: float = 10.0) -> kvorum.Client:
    return kvorum.client([cluster.endpoint(node)], discover=False, timeout=timeout)


# ---- T1: applied index and data in different atomic units


@pytest.mark.soak
def test_a_store_that_was_killed_is_what_the_log_says_up_to_its_applied_index(tmp_path: Path) -> None:
    """T1. The values are so large that the store flushes all the time. After a kill it must be exactly the log up to
    its own applied index, byte for byte."""
    dice = random.Random(1)
    applied = []
    with Cluster(tmp_path, nodes=1, environment=REAL_SEGMENTS) as cluster:
        for round in range(4):
            over = threading.Event()
            thread = threading.Thread(target=write_until_killed, args=(cluster, round, over), daemon=True)
            thread.start()
            time.sleep(1.0 + dice.random() / 2)
            eventually(
                lambda: cluster.metric(0, "kvorum_apply_durable_index") > max(applied, default=0), what="a new flush"
            )
            kill_cluster(cluster)
            over.set()
            thread.join()
            applied.append(compare_with_log(cluster.data_dir(0)))
            cluster.start(0)
    assert applied == sorted(applied)
    assert applied[-1] > applied[0] > 0


def write_until_killed(cluster: Cluster, round: int, over: threading.Event) -> None:
    """Put, swap and delete 30 keys until the node has ended. A round has 13 MB, so that the first segment of the log
    stays, which the comparison needs."""
    dice, left = random.Random(f"write_until_killed/{round}"), 13 << 20
    with kvorum.client(cluster.endpoints, timeout=2 * slowness()) as client, contextlib.suppress(errors.KvorumError):
        while not over.is_set():
            key, other = (f"key{dice.randrange(30)}" for _ in range(2))
            if dice.random() < 0.2:
                client.delete(key)
            elif dice.random() < 0.3 and key != other:
                client.transaction(success=[client.transactions.put(key, other), client.transactions.delete(other)])
            else:
                size = min(100_000, max(left, 10))
                client.put(key, dice.randbytes(size))
                left -= size


def compare_with_log(data: Path) -> int:
    """Check that the store equals the log up to its applied index, and return this index."""
    entries: dict[int, tuple[int, bytes]] = {}
    for record in segments.dump(data / "wal"):
        if record.type == "entry":
            entries[record.fields["index"]] = (record.fields["term"], record.data)
    store = RocksEngine(data / "store")
    try:
        index, term = Keyspace(store).applied
        keyspace = Keyspace(MemoryEngine())
        for each in range(1, index + 1):
            turn = keyspace.begin()
            turn.apply(each, *entries[each])
            keyspace.commit(turn)
        assert keyspace.applied == (index, term)
        stored = dict(store.scan(b"", b"\xff" * 9))
        stored.pop(row_keys.DESCRIBING, None)  # a cursor of the engine on disk, which the log does not determine
        assert stored == dict(keyspace.engine.scan(b"", b"\xff" * 9))
    finally:
        store.close()
    return index


# ---- T5: many requests in one entry


def test_a_batch_under_way_when_its_leader_dies_is_applied_once_or_not_at_all(trio: FailpointCluster) -> None:
    """T5: the proposing member repeats the batch at the next leader. Each put has its own key, so a second application
    would show as version 2."""
    for round in range(3):
        leader = trio.leader()
        asked = (leader + 1) % 3
        keys = [f"once/{round}/{number}".encode() for number in range(500)]
        with zmq.Context() as context:
            asker = context.socket(zmq.DEALER)
            asker.setsockopt(zmq.LINGER, 0)
            asker.connect(f"tcp://{trio.endpoint(asked)}")
            for part in range(0, 500, 50):
                puts = [pb.PutRequest(key=key, value=key).SerializeToString() for key in keys[part : part + 50]]
                asker.send(
                    b"".join(wire.encode(Method.PUT, Kind.CALL, 0, part + at, put) for at, put in enumerate(puts))
                )
                if part == 200:
                    trio.kill(leader, "raft")
            received: dict[int, wire.Record] = {}
            while len(received) < 500:
                assert asker.poll(20_000), f"{len(received)} answers"
                received |= {record.id: record for record in wire.decode(asker.recv())}
            asker.close()
        with kvorum.client(trio.endpoints) as client:
            found = retry(lambda round=round: client.get_prefix_response(f"once/{round}/"))
        versions = {kv.key: kv.version for kv in found.kvs}
        assert set(versions.values()) <= {1}
        for id, record in received.items():
            if record.status == 0:
                answer = pb.PutResponse.FromString(record.payload)
                (kv,) = (kv for kv in found.kvs if kv.key == keys[id])
                assert kv.mod_revision == answer.header.revision, "and no answer is shifted to a neighbour's"
        assert sum(record.status == 0 for record in received.values()) > 200


# ---- T6: linearizable reads across processes


def test_a_paused_leader_answers_nothing_stale_when_it_continues(trio: FailpointCluster) -> None:
    """T6 (etcd #20418, found by pausing): when it continues, reads wait in its sockets, and it still believes that it
    is the leader."""
    for round in range(3):
        old = trio.leader()
        other = (old + 1) % 3
        with tied(trio, old) as client, tied(trio, other) as elsewhere:
            client.put("dream", f"{round} before")
            trio.pause(old, "raft")
            try:
                retry(lambda round=round: elsewhere.put("dream", f"{round} after", timeout=3.0))
                seen: list[bytes | None] = []
                reader = threading.Thread(target=read_into, args=(client, seen), daemon=True)
                reader.start()
                time.sleep(0.2)
            finally:
                trio.resume()
            reader.join(15.0)
            assert seen == [f"{round} after".encode()]


def read_into(client: kvorum.Client, seen: list[bytes | None]) -> None:
    seen.append(client.get("dream")[0])


def test_a_restarted_apply_process_shows_nothing_older(trio: FailpointCluster) -> None:
    """docs/internals/requests.md: its store may be as old as the last flush. Neither a serializable read nor a
    watch from now on may begin there."""
    node = trio.leader()
    with tied(trio, node) as client:
        for number in range(50):
            client.put("shown", str(number))
        revision = client.get_response("shown", serializable=True).header.revision
        for _ in range(3):
            trio.kill(node, "apply")
            answer = retry(lambda: client.get_response("shown", serializable=True, timeout=5.0))
            assert answer.header.revision >= revision
            assert answer.kvs[0].value == b"49"
        trio.kill(node, "apply")
        responses, cancel = retry(lambda: client.watch_response("shown"))
        client.put("shown", "50")
        assert [event.value for event in next(responses).events] == [b"50"]
        cancel()


# ---- T9: half a node is dead


@pytest.mark.alone
def test_a_leader_whose_apply_process_is_silent_hands_over(trio: FailpointCluster) -> None:
    """T9, docs/internals/traps.md: it could replicate, but not answer. Another member leads within the time of
    D5, and clients of the other nodes wait for less than an election timeout."""
    for _ in range(3):
        leader = trio.leader()
        other = (leader + 1) % 3
        with tied(trio, other) as client:
            since = time.monotonic()
            trio.pause(leader, "apply")
            try:
                slowest = 0.0
                while trio.metric(leader, "etcd_server_is_leader") == 1:
                    assert time.monotonic() - since < upper_bound(FAILOVER_ELECTIONS * ELECTION_SECONDS, busy=True), (
                        "it leads on"
                    )
                    began = time.monotonic()
                    client.put("handed", "over")
                    slowest = max(slowest, time.monotonic() - began)
                assert slowest < upper_bound(ELECTION_SECONDS, busy=True)
                assert trio.leader() != leader
                client.put("handed", "over")
            finally:
                trio.resume()


def test_a_paused_apply_process_is_fenced_after_its_successor_has_started(tmp_path: Path) -> None:
    """T9: there must be no second writer. The lock of the store would stop the successor, so this one gets its own
    store, and only the epoch tells the two apart. A write that waited in the old process's socket must never be
    applied."""
    with Cluster(tmp_path / "node", nodes=1) as cluster:
        old = cluster.pid(0, "apply")
        with tied(cluster, 0) as client:
            client.put("a", "before")
        run_dir = json.loads((cluster.data_dir(0) / "pids.json").read_text())["run_dir"]
        node = json.loads((Path(run_dir) / "node.json").read_text())
        port = cluster.places[0].port + 10
        node |= {"data_dir": str(tmp_path / "other"), "listen_native": f"tcp://127.0.0.1:{port}"}
        (tmp_path / "other" / "store").mkdir(parents=True)
        (tmp_path / "node.json").write_text(json.dumps(node))
        sleeping = Sleeper(cluster)
        cluster.pause(0, "apply")
        sleeping.put("b", "from the dead")
        successor = subprocess.Popen(
            [sys.executable, "-c", APPLY, str(tmp_path / "node.json"), "1000"],
            cwd=ROOT, env=clean_environment(), stderr=subprocess.DEVNULL,
        )  # fmt: skip
        try:
            with kvorum.client(f"127.0.0.1:{port}", discover=False) as client:
                revision = retry(lambda: client.put("a", "after", timeout=2.0)).header.revision
                cluster.resume()
                eventually(lambda: not alive(old), timeout=20, what="the end of the old one")
                assert f"was replaced by {1000}" in cluster.log(0)
                time.sleep(3 * ELECTION_SECONDS)  # time to propose the write again, if that were possible
                assert client.get("b")[0] is None
                assert client.get_response("a").header.revision == revision
                assert client.get("a")[0] == b"after"
        finally:
            successor.kill()
            successor.wait()
            sleeping.close()
        cluster.pause(0, "supervisor")
        for name in ("epoch", "epoch.new"):  # as if it had given the epoch 1000 itself, also if it is about to rename
            (cluster.data_dir(0) / name).write_text("1000\n")
        cluster.resume()
        with tied(cluster, 0) as client:
            assert retry(lambda: client.get("a", timeout=5.0))[0] == b"after"
            assert client.get("b")[0] is None


class Sleeper:
    """A client of a process that will be paused."""

    def __init__(self, cluster: Cluster) -> None:
        self._context = zmq.Context()
        self._socket = self._context.socket(zmq.DEALER)
        self._socket.setsockopt(zmq.LINGER, 0)
        self._socket.connect(f"tcp://{cluster.endpoint(0)}")
        self._socket.send(wire.encode(Method.STATUS, Kind.CALL, 0, 1, b""))
        assert self._socket.poll(5000), "connected"

    def put(self, key: str, value: str) -> None:
        request = pb.PutRequest(key=key.encode(), value=value.encode()).SerializeToString()
        self._socket.send(wire.encode(Method.PUT, Kind.CALL, 0, 2, request))

    def close(self) -> None:
        self._context.destroy(linger=0)


def test_raft_refuses_messages_of_an_old_session(trio: FailpointCluster) -> None:
    """T9: ZeroMQ delivers the queued messages of a dead process, and a replaced process may still send some."""
    run_dir = json.loads((trio.data_dir(0) / "pids.json").read_text())["run_dir"]
    with tied(trio, 0) as client, zmq.Context() as context:
        revision = client.put("session", "1").header.revision
        ghost = context.socket(zmq.DEALER)
        ghost.setsockopt(zmq.LINGER, 0)
        ghost.connect(f"ipc://{run_dir}/raft")
        output = wire.encode(Method.PUT, Kind.CALL, 0, 1, pb.PutRequest(key=b"ghost", value=b"1").SerializeToString())
        for message in (
            message_types.Attach(0, 0, 0, 0, b""),
            message_types.Propose(1, 1, output),
            message_types.ReadIndex(1, 1),
            message_types.Applied(1, 1 << 40, 1 << 40),
        ):
            ghost.send_multipart(messages.encode(message))
            assert ghost.poll(5000)
            assert isinstance(messages.decode(*ghost.recv_multipart()), message_types.Fenced)
        ghost.close()
        assert client.get_response("ghost").header.revision == revision


def test_a_process_that_keeps_dying_is_restarted_with_growing_pauses(trio: FailpointCluster) -> None:
    """T9, cluster/supervisor/process_manager.py: after 50 ms, then doubled up to 5 s. The others continue, and the
    process recovers by itself as soon as it can run."""
    node = (trio.leader() + 1) % 3
    series = 'kvorum_supervisor_restarts_total{process="apply"}'
    before = trio.metric(node, series)
    trio.arm(node, "applyBeforeSweep:panic")  # a starting process passes this point
    trio.kill(node, "apply")
    with tied(trio, trio.leader()) as client:
        until = time.monotonic() + 3.0
        while time.monotonic() < until:
            client.put("meanwhile", "served")
            time.sleep(0.05)
    restarts = trio.metric(node, series) - before
    assert 2 <= restarts <= 7, "at 0.05, 0.15, 0.35, 0.75, 1.55 s and so on, and each takes a while to start and die"
    trio.disarm(node)
    with tied(trio, node) as client:
        assert retry(lambda: client.get("meanwhile", timeout=5.0))[0] == b"served"


# ---- T14: Python itself


@pytest.mark.alone
@pytest.mark.soak
def test_ranges_of_ten_megabytes_cause_no_election(trio: FailpointCluster) -> None:
    """T14: a large range must not delay heartbeats (raft sends them) or small requests (the range is read in
    slices)."""
    leader = trio.leader()
    with tied(trio, leader) as client, no_election(trio):
        for number in range(100):
            client.put(f"big/{number}", bytes(100_000))
        over = threading.Event()
        read = [0, 0]
        threads = [threading.Thread(target=read_all, args=(trio, leader, over, read, at), daemon=True) for at in (0, 1)]
        for thread in threads:
            thread.start()
        slowest, since = 0.0, time.monotonic()
        while time.monotonic() - since < 3:
            began = time.monotonic()
            client.put("small", "one")
            slowest = max(slowest, time.monotonic() - began)
        over.set()
        for thread in threads:
            thread.join()
        assert min(read) >= 2
        assert slowest < upper_bound(2 * ELECTION_SECONDS, busy=True)
        client.delete_prefix("big/")


def read_all(cluster: Cluster, node: int, over: threading.Event, read: list[int], at: int) -> None:
    with tied(cluster, node, 30.0) as client:
        while not over.is_set():
            found = client.get_prefix_response("big/", serializable=at == 0)
            assert found.count == 100
            read[at] += 1


@pytest.mark.parametrize(
    ("process", "point"), [("raft", "raftBeforeSave"), ("watch", "watchBeforeSend"), ("apply", "")]
)
def test_an_unexpected_exception_ends_the_process(trio: FailpointCluster, process: str, point: str) -> None:
    """T14: no process may continue half alive. The supervisor restarts it."""
    node = trio.leader()
    pid = trio.pid(node, process)
    output = trio.log(node).count("Traceback")
    with tied(trio, node, 0.5) as client:
        responses, _ = client.watch_response(
            "exception", start_revision=1
        )  # without watchers the watch process has nothing to do
        if point:
            trio.arm(node, f"{point}:1*error(EPERM)")
        else:  # an OSError would have a meaning here, so an invalid message is used
            run_dir = json.loads((trio.data_dir(node) / "pids.json").read_text())["run_dir"]
            with zmq.Context() as context, context.socket(zmq.DEALER) as stranger:
                stranger.connect(f"ipc://{run_dir}/watch")
                stranger.send(b"\xff\xff")
        until = time.monotonic() + 10.0
        while alive(pid):
            assert time.monotonic() < until
            with contextlib.suppress(errors.KvorumError):
                client.put("exception", "try")
        if point:
            trio.disarm(node)
        retry(lambda: client.put("exception", process, timeout=3.0))
        while next(responses).events[-1].value != process.encode():
            pass
    assert trio.log(node).count("Traceback") > output


# ---- T15: processes and descriptors that stay


@pytest.mark.soak
def test_a_node_whose_supervisor_is_killed_leaves_nothing_and_can_start_again_at_once(tmp_path: Path) -> None:
    """T15, T9: orphans would keep ports, log and store. One of them is stopped, so that it cannot end by itself."""
    with Cluster(tmp_path, nodes=1) as cluster:
        for stopped in PROCESSES[1:5]:
            pids = cluster.pids(0)
            with tied(cluster, 0) as client:
                client.put("a", stopped)
            cluster.pause(0, stopped)
            os.kill(pids["supervisor"], signal.SIGKILL)
            assert cluster.wait(0) == -signal.SIGKILL
            eventually(
                lambda pids=pids: not any(alive(pid) for pid in pids.values()),
                timeout=12,
                what="the end of the children",
            )
            cluster.start(0)
            with tied(cluster, 0) as client:
                assert client.get("a")[0] == stopped.encode()


def test_processes_inherit_no_descriptor_but_their_own_lock(trio: FailpointCluster) -> None:
    """T15: an inherited descriptor keeps a port or a lock after the end of its owner."""
    pids = trio.pids(0)
    ports = {trio.places[0].port + step: name for step, name in (
        (local.STEP_PEER, "raft"), (local.STEP_NATIVE, "apply"), (local.STEP_WATCH, "watch"),
        (local.STEP_METRICS, "supervisor"), (local.STEP_GATEWAY, "gateway"),
    )}  # fmt: skip
    listening = listeners()
    for name, pid in pids.items():
        files = {os.readlink(f"/proc/{pid}/fd/{fd}") for fd in os.listdir(f"/proc/{pid}/fd")}
        locks = {Path(file).name for file in files if "/LOCK" in file and "/store/" not in file}
        assert locks == {"supervisor": {"LOCK"}, "forkserver": set()}.get(name, {f"LOCK.{name}"})
        inodes = {file[8:-1] for file in files if file.startswith("socket:[")}
        own = {ports[port] for port, inode in listening.items() if port in ports and inode in inodes}
        assert own == ({name} - {"forkserver"})


def listeners() -> dict[int, str]:
    """The listening ports and the inodes of their sockets."""
    found = {}
    for table in ("tcp", "tcp6"):
        for line in Path(f"/proc/net/{table}").read_text().splitlines()[1:]:
            fields = line.split()
            if fields[3] == "0A":
                found[int(fields[1].rpartition(":")[2], 16)] = fields[9]
    return found
