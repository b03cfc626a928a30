"""A cluster and its backups go back to an earlier release."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

import kvorum
from cluster.cli import local
from tests.conftest import environment
from tests.datadir.databases import value
from tests.releases import trees
from tests.support.backup_agents import await_backup
from tests.support.children import Child
from tests.system.harness.cluster import ROOT, Cluster, eventually
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.soak

Writes = dict[bytes, tuple[int, bytes]]
"""The revision and the value of each key."""


def connect(endpoints: str | list[str], user: str = "root") -> kvorum.Client:
    return kvorum.Client(endpoints, user=user, password=f"of-{user}", timeout=HANG_SECONDS, discover=False)


def ctl(source: Path, cluster: Cluster, *words: str) -> list[str]:
    flags = [f"--endpoints={','.join(cluster.endpoints)}", "--user=root:of-root"]
    return [*trees.python(source), "-m", "kvorum.ctl.main", *flags, *words]


def restore(source: Path, backup: Path, cluster: Cluster, node: int) -> None:
    names = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-cluster-token=", "--initial-advertise-peer")
    own = [flag for flag in local.arguments(cluster.places, cluster.places[node], {}) if flag.startswith(names)]
    command = [*trees.python(source), "-m", "cluster.cli.main", "snapshot", "restore", str(backup), *own]
    command += ["--bump-revision=0", "--cluster-id=1"]  # the releases have different defaults
    subprocess.run(command, env=environment(), check=True, timeout=HANG_SECONDS)


@contextmanager
def writing(cluster: Cluster, writes: Writes, lease: int) -> Iterator[None]:
    """A writer begins at each member. No write may fail."""
    stopping = threading.Event()

    def write(node: int) -> None:
        with connect(cluster.endpoints[node:] + cluster.endpoints[:node]) as client:
            for number in count(len(writes)):
                key = b"written/%d/%d" % (node, number)
                content = value(number, (50, 5000)[number % 2], (1, 4, 50)[number % 3])
                writes[key] = (client.put(key, content, lease=lease).header.revision, content)
                if stopping.wait(0.1):
                    return

    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write, node) for node in range(3)]
        try:
            yield
        finally:
            stopping.set()
    assert [writer.exception() for writer in writers] == [None] * 3


def check_members(cluster: Cluster, writes: Writes, lease: int, users: list[str]) -> None:
    hashes = set()
    for endpoint in cluster.endpoints:
        with connect(endpoint) as client:
            stored = list(client.get_prefix("written/"))
            assert {meta.key: (meta.mod_revision, content) for content, meta in stored} == writes
            assert {meta.version for _, meta in stored} == {1}
            assert set(client.get_lease_info(lease).keys) == writes.keys()
            hashes.add(client.hash_kv().hash)
        for user in users:
            with connect(endpoint, user) as client:
                assert client.get(min(writes))[0] == writes[min(writes)][1]
    assert len(hashes) == 1


def test_a_cluster_goes_back_and_forth_under_writes_with_its_archive(tmp_path: Path) -> None:
    previous = trees.built(trees.NEWEST)
    archive = tmp_path / "archive"
    archive.mkdir()
    (tmp_path / "password").write_text("of-root")
    cluster = trees.Versions(tmp_path / "cluster", 3, {"root-password-file": str(tmp_path / "password")})
    writes: Writes = {}
    users: list[str] = []
    events = []

    def roll(source: Path) -> None:
        """A member that is killed leaves the other release a log to replay."""
        cluster.source = source
        for node in range(3):
            if node == 1:
                cluster.destroy(node)
            else:
                assert cluster.stop(node) == 0
            cluster.start(node)
            assert lease.refresh() > 0

    with cluster, connect(cluster.endpoints) as client:
        lease = client.lease(3600)
        client.add_watch_prefix_callback("written/", lambda response: events.extend(response.events))
        for source, version in (
            (ROOT, kvorum.__version__),
            (previous, trees.VERSIONS[trees.NEWEST]),
            (ROOT, kvorum.__version__),
        ):
            with Child(ctl(source, cluster, "backup", "run", str(archive)), env=environment()) as agent:
                try:
                    await_backup(archive, client.put("agent", version).header.revision)
                    with writing(cluster, writes, lease.id):
                        if source != cluster.source:
                            roll(source)
                        users.append(f"user{len(users)}")
                        client.add_user(users[-1], f"of-{users[-1]}")
                        client.grant_role(users[-1], "root")
                        eventually(lambda: len(writes) > 20, what="values of all kinds")
                        client.defragment()
                    await_backup(archive, client.put("agent", "done").header.revision)
                finally:
                    agent.kill()
            assert all(f'"{version}"' in cluster.http(node, "/version")[1] for node in range(3))
            check_members(cluster, writes, lease.id, users)
        eventually(lambda: len(events) >= len(writes), what="an event for each write")
        assert [(event.mod_revision, event.value) for event in events] == sorted(writes.values())

    restored = trees.Versions(tmp_path / "restored", 2)
    restored.source = previous
    restore(previous, archive, restored, 0)
    restore(ROOT, archive, restored, 1)
    with restored:
        check_members(restored, writes, lease.id, users)
