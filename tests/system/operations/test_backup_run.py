"""`kvorumctl backup run` and `backup list` beside real members. Random faults: test_agent_model.py."""

from __future__ import annotations

import io
import json
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import kvorum
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import encryption
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.store import open_store
from kvorum._shared.bbolt import Database
from tests.conftest import environment
from tests.support.backup_agents import agent, await_backup, command
from tests.system.harness.cluster import ROOT, Cluster, eventually
from tests.system.harness.commands import kvorumctl
from tests.timing import HANG_SECONDS


def refusal(endpoint: str, archive: Path, *flags: str) -> str:
    done = subprocess.run(
        command(endpoint, archive, *flags),
        cwd=ROOT,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=HANG_SECONDS,
    )
    assert done.returncode == 1, done.stderr
    return done.stderr


def put(client: kvorum.Client, count: int = 3) -> int:
    return [client.put("secret-key", "secret-value").header.revision for _ in range(count)][-1]


def await_readiness(port: int, status: int, text: str) -> None:
    def has_it() -> bool | None:
        with closing(HTTPConnection("127.0.0.1", port, timeout=HANG_SECONDS)) as connection:
            try:
                connection.request("GET", "/readyz")
            except ConnectionRefusedError:
                return None
            response = connection.getresponse()
            return (response.status == status and text in response.read().decode()) or None

    eventually(has_it, what=f"/readyz with {status} and {text!r}")


@pytest.mark.soak
def test_the_agent_is_ready_only_while_it_backs_up(tmp_path: Path, ports) -> None:
    archive, port = tmp_path / "archive", ports.base
    with (
        Cluster(tmp_path / "cluster", 1) as cluster,
        agent(cluster.endpoint(0), archive, f"--metrics-listen=127.0.0.1:{port}"),
    ):
        await_readiness(port, 200, "ok")
        assert Archive(open_store(str(archive))).catalogue().chains
        cluster.stop(0)
        await_readiness(port, 503, "cannot back up changes")
        cluster.start(0)
        await_readiness(port, 200, "ok")
        archive.rename(tmp_path / "unmounted")
        await_readiness(port, 503, str(archive))


@pytest.mark.soak
def test_the_agent_starts_although_each_login_takes_seconds(tmp_path: Path) -> None:
    password = tmp_path / "password"
    password.write_text("slow")
    with (
        Cluster(tmp_path / "cluster", 1, {"root-password-file": str(password), "bcrypt-cost": "15"}) as cluster,
        agent(cluster.endpoint(0), tmp_path / "archive", "--user=root", f"--password-file={password}"),
    ):
        eventually(
            lambda: any((tmp_path / "archive").glob("snapshots/**/*.json")) or None,
            timeout=6 * HANG_SECONDS,
            what="a snapshot",
        )


def test_an_encrypted_archive_has_every_change_across_a_kill(tmp_path: Path) -> None:
    archive, key = tmp_path / "archive", tmp_path / "key"
    identity, recipient = encryption.generate_key()
    key.write_text(identity)
    with Cluster(tmp_path / "cluster", 1) as cluster, kvorum.client(cluster.endpoint(0)) as client:
        endpoint, flag = cluster.endpoint(0), f"--age-recipient={recipient}"
        client.put("large", b"v" * 100_000)
        first = put(client)
        with agent(endpoint, archive, flag):
            await_backup(archive, first)
            await_backup(archive, put(client))
        missed = put(client)
        with agent(endpoint, archive, flag) as process:
            await_backup(archive, missed)
            last = put(client)
            process.send_signal(signal.SIGTERM)
            assert process.wait(HANG_SECONDS) == 0
        assert "is encrypted: give --age-recipient" in refusal(endpoint, archive)

    listed = kvorumctl(endpoint, "backup", "list", str(archive), "-w", "json")
    (row,) = json.loads(listed.out)["chains"]
    assert (listed.code, row["first_revision"], row["last_revision"]) == (0, first, last)
    assert f"{first} to {last}" in kvorumctl(endpoint, "backup", "list", str(archive)).out
    assert not any(b"secret" in path.read_bytes() for path in archive.rglob("*") if path.is_file())

    reader, file = Archive(open_store(str(archive)), encryption.load_identities([key])), io.BytesIO()
    (chain,) = reader.catalogue().chains
    reader.copy_snapshot(chain.snapshot, file)
    index = dict(Database.from_bytes(file.getvalue()).entries(b"meta"))[b"consistent_index"]
    assert chain.snapshot.point.position.entry == int.from_bytes(index, "big")
    events = [pb.Event.FromString(event) for change in reader.changes(chain) for event in change.events]
    assert [event.kv.mod_revision for event in events] == list(range(first + 1, last + 1))
    assert reader.hashes(chain)


