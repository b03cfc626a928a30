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


@pytest.mark.soak(except_for=["newest"])
@pytest.mark.parametrize(
    "release",
    [
        trees.NEWEST,
        trees.BEFORE_OFFERS,
        trees.BEFORE_COMPRESSION,
        trees.BEFORE_RETURN_PATHS,
        trees.BEFORE_ARCHIVE,
        trees.BEFORE_FORMAT_6,
        trees.BEFORE_SESSIONS,
    ],
    ids=[
        "newest",
        "before offers",
        "before compression",
        "before return paths",
        "before the archive",
        "before format 6",
        "before sessions",
    ],
)
def test_members_of_two_versions_are_one_cluster(tmp_path: Path, release: str) -> None:
    """An upgrade under load, the way back for one member, and the rest of the upgrade."""
    earlier = trees.built(release)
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
            if release == trees.BEFORE_SESSIONS:
                assert not opens_session()
                assert not with_blob_files()
            else:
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


@pytest.mark.soak
def test_a_member_of_the_earlier_release_is_kept_out_once_sessions_are_in_use(tmp_path: Path) -> None:
    earlier = trees.built(trees.BEFORE_SESSIONS)
    cluster = trees.Versions(tmp_path / "cluster")
    with closing(cluster), kvorum.client(cluster.endpoints[:2], timeout=30, discover=False) as client:
        for node in range(2):  # the third member starts late, so the earlier release can open its store
            cluster.start(node, wait=False)
        cluster.await_ready()
        client.put("k", "in a session")
        cluster.source = earlier
        cluster.start(2, wait=False)
        eventually(lambda: any("without exactly-once writes" in cluster.log(node) for node in range(2)))
        assert "dropped a message" in cluster.log(2)
        assert cluster.metric(2, "etcd_debugging_mvcc_current_revision") == 1
        client.put("k", "still in a session")
        assert cluster.stop(2) == 0

        cluster.source = ROOT
        cluster.start(2)
        assert cluster.stop(2) == 0
        cluster.source = earlier
        cluster.start(2, wait=False)
        assert cluster.wait(2) != 0
        assert "written by a newer version" in cluster.log(2)
        cluster.source = ROOT
        cluster.start(2)
