"""`kvorum snapshot restore`: kvorum goes on where an etcd was, and where a kvorum was when its snapshot was taken."""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TypeVar
from unittest import mock

import grpc
import pytest
from google.protobuf.message import Message

import kvorum
from cluster.cli import local
from cluster.cli.main import main
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from kvorum import txn
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from tests.conftest import environment
from tests.support.etcds import etcd
from tests.system.harness.cluster import ROOT, Cluster, eventually
from tests.system.harness.commands import etcdctl

T = TypeVar("T", bound=Message)


def kvorum_restore(snapshot: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "cluster.cli.main", "snapshot", "restore", str(snapshot), *flags]
    return subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=300, env=environment()
    )


def restore_node(cluster: Cluster, node: int, snapshot: Path, *flags: str) -> None:
    """Make the data directory of a node that has none."""
    names = ("name", "data-dir", "initial-cluster", "initial-advertise-peer-urls")
    given = local.arguments(cluster.places, cluster.places[node], {})
    settings = [flag for flag in given if flag.partition("=")[0].removeprefix("--") in names]
    with mock.patch.dict(os.environ, environment(), clear=True):
        assert main(["snapshot", "restore", str(snapshot), *settings, *flags]) == 0


def save(endpoint: str, target: Path) -> Path:
    etcdctl(endpoint, "snapshot", "save", target, check=True)
    return target