@pytest.mark.soak
def test_the_agent_outlives_its_only_endpoint_and_refuses_other_clusters(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    with Cluster(tmp_path / "first") as cluster, kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
        leader = cluster.leader()
        with agent(cluster.endpoint(leader), archive):
            await_backup(archive, put(client))
            cluster.stop(leader)
            await_backup(archive, put(client))
    with Cluster(tmp_path / "second", 1) as cluster, kvorum.client(cluster.endpoint(0)) as client:
        endpoint, revision = cluster.endpoint(0), put(client)
        assert "Restore the cluster from it" in refusal(endpoint, archive)
        for words in ("user add root:pw", "user add app:pw", "user grant-role root root", "auth enable"):
            assert kvorumctl(endpoint, *words.split()).code == 0
        assert "role root" in refusal(endpoint, archive, "--adopt")
        assert "role root" in refusal(endpoint, archive, "--adopt", "--user=app:pw")
        with agent(endpoint, archive, "--adopt", "--user=root:pw"):
            await_backup(archive, revision, generation=2)


@pytest.mark.soak
def test_a_cluster_that_started_empty_does_not_continue_its_archive(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    with Cluster(tmp_path / "cluster", 1) as cluster:
        endpoint = cluster.endpoint(0)
        with kvorum.client(endpoint) as client, agent(endpoint, archive):
            await_backup(archive, put(client))
        cluster.stop(0)
        shutil.rmtree(cluster.data_dir(0))
        cluster.start(0)
        cluster.await_ready()
        assert "has started empty" in refusal(endpoint, archive)
        with kvorum.client(endpoint) as client:
            put(client, 10)
        assert "has started empty" in refusal(endpoint, archive)


@pytest.mark.soak
def test_a_cluster_that_is_restored_elsewhere_continues_the_archive(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    restored = Cluster(tmp_path / "restored", 1)
    first = Cluster(tmp_path / "first", 1)
    with first, kvorum.client(first.endpoint(0)) as client, agent(first.endpoint(0), archive):
        await_backup(archive, put(client))
        await_backup(archive, put(client, 10))
    url = f"http://127.0.0.1:{restored.places[0].port + 1}"
    flags = ["--name=node1", f"--data-dir={restored.data_dir(0)}", "--to-revision=5"]
    flags += [f"--initial-cluster=node1={url}", f"--initial-advertise-peer-urls={url}"]
    restore = [sys.executable, "-m", "cluster.cli.main", "snapshot", "restore", str(archive), *flags]
    subprocess.run(restore, cwd=ROOT, env=environment(), check=True, timeout=HANG_SECONDS)
    with restored, kvorum.client(restored.endpoint(0)) as client, agent(restored.endpoint(0), archive):
        await_backup(archive, put(client), generation=2)
    old, new = Archive(open_store(str(archive))).catalogue().chains
    assert (old.end.revision, new.end.revision) == (14, 2 * 10**9 + 3)
    assert old.snapshot.cluster_id == new.snapshot.cluster_id
