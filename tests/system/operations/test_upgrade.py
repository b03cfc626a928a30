"""Upgrades: the nodes are stopped and started one after the other, also with another version, and no write fails."""

from __future__ import annotations

import threading
from contextlib import closing
from pathlib import Path

import pytest

import kvorum
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.releases import trees
from tests.system.harness.cluster import ROOT, Cluster, eventually


class Writer(threading.Thread):
    """Writes all the time, at first to the first endpoint."""

    def __init__(self, key: str, endpoints: list[str], pause: float = 0.005) -> None:
        super().__init__()
        self.failure, self.last = "", 0
        self._key, self._pause, self._stopping = key, pause, threading.Event()
        self._client = kvorum.client(",".join(endpoints), timeout=30)

    def run(self) -> None:
        try:
            while not self._stopping.wait(self._pause):
                self._client.put(self._key, str(self.last + 1))
                self.last += 1
        except kvorum.KvorumError as error:
            self.failure = f"write {self.last + 1}: {error!r}"

    def stop(self) -> None:
        self._stopping.set()
        self.join()
        assert not self.failure
        value, meta = self._client.get(self._key)
        assert (int(value), meta.version) == (self.last, self.last), "each write is applied once"
        self._client.close()


@pytest.mark.soak
def test_no_write_fails_while_the_nodes_are_restarted_one_after_the_other(tmp_path: Path) -> None:
    """cluster/apply/shutdown.py"""
    with Cluster(tmp_path) as cluster:
        writers = [Writer(str(node), cluster.endpoints[node:] + cluster.endpoints[:node]) for node in range(3)]
        for writer in writers:
            writer.start()
        for node in range(3):
            assert cluster.stop(node) == 0
            cluster.start(node)
        for writer in writers:
            writer.stop()
            assert writer.last > 10


def test_members_of_two_versions_are_one_cluster(tmp_path: Path) -> None:
    """An upgrade under load, the way back for one member, and the rest of the upgrade."""
    earlier = trees.built(trees.NEWEST)
    cluster = trees.Versions(tmp_path / "cluster")
    cluster.source = earlier
    with cluster, kvorum.client(cluster.endpoints, timeout=30) as client:
        writers = [Writer(str(node), cluster.endpoints[node:] + cluster.endpoints[:node], 0.05) for node in range(3)]
        for writer in writers:
            writer.start()

        def opens_session() -> bool:
            try:
                cluster.request(0, Method.SESSION_OPEN, pb.SessionOpenRequest())
            except errors.KvorumError:
                return False
            return True

        def hashes(revision: int) -> set[int]:
            asked = pb.HashKVRequest(revision=revision)
            return {cluster.request(node, Method.HASH_KV, asked).hash for node in range(3)}  # type: ignore[attr-defined]

        def put_large(key: str) -> None:
            """Returns once all members have the value, and the same hash."""
            large[key] = key.encode() * 2000
            revision = client.put(key, large[key]).header.revision
            for node in range(3):
                assert cluster.request(node, Method.RANGE, pb.RangeRequest(key=key.encode())).kvs[0].value == large[key]
            assert len(hashes(revision)) == 1

        def with_blob_files() -> list[int]:
            return [node for node in range(3) if any((cluster.data_dir(node) / "store").glob("*.blob"))]

        large: dict[str, bytes] = {}
        for step, (node, source) in enumerate([(0, ROOT), (1, ROOT), (1, earlier), (2, ROOT), (1, ROOT)]):
            put_large(f"large/{step}")
            eventually(opens_session, what="a session during the upgrade")
            cluster.source = source
            assert cluster.stop(node) == 0
            cluster.start(node)
        eventually(opens_session, what="a session after the upgrade")
        for writer in writers:
            writer.stop()
            assert writer.last > 10
        put_large("large/last")
        for node in range(3):
            cluster.request(node, Method.DEFRAGMENT, pb.DefragmentRequest())
            listed = cluster.request(node, Method.RANGE, pb.RangeRequest(key=b"large/", range_end=b"large0"))
            assert {kv.key.decode(): kv.value for kv in listed.kvs} == large
        assert with_blob_files() == [0, 1, 2]
        assert len(hashes(listed.header.revision)) == 1
        assert not any("rolling upgrade" in cluster.log(node) for node in range(3))


def test_a_new_cluster_forms_from_both_versions(tmp_path: Path) -> None:
    """While its store has format 4, 0.8.0 sends the message type RAFT."""
    with closing(trees.Versions(tmp_path / "cluster", 2)) as cluster:
        cluster.start(0, wait=False)
        cluster.source = trees.built(trees.NEWEST)
        cluster.start(1, wait=False)
        cluster.await_ready()
        for node in range(2):
            cluster.request(node, Method.PUT, pb.PutRequest(key=b"k"))
        assert cluster.request(0, Method.RANGE, pb.RangeRequest(key=b"k")).kvs[0].version == 2
