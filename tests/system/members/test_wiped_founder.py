"""Clusters that were grown from their first members, with real nodes: a founder loses data, or a learner is down."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from cluster.cli import local
from cluster.datadir.peer_logs import PeerLogs
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.support.tls_files import TlsFiles
from tests.system.harness.catch_up import SETTINGS
from tests.system.harness.changing_cluster import ChangingCluster
from tests.system.harness.cluster import eventually
from tests.system.members.keys import get, put
from tests.timing import HANG_SECONDS


class GrownCluster(ChangingCluster):
    def grow(self, *nodes: int) -> None:
        for node in nodes:
            self.join(node)
            others = sum(self.data_dir(member).exists() for member in self.members) - 1  # that have started
            eventually(lambda node=node, others=others: self.logs_noted(node) == others, what="all other logs noted")
        put(self, 0, "key", "acknowledged")

    def logs_noted(self, node: int) -> int:
        return len(PeerLogs(str(self.data_dir(node))))

    def wipe(self, node: int, part: str = "") -> None:
        self.destroy(node)
        shutil.rmtree(self.data_dir(node) / part)

    def expect_refusal(self, *, never_served: bool = True) -> None:
        """Start the founder with the flags of its first start."""
        before = len(self.log(0))
        self.begin(0, state="new", members=[0], wait=False)
        assert self.wait(0) == Exit.DAMAGED
        output = self.log(0)[before:]
        assert "has already been bootstrapped" in output
        assert ("second history" not in output) == never_served


class EncryptedCluster(GrownCluster):
    def __init__(self, directory: Path, nodes: int) -> None:
        files = TlsFiles(directory / "tls")
        certificate, key = files.issue("127.0.0.1", name="member")
        trust = {"peer-trusted-ca-file": files.ca_file, "peer-client-cert-auth": "true"}
        super().__init__(directory, nodes, {"peer-cert-file": certificate, "peer-key-file": key, **trust})

    def url(self, node: int) -> str:
        return self.places[node].url(local.STEP_PEER, "https")

    def start(self, node: int, *, wait: bool = True, settings: dict[str, str] | None = None, **more: str) -> None:
        own = dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), self.url(node))
        super().start(node, wait=wait, settings=own | (settings or {}), **more)


@pytest.mark.parametrize("kind", [GrownCluster, pytest.param(EncryptedCluster, marks=pytest.mark.soak)])
def test_wiped_founder_stops_and_stays_stopped(tmp_path: Path, kind: type[GrownCluster]) -> None:
    """The other member has no quorum, so it sends no heartbeats: the founder must wait for its rarer messages."""
    with kind(tmp_path, nodes=2) as cluster:
        cluster.grow(1)
        cluster.wipe(0)
        cluster.expect_refusal()
        cluster.destroy(1)
        cluster.expect_refusal()


@pytest.mark.soak
@pytest.mark.parametrize("leads", [True, False])
def test_wiped_founder_does_not_disturb_the_majority(tmp_path: Path, leads: bool) -> None:
    with GrownCluster(tmp_path, nodes=3) as cluster:
        cluster.grow(1, 2)
        target = 0 if leads else 1
        if cluster.leader() != target:
            cluster.request(cluster.leader(), Method.MOVE_LEADER, pb.MoveLeaderRequest(targetID=cluster.id(target)))
        cluster.wipe(0)
        cluster.expect_refusal()
        cluster.await_ready()
        assert get(cluster, 2, "key") == "acknowledged"


@pytest.mark.soak
def test_wiped_founder_stops_when_a_member_returns_after_the_wait(tmp_path: Path) -> None:
    with GrownCluster(tmp_path, nodes=2) as cluster:
        cluster.grow(1)
        cluster.destroy(1)
        cluster.wipe(0)
        cluster.begin(0, state="new", members=[0])
        assert get(cluster, 0, "key") is None, "nothing distinguishes this start from a first one"
        cluster.begin(1, wait=False)
        assert cluster.wait(0) == Exit.DAMAGED
        cluster.destroy(1)
        cluster.expect_refusal(never_served=False)


@pytest.mark.parametrize("release", ["current", pytest.param("89e0005", marks=pytest.mark.soak)])
def test_lost_wal_is_detected_without_peers_or_a_store(tmp_path: Path, release: str) -> None:
    """After a crash the store may have nothing on disk. A directory of 89e0005 shows the loss only if it had peers."""
    with GrownCluster(tmp_path, nodes=2) as cluster:
        cluster.grow(*[1] * (release != "current"))
        cluster.destroy(1)
        cluster.wipe(0, "wal")
        cluster.wipe(0, "store")
        if release != "current":
            (cluster.data_dir(0) / "log.json").unlink()
        cluster.expect_refusal()
        cluster.expect_refusal()


@pytest.mark.soak
def test_two_wiped_founders_do_not_begin_again(tmp_path: Path) -> None:
    cluster = GrownCluster(tmp_path, nodes=3)
    cluster.members = [0, 1]
    try:
        for node in (0, 1):
            cluster.begin(node, state="new", wait=False)
        cluster.await_ready()
        cluster.grow(2)
        for node in (0, 1):
            cluster.wipe(node)
        for node in (0, 1):
            cluster.begin(node, state="new", members=[0, 1], wait=False)
        assert [cluster.wait(node) for node in (0, 1)] == [Exit.DAMAGED] * 2
        assert "second history" not in cluster.log(0) + cluster.log(1)
    finally:
        cluster.close()


@pytest.mark.soak
def test_founder_without_its_store_gets_a_snapshot(tmp_path: Path) -> None:
    """Its log has lost its beginning, and the empty store names no other member."""
    with GrownCluster(tmp_path, nodes=3, settings=SETTINGS) as cluster:
        cluster.grow(1, 2)

        def log_begins_later() -> bool:
            put(cluster, 0, "filler", "x" * 1_400_000)
            return not any((cluster.data_dir(0) / "wal").glob("*0001.wal"))

        eventually(log_begins_later, timeout=4 * HANG_SECONDS)
        cluster.wipe(0, "store")
        cluster.begin(0, state="new", members=[0])
        assert get(cluster, 0, "key") == "acknowledged"


def test_second_voter_joins_while_a_learner_is_down(tmp_path: Path) -> None:
    with GrownCluster(tmp_path, nodes=3) as cluster:
        cluster.ask(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[cluster.url(2)], isLearner=True))
        cluster.members.append(2)
        cluster.grow(1)
        assert get(cluster, 1, "key") == "acknowledged"
