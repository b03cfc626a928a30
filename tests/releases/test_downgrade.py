"""The releases with today's formats run on the directories of today's code, which then runs on them again."""

from __future__ import annotations

from pathlib import Path

import pytest

import kvorum
from cluster.cli import local
from cluster.datadir.restore import from_snapshot
from kvorum.wire import Method
from tests.releases import archives, trees
from tests.releases.contents import call
from tests.system.harness.changing_cluster import ChangingCluster
from tests.system.harness.cluster import ROOT

pytestmark = pytest.mark.integration
each_release = pytest.mark.parametrize("release", [trees.NEWEST, trees.BEFORE_OFFERS], ids=["newest", "before offers"])


class Switching(trees.Versions, ChangingCluster):
    """Each node keeps the settings of its first start."""

    writes = 0

    def write_and_read(self) -> None:
        """Through each member. The key's version shows that each write so far was applied once."""
        for node in self.members:
            self.writes += 1
            value = str(self.writes).encode() * 2000
            with kvorum.client(self.endpoint(node), timeout=60, discover=False) as client:
                client.put("counted", value)
            (stored,) = call(self, node, Method.RANGE, key=b"counted").kvs
            assert (stored.value, stored.version) == (value, self.writes)

    def restart(self, source: Path, *, kill: bool) -> None:
        for node in self.members:
            if kill:
                self.destroy(node)
            else:
                assert self.stop(node) == 0
        self.source = source
        for node in self.members:
            self.begin(node, state="existing" if node else "new", members=self.members[: node + 1], wait=False)
        self.await_ready()


def go_back_and_forth(cluster: Switching, release: str, *, kill: bool) -> None:
    cluster.write_and_read()
    for source in (ROOT, trees.built(release), ROOT):
        cluster.restart(source, kill=kill)
        cluster.write_and_read()
    assert len(cluster.hashes()) == 1


@pytest.mark.soak(except_for=["newest-killed"])
@pytest.mark.parametrize("kill", [True, False], ids=["killed", "stopped"])
@each_release
def test_founder_and_added_member(tmp_path: Path, release: str, kill: bool) -> None:
    with Switching(tmp_path, 2) as cluster:
        cluster.join(1)
        go_back_and_forth(cluster, release, kill=kill)


@pytest.mark.soak
@pytest.mark.parametrize("kill", [True, False], ids=["killed", "stopped"])
@each_release
def test_restored_member(tmp_path: Path, release: str, kill: bool) -> None:
    archives.unpack(archives.FIRST, "stopped", tmp_path / "old", whole_segments=False)  # its snapshot has no alarm
    cluster = Switching(tmp_path, 1)
    flags = local.arguments(cluster.places, cluster.places[0], {})[1:]
    settings = dict(flag.removeprefix("--").split("=", 1) for flag in flags)
    assert from_snapshot.main(settings, str(tmp_path / "old/backup/snapshot.db"), from_snapshot.Options()) == 0
    with cluster:
        go_back_and_forth(cluster, release, kill=kill)
        assert call(cluster, 0, Method.RANGE, key=b"k/last").kvs