class Client:
    """Calls of etcd's API, to compare the answers of both."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._channel = channel

    def call(self, method: str, request: Message, response: type[T]) -> T:
        unary = self._channel.unary_unary(f"/etcdserverpb.{method}", request.SerializeToString, response.FromString)
        found: T = unary(request, timeout=60)
        return found

    def range(self, revision: int = 0) -> pb.RangeResponse:
        everything = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
        return self.call("KV/Range", everything, pb.RangeResponse)

    def events(self, first: int, last: int) -> list[pb.Event]:
        """What a watch of everything tells of these revisions. Raises AssertionError if it is cancelled."""
        create = pb.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=first, prev_kv=True)
        requests = iter([pb.WatchRequest(create_request=create)])
        stream = self._channel.stream_stream(
            "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )
        found: list[pb.Event] = []
        call = stream(_kept_open(requests), timeout=60)
        for response in call:
            assert not response.canceled, response
            found += response.events
            if found and found[-1].kv.mod_revision >= last:
                break
        call.cancel()
        return found


def _kept_open(requests: Iterator[pb.WatchRequest]) -> Iterator[pb.WatchRequest]:
    """grpc ends the stream after the last request, and with it the watch; so the last one comes again and again."""
    yield from requests
    while True:
        time.sleep(0.1)
        yield pb.WatchRequest(progress_request=pb.WatchProgressRequest())


@contextlib.contextmanager
def client(endpoint: str) -> Iterator[Client]:
    with grpc.insecure_channel(endpoint) as channel:
        yield Client(channel)


def write_at_random(client: Client, seed: int) -> int:
    """Puts, deletions, transactions and leases; compacts in the middle. Returns the compacted revision."""
    rng = random.Random(seed)
    leases = 5, 77, -77
    for id in leases:
        client.call("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=id, TTL=5000 + id), pb.LeaseGrantResponse)
    for number in range(300):
        key = b"%s%d" % (rng.choice((b"", b"a\0", b"\xff")), rng.randrange(30))
        if rng.random() < 0.2:
            end = rng.choice((b"", key + b"\xff"))
            client.call("KV/DeleteRange", pb.DeleteRangeRequest(key=key, range_end=end), pb.DeleteRangeResponse)
        elif rng.random() < 0.2:
            puts = [pb.PutRequest(key=key + bytes([i]), value=bytes(rng.randrange(9000))) for i in range(3)]
            request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
            client.call("KV/Txn", request, pb.TxnResponse)
        else:
            put = pb.PutRequest(key=key, value=b"%d" % number, lease=rng.choice((0, 0, *leases)))
            client.call("KV/Put", put, pb.PutResponse)
    client.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=77), pb.LeaseRevokeResponse)
    compacted = client.range().header.revision // 2
    client.call("KV/Compact", pb.CompactionRequest(revision=compacted, physical=True), pb.CompactionResponse)
    client.call("KV/Put", pb.PutRequest(key=b"last", value=b"v"), pb.PutResponse)
    return compacted


def assert_same(ours: Client, theirs: Client, compacted: int) -> None:
    """All answers about the present and the past."""
    newest = theirs.range().header.revision
    assert ours.range().header.revision == newest
    for revision in (0, *range(compacted, newest + 1)):
        assert list(ours.range(revision).kvs) == list(theirs.range(revision).kvs), revision
    for first in (compacted + 1, (compacted + newest) // 2, newest):
        assert ours.events(first, newest) == theirs.events(first, newest), first
    for one in (ours, theirs):
        with pytest.raises(grpc.RpcError, match="compacted"):
            one.range(compacted - 1)
    listed = [one.call("Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse) for one in (ours, theirs)]
    assert sorted(lease.ID for lease in listed[0].leases) == sorted(lease.ID for lease in listed[1].leases) == [-77, 5]
    for id in (5, -77):
        request = pb.LeaseTimeToLiveRequest(ID=id, keys=True)
        mine, other = (one.call("Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse) for one in (ours, theirs))
        assert (mine.grantedTTL, sorted(mine.keys)) == (other.grantedTTL, sorted(other.keys))
        assert other.keys
        assert 4500 < mine.TTL <= mine.grantedTTL


@pytest.mark.soak(except_for=["snapshot save"])
@pytest.mark.parametrize("copied", [False, True], ids=["snapshot save", "member/snap/db"])
def test_kvorum_goes_on_where_an_etcd_was(tmp_path: Path, copied: bool) -> None:
    with (
        contextlib.closing(Cluster(tmp_path / "cluster", nodes=1)) as cluster,
        etcd(tmp_path, settings={"data-dir": str(tmp_path / "source")}) as source,
        client(source.endpoints[0]) as theirs,
    ):
        compacted = write_at_random(theirs, 1)
        snapshot = save(source.endpoints[0], tmp_path / "snapshot.db")
        if copied:
            snapshot.write_bytes(snapshot.read_bytes()[:-32])
            refused = kvorum_restore(snapshot, f"--data-dir={tmp_path / 'refused'}")
            assert "snapshot missing hash but --skip-hash-check=false" in refused.stderr
        restore_node(cluster, 0, snapshot, *["--skip-hash-check"] * copied)
        cluster.start(0)
        with client(cluster.gateway(0)) as ours:
            assert_same(ours, theirs, compacted)
            put = pb.PutRequest(key=b"after", value=b"v")
            answers = [one.call("KV/Put", put, pb.PutResponse).header.revision for one in (ours, theirs)]
            assert answers[0] == answers[1]
        cluster.destroy(0)
        cluster.start(0)
        with client(cluster.gateway(0)) as ours:
            assert ours.range().header.revision == answers[0], "and it survives a crash"


def test_a_cluster_comes_back_from_its_snapshot(tmp_path: Path) -> None:
    """Three members from one file. One that is restored again later has forgotten what it promised, and is refused; one
    that was restored from another file is not heard."""
    with Cluster(tmp_path / "before", nodes=1) as before, kvorum.client(before.endpoints, timeout=30) as source:
        source.transaction([], [txn.put("a", "1"), txn.put("b", "2")])
        snapshot = save(before.gateway(0), tmp_path / "snapshot.db")
        hashes = source.hash_kv()
        source.put("c", "3")
        other = save(before.gateway(0), tmp_path / "other.db")
    cluster = Cluster(tmp_path / "after", nodes=3)
    try:
        for node in range(3):
            restore_node(cluster, node, snapshot)
            cluster.start(node, wait=False)
        cluster.await_ready()
        with kvorum.client(cluster.endpoints, timeout=30) as restored:
            assert restored.get("b")[0] == b"2"
            again = restored.hash_kv()
            assert (again.hash, again.hash_revision) == (hashes.hash, hashes.hash_revision)
            restored.put("after", "v")
        cluster.destroy(2)
        shutil.rmtree(cluster.data_dir(2))
        restore_node(cluster, 2, snapshot)
        cluster.start(2, wait=False)
        assert cluster.wait(2) == Exit.DAMAGED
        assert "has already been bootstrapped" in cluster.log(2)
        shutil.rmtree(cluster.data_dir(2))
        restore_node(cluster, 2, other)
        cluster.start(2, wait=False)
        eventually(lambda: "not restored from the same snapshot" in cluster.log(2), what="a warning")
        assert not cluster.healthy(2)
    finally:
        cluster.close()


def test_users_come_along(tmp_path: Path) -> None:
    with etcd(tmp_path) as source, client(source.endpoints[0]) as theirs:
        theirs.call("KV/Put", pb.PutRequest(key=b"a", value=b"secret"), pb.PutResponse)
        snapshot = tmp_path / "snapshot.db"
        for words in (
            "role add reader",
            "user add root:x",
            "user grant-role root root",
            "auth enable",
            f"--user=root:x snapshot save {snapshot}",
        ):
            etcdctl(source.endpoints[0], *words.split(), check=True)
    target = tmp_path / "target"
    assert kvorum_restore(snapshot, f"--data-dir={target}").returncode == 0
    auth = Keyspace(RocksEngine(target / "store")).auth
    assert (auth.on, auth.users["root"].roles) == (True, ["root"])
