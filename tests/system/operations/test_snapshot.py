"""Snapshots of a running cluster, saved by etcd's tools and restored into a real etcd: they are complete, delay no
other client, and leave no files or processes."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hashlib
import http.client
import io
import json
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

import kvorum
from cluster.apply.snapshots.sender import NO_SPACE, SILENCE_ELECTIONS, TOO_MANY
from cluster.gateway.snapshot_streams import BLOB_BYTES
from kvorum import aio, errors, txn
from kvorum import etcd_pb2 as pb
from storage.sizes.memory import SIZES
from tests.conftest import environment
from tests.support.etcds import binary
from tests.system.harness.cluster import Cluster, alive, eventually
from tests.system.harness.commands import etcdctl, etcdctl_command, etcdctl_json, kvorumctl_process
from tests.system.harness.disk import fill, small_disk
from tests.system.harness.restoring import pairs, restored
from tests.system.harness.undisturbed import rss_bytes
from tests.timing import HANG_SECONDS

SHORT_ELECTION_MS = 250
INTERRUPTED = 5
"""etcdctl's exit code."""
SLOW = "export.piece:sleep(20)"


def save(cluster: Cluster, target: Path, node: int = 0) -> subprocess.CompletedProcess[str]:
    with saving(cluster, target, node) as process:
        out, reported = process.communicate(timeout=HANG_SECONDS)
    return subprocess.CompletedProcess(process.args, process.returncode, out, reported)


@contextlib.contextmanager
def saving(cluster: Cluster, target: Path, node: int = 0) -> Iterator[subprocess.Popen[str]]:
    command = etcdctl_command(cluster.gateway(node), "snapshot", "save", target)
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    process = subprocess.Popen(command, text=True, env=environment(), **streams)  # type: ignore[call-overload]
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def status(tool: str, snapshot: Path) -> dict[str, int]:
    command = [binary(tool), "snapshot", "status", snapshot, "-w", "json"]
    received = subprocess.run(command, capture_output=True, check=True, timeout=HANG_SECONDS, env=environment())
    found: dict[str, int] = json.loads(received.stdout)
    return found


def exports(cluster: Cluster, node: int = 0) -> list[int]:
    """The running export processes."""
    apply, found = cluster.pid(node, "apply"), []
    for entry in filter(str.isdecimal, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            words = Path(f"/proc/{entry}/cmdline").read_bytes().split(b"\0")
            parent = Path(f"/proc/{entry}/stat").read_text().rpartition(")")[2].split()[1]
            if b"cluster.apply.snapshots.exporter" in words and int(parent) == apply:
                found.append(int(entry))
    return found


def some_keys(client: kvorum.sync.Client, count: int, size: int = 100) -> None:
    with client.pipeline() as pipeline:
        for number in range(count):
            pipeline.put(f"key{number:06d}", os.urandom(size))


ROCKSDB = re.compile(
    r"\d+\.(sst|blob|log)|(MANIFEST|OPTIONS)-\d+|LOG(\.old\.\d+)?|CURRENT|IDENTITY|LOCK|rocksdict-config.json"
    r"|FORMAT|ORIGINS|NOTE(\.\d+\.new)?"
)


def content(directory: Path) -> set[str]:
    """The names in a data directory, without the files of RocksDB and of the log. No export may be running."""
    eventually(lambda: not any(directory.glob("store/view.*")), what="the removal of an ended export's links")
    strange = {path.name for path in (directory / "store").iterdir() if not ROCKSDB.fullmatch(path.name)}
    return strange | {path.name for path in directory.iterdir() if path.suffix != ".new"}


@pytest.fixture(scope="module")
def slow(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A node whose snapshots take some seconds: 250 pages of 20 ms."""
    directory = tmp_path_factory.mktemp("slow")
    with Cluster(directory, nodes=1, environment={"KVORUM_FAILPOINT": SLOW}, shared=True) as cluster:
        with kvorum.client(cluster.endpoints, timeout=30) as client:
            some_keys(client, 250, 3500)
        yield cluster


@pytest.mark.soak(except_for=["1"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_etcd_continues_with_the_data_of_a_running_cluster(tmp_path: Path, nodes: int) -> None:
    """Every key at every revision that is not compacted, and every lease, from any node."""
    with Cluster(tmp_path / "cluster", nodes) as cluster, kvorum.client(cluster.endpoints, timeout=30) as client:
        leases = [client.lease_grant(1000 + id, id).ID for id in (77, -77, 5)]
        for number in range(30):
            client.put(f"key{number % 7}", f"value {number}", lease=leases[number % 3] if number % 4 else None)
            if number % 5 == 0:
                client.delete(f"key{(number + 3) % 7}")
        client.transaction([], [txn.put("both/a", b"\x00\xff" * 40_000), txn.put("both/b", "")])
        client.compact(12)
        client.transaction([], [txn.delete("key1"), txn.put("both/a", "small again")])
        client.put("last", "v", lease=5)
        client.revoke_lease(-77)
        for node, tool in enumerate(("etcdutl", "etcdctl")[:nodes]):
            etcdctl_json(cluster.gateway(node), "get", "last")  # this node has applied everything now
            target = tmp_path / f"snapshot{node}.db"
            done = save(cluster, target, node)
            assert (done.returncode, done.stdout) == (0, f"Snapshot saved at {target}\n"), done.stderr
            assert target.stat().st_size % 512 == 32
            head, _ = pairs(cluster.gateway(node))
            for one in ("etcdutl", "etcdctl"):
                assert status(one, target)["revision"] == head
            with restored(target, tmp_path / tool / str(node), tool) as etcd:
                for revision in range(12, head + 1, 1 if node == 0 else 9):
                    ours = client.get_all_response(revision=revision)
                    assert pairs(etcd, f"--rev={revision}") == (head, list(ours.kvs))
                with pytest.raises(subprocess.CalledProcessError):
                    etcdctl_json(etcd, "get", "key1", "--rev=11")
                assert etcdctl_json(etcd, "lease", "list")["leases"] == [{"id": 5}, {"id": 77}]
                for id in (5, 77):
                    mine, theirs = (
                        etcdctl_json(one, "lease", "timetolive", f"{id:x}", "--keys")
                        for one in (cluster.gateway(0), etcd)
                    )
                    assert (theirs["granted-ttl"], sorted(theirs["keys"])) == (1000 + id, sorted(mine["keys"]))
                    assert 900 < theirs["ttl"] <= 1000 + id
                assert etcdctl_json(etcd, "put", "after", "v")["header"]["revision"] == head + 1


@pytest.mark.soak(except_for=["1-0.02"])
@pytest.mark.parametrize(("nodes", "pause"), [(1, 0.02), (3, 0)])
def test_a_snapshot_taken_during_writes_is_the_history_up_to_a_revision(
    tmp_path: Path, nodes: int, pause: float
) -> None:
    """It has all writes that were acknowledged before it began, whole transactions, and nothing else."""
    stop = threading.Event()
    with Cluster(tmp_path / "cluster", nodes, settings={"max-txn-ops": "300"}) as cluster:

        def write(writer: int) -> None:
            with kvorum.client(cluster.endpoints, timeout=30) as client:
                number = 0
                while not stop.wait(pause):
                    number += 1
                    both = [txn.put(f"{writer}/{half}", str(number)) for half in "ab"]
                    client.transaction([], [*both, txn.put(f"{writer}/{number % 50}", os.urandom(1000))])

        writers = [threading.Thread(target=write, args=(writer,)) for writer in range(3)]
        for writer in writers:
            writer.start()
        try:
            found: list[tuple[int, Path]] = []
            for turn in range(nodes):
                time.sleep(1.0)
                shown, _ = pairs(cluster.gateway(turn), "--limit=1")
                target = tmp_path / f"snapshot{turn}.db"
                done = save(cluster, target, turn)
                assert done.returncode == 0, done.stderr
                found.append((shown, target))
        finally:
            stop.set()
            for writer in writers:
                writer.join()
        with kvorum.client(cluster.endpoints, timeout=30) as client:
            for turn, (shown, target) in enumerate(found):
                with restored(target, tmp_path / str(turn)) as etcd:
                    head, newest = pairs(etcd)
                    assert head >= shown
                    assert status("etcdutl", target)["revision"] == head
                    values = {kv.key: kv.value for kv in newest}
                    assert all(values[b"%d/a" % writer] == values[b"%d/b" % writer] for writer in range(3))
                    for revision in (head, head - 1, head // 2, head // 3, 2):
                        ours = client.get_all_response(revision=revision)
                        assert pairs(etcd, f"--rev={revision}")[1] == list(ours.kvs)


def by_json(endpoint: str) -> Iterator[pb.SnapshotResponse]:
    """The messages as they arrive. It reads only on demand."""
    host, _, port = endpoint.rpartition(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=HANG_SECONDS)
    try:
        connection.request("POST", "/v3/maintenance/snapshot", "{}")
        for line in connection.getresponse():
            received = json.loads(line)["result"]
            left = int(received.get("remaining_bytes", "0"))
            yield pb.SnapshotResponse(remaining_bytes=left, blob=base64.b64decode(received["blob"]))
    finally:
        connection.close()


def by_grpc(endpoint: str) -> Iterator[pb.SnapshotResponse]:
    with grpc.insecure_channel(endpoint) as channel:
        call = channel.unary_stream(
            "/etcdserverpb.Maintenance/Snapshot",
            request_serializer=pb.SnapshotRequest.SerializeToString,
            response_deserializer=pb.SnapshotResponse.FromString,
        )
        yield from call(pb.SnapshotRequest(), timeout=HANG_SECONDS)


@pytest.fixture(scope="module")
def large(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A node with 30 MB, more than all buffers on the way hold."""
    settings = {"heartbeat-interval": "25", "election-timeout": str(SHORT_ELECTION_MS)}
    with Cluster(tmp_path_factory.mktemp("large"), nodes=1, settings=settings, shared=True) as cluster:
        with kvorum.client(cluster.endpoints, timeout=30) as client:
            some_keys(client, 300, 100_000)
        yield cluster


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A node with 3 MB."""
    with Cluster(tmp_path_factory.mktemp("small"), nodes=1, shared=True) as cluster:
        with kvorum.client(cluster.endpoints, timeout=30) as client:
            some_keys(client, 300, 10_000)
        yield cluster


@pytest.mark.soak
@pytest.mark.parametrize("way", [by_json, by_grpc])
def test_a_stalled_snapshot_waits_and_delays_no_other_client(
    large: Cluster, way: Callable[[str], Iterator[pb.SnapshotResponse]]
) -> None:
    """The pause is longer than the timeout for dead clients. The snapshot is still complete afterwards."""
    before = {name: rss_bytes(large.pid(0, name)) for name in ("apply", "gateway")}
    pieces = way(large.gateway(0))
    read = [next(pieces)]
    (export,) = exports(large)
    until = time.monotonic() + 1.5 * SILENCE_ELECTIONS * SHORT_ELECTION_MS / 1000
    with kvorum.client(large.endpoints, timeout=5) as client:
        while time.monotonic() < until:
            client.put("meanwhile", "v")
            assert client.get("meanwhile")[0] == b"v"
            time.sleep(0.1)
    assert exports(large) == [export]
    for name, size in before.items():
        assert rss_bytes(large.pid(0, name)) < size + (20 << 20), name
    read += pieces
    database = b"".join(piece.blob for piece in read[:-1])
    assert len(database) == read[0].remaining_bytes + len(read[0].blob) > 30_000_000
    assert hashlib.sha256(database).digest() == read[-1].blob
    eventually(lambda: not exports(large), what="the end of the export")


def lines(endpoint: str) -> list[dict[str, Any]]:
    """The messages of a snapshot over JSON."""
    host, _, port = endpoint.rpartition(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=HANG_SECONDS)
    connection.request("POST", "/v3/maintenance/snapshot", "{}")
    answer = connection.getresponse()
    assert (answer.status, answer.headers["Content-Type"]) == (200, "application/json")
    assert answer.headers["Transfer-Encoding"] == "chunked"
    found = [json.loads(line) for line in answer.read().splitlines()]
    connection.close()
    assert all(list(line) == ["result"] for line in found)
    return [line["result"] for line in found]


def test_json_clients_get_the_same_messages_as_from_etcd(small: Cluster, tmp_path: Path) -> None:
    """Pieces of 32 KiB, `remaining_bytes` down to 0, where it is left out, and the checksum at the end."""
    ours = lines(small.gateway(0))
    target = tmp_path / "snapshot.db"
    target.write_bytes(b"".join(base64.b64decode(line["blob"]) for line in ours))
    with restored(target, tmp_path) as etcd:
        theirs = lines(etcd)
    for received, more in ((ours, {"version"}), (theirs, set())):
        blobs = [base64.b64decode(line["blob"]) for line in received]
        left = sum(map(len, blobs)) - 32
        assert left > 3_000_000
        for line, blob in zip(received[:-1], blobs[:-1], strict=True):
            assert len(blob) == min(BLOB_BYTES, left)
            left -= len(blob)
            expected = {"blob": line["blob"]} | ({"remaining_bytes": str(left)} if left else {})
            assert line == expected | {name: line[name] for name in more}
        assert left == 0
        assert set(received[-1]) == {"blob", *more}
        assert blobs[-1] == hashlib.sha256(b"".join(blobs[:-1])).digest()
    assert {line["version"] for line in ours} == {"3.7.0"}


@pytest.mark.soak
def test_kvorumctl_and_the_clients_take_the_same_and_read_what_etcd_has_saved(small: Cluster, tmp_path: Path) -> None:
    saved = [tmp_path / name for name in ("etcdctl", "kvorumctl", "sync", "aio")]
    # A snapshot records the last log index, which the end of a session would change.
    with kvorum.client(small.endpoints, timeout=30, exactly_once=False) as client:
        client.lease_grant(600, 7)
        client.delete("key000007")
        assert save(small, saved[0]).returncode == 0
        done = kvorumctl_process(small.endpoint(0), "snapshot", "save", saved[1])
        assert (done.code, done.err) == (0, "")
        assert done.out == f"Snapshot saved at {saved[1]}\nServer version 3.7.0\n"
        with open(saved[2], "wb") as file:
            assert client.snapshot(file) == file.tell()

    async def take() -> int:
        async with aio.client(small.endpoints, timeout=30) as client:
            with open(saved[3], "wb") as file:
                return await client.snapshot(file)

    assert asyncio.run(take()) == saved[3].stat().st_size
    assert len({hashlib.sha256(path.read_bytes()).digest() for path in saved}) == 1
    with restored(saved[1], tmp_path) as etcd:
        theirs = tmp_path / "theirs"
        etcdctl(etcd, "snapshot", "save", theirs, check=True)
    for path in (saved[1], theirs):  # etcd keeps the storage version of the snapshot that it was restored from
        received = kvorumctl_process(small.endpoint(0), "snapshot", "status", path, "-w", "json")
        theirs_of_it = status("etcdutl", path)  # 3.5 counts the entries of all buckets as keys
        assert json.loads(received.out) == {**theirs_of_it, "totalKey": 299, "version": "3.7.0"}, received.err


def test_a_failed_client_ends_its_snapshot(slow: Cluster) -> None:
    class Full(io.BytesIO):
        def write(self, data: Any, /) -> int:
            if data:
                raise OSError(28, "full")
            return 0

    with kvorum.client(slow.endpoints, timeout=30) as client:
        with pytest.raises(OSError, match="full"):
            client.snapshot(Full())
        eventually(lambda: not exports(slow), timeout=20, what="the end of the export")


def test_the_export_ends_when_its_client_disconnects(slow: Cluster, tmp_path: Path) -> None:
    before = content(slow.data_dir(0))
    with saving(slow, tmp_path / "snapshot.db"):
        eventually(lambda: exports(slow), what="an export")
    eventually(lambda: not exports(slow), what="its end")
    assert content(slow.data_dir(0)) == before


def test_three_at_once_are_served(slow: Cluster, tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(saving(slow, tmp_path / f"{number}.db")) for number in range(3)]
        eventually(lambda: len(exports(slow)) == 3, what="all exports")
        for process in clients:
            _, reported = process.communicate(timeout=HANG_SECONDS)
            assert process.returncode == 0, reported
    revision = etcdctl_json(slow.gateway(0), "get", "any")["header"]["revision"]
    assert {status("etcdutl", tmp_path / f"{number}.db")["revision"] for number in range(3)} == {revision}


@pytest.mark.soak
def test_a_snapshot_beyond_the_limit_is_refused(tmp_path: Path) -> None:
    """The exports never begin, so each takes a slot of the poller."""
    stuck = {"KVORUM_FAILPOINT": "export.begin:sleep(600000)"}
    with (
        Cluster(tmp_path / "cluster", nodes=1, environment=stuck) as cluster,
        grpc.insecure_channel(cluster.gateway(0).removeprefix("http://")) as channel,
    ):
        streams = [channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"") for _ in range(SIZES.exports)]
        eventually(lambda: len(exports(cluster)) == SIZES.exports, what="all exports")
        refused = save(cluster, tmp_path / "refused.db")
        assert (refused.returncode, TOO_MANY.text in refused.stderr) == (INTERRUPTED, True), refused.stderr
        assert not (tmp_path / "refused.db").exists()
        assert cluster.metric(0, "kvorum_apply_too_many_requests_total") == 1
        assert not any(stream.done() for stream in streams)


def test_only_its_client_gets_an_error_when_an_export_dies(slow: Cluster, tmp_path: Path) -> None:
    with saving(slow, tmp_path / "dies.db") as dies, saving(slow, tmp_path / "lives.db") as lives:
        victim = eventually(lambda: exports(slow), what="an export")[0]
        eventually(lambda: len(exports(slow)) == 2, what="two exports")
        os.kill(victim, signal.SIGKILL)
        received = [(process.communicate(timeout=HANG_SECONDS)[1], process.returncode) for process in (dies, lives)]
    assert sorted(code for _, code in received) == [0, INTERRUPTED]
    (reported,) = (reported for reported, code in received if code)
    assert "the snapshot has broken off" in reported
    assert sum(path.name in ("dies.db", "lives.db") for path in tmp_path.iterdir()) == 1


def test_an_export_that_cannot_open_the_store_says_why(tmp_path: Path) -> None:
    settings = {"KVORUM_FAILPOINT": "export.begin:error(EMFILE)"}
    with Cluster(tmp_path / "cluster", nodes=1, environment=settings) as cluster:
        refused = save(cluster, tmp_path / "snapshot.db")
        assert (refused.returncode, "could not be started: [Errno 24]" in refused.stderr) == (INTERRUPTED, True), (
            refused.stderr
        )


@pytest.mark.soak(except_for=["apply"])
@pytest.mark.parametrize("process", ["apply", "gateway"])
def test_a_dead_process_leaves_no_files_and_the_next_snapshot_is_complete(
    slow: Cluster, tmp_path: Path, process: str
) -> None:
    before = content(slow.data_dir(0))
    with saving(slow, tmp_path / "snapshot.db") as client:
        part = tmp_path / "snapshot.db.part"
        # Before the first piece, etcd's client would repeat the call.
        eventually(lambda: part.exists() and part.stat().st_size, what="a first piece")
        (export,) = exports(slow)
        slow.kill(0, process)
        _, reported = client.communicate(timeout=HANG_SECONDS)
        assert client.returncode == INTERRUPTED, reported
    eventually(lambda: not alive(export), what="the end of the export")
    assert not (tmp_path / "snapshot.db").exists()
    eventually(lambda: save(slow, tmp_path / "snapshot.db").returncode == 0, what="a snapshot")
    assert status("etcdutl", tmp_path / "snapshot.db")["totalKey"] > 250
    assert content(slow.data_dir(0)) == before


def test_a_full_disk_refuses_snapshots_and_disturbs_no_other_client(tmp_path: Path) -> None:
    with (
        small_disk(tmp_path / "disk", 400) as disk,
        Cluster(disk, nodes=1) as cluster,
        kvorum.client(cluster.endpoints, timeout=30) as client,
    ):
        some_keys(client, 100)
        ballast = fill(disk, but=8 << 20)  # too little for a flush
        eventually(lambda: "no space" in save(cluster, tmp_path / "full.db").stderr, what="a refusal")
        refused = save(cluster, tmp_path / "full.db")
        assert (refused.returncode, NO_SPACE in refused.stderr) == (INTERRUPTED, True), refused.stderr
        assert client.get("key000000")[0] is not None
        with pytest.raises(errors.NoSpace):
            client.put("one", "more")
        ballast.unlink()
        eventually(lambda: save(cluster, tmp_path / "free.db").returncode == 0, what="a snapshot")
        assert status("etcdutl", tmp_path / "free.db")["revision"] == 101
