"""`kvorum export`: a real etcd restores its snapshot and serves every key, revision and lease."""

from __future__ import annotations

import base64
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

import kvorum
from cluster.cli.export import last_index
from cluster.cli.main import main
from kvorum import txn
from storage.log.entry import Entry
from tests.native.logs import open_journal, wait
from tests.system.harness.cluster import Cluster
from tests.system.harness.commands import etcdctl_json
from tests.system.harness.restoring import pairs, restored
from tests.system.harness.users import enable

Export = Callable[..., tuple[int, str]]
"""Runs the command in this process, and returns its exit code and its errors."""


@pytest.fixture
def export(capsys: pytest.CaptureFixture[str]) -> Export:
    def run(*words: str | Path) -> tuple[int, str]:
        code = main(["export", *map(str, words)])
        return code, capsys.readouterr().err

    return run


def test_etcd_continues_with_the_data_of_a_stopped_node(tmp_path: Path, export: Export) -> None:
    snapshot = tmp_path / "snapshot.db"
    with Cluster(tmp_path / "cluster", nodes=1) as cluster:
        with kvorum.client(cluster.endpoints, timeout=30) as client:
            for number in range(30):
                client.put(f"key{number % 10}", f"value {number}")
            client.delete("key3")
            client.transaction([], [txn.put("both/a", b"\x00\xff" * 4000), txn.put("both/b", "")])
            client.lease_grant(5000, 77)
            client.lease_grant(6000, -77)
            client.put("leased", "v", lease=77)
            client.put("leased too", "v", lease=-77)
            client.compact(20, physical=True)
            ours = client.get_all_response()
            past = client.get_all_response(revision=25)
            code, reason = export(cluster.data_dir(0), snapshot)
            assert (code, "is running" in reason) == (64, True)
        cluster.stop(0)
        code, reason = export(cluster.data_dir(0), snapshot)
        assert code == 0, reason
        code, reason = export(cluster.data_dir(0), snapshot)
        assert (code, "exists already" in reason) == (64, True)
        cluster.start(0)
    with restored(snapshot, tmp_path) as etcd:
        for mine, options in ((ours, []), (past, ["--rev=25"])):
            assert pairs(etcd, *options) == (ours.header.revision, list(mine.kvs))
        with pytest.raises(subprocess.CalledProcessError):
            etcdctl_json(etcd, "get", "key1", "--rev=19")
        received = etcdctl_json(etcd, "lease", "timetolive", f"{77:x}", "--keys")
        assert (received["granted-ttl"], received["keys"]) == (5000, [base64.b64encode(b"leased").decode()])
        assert etcdctl_json(etcd, "put", "after", "v")["header"]["revision"] == ours.header.revision + 1


def test_a_store_behind_its_log_is_refused(tmp_path: Path, export: Export) -> None:
    """After a kill the store may lack acknowledged writes, which an export would lose."""
    with Cluster(tmp_path / "cluster", nodes=1) as cluster:
        with kvorum.client(cluster.endpoints, timeout=30) as client:
            for number in range(20):
                client.put(f"key{number}", "v")
        cluster.destroy(0)
        code, reason = export(cluster.data_dir(0), tmp_path / "snapshot.db")
        assert (code, "its log ends at entry" in reason) == (64, True)
        assert not (tmp_path / "snapshot.db").exists()
        cluster.start(0)
        cluster.stop(0)
        assert export(cluster.data_dir(0), tmp_path / "snapshot.db")[0] == 0
        assert (tmp_path / "snapshot.db").stat().st_mode & 0o777 == 0o600


def test_the_log_ends_behind_the_snapshot_that_it_begins_with(tmp_path: Path) -> None:
    """A crash may leave the old store beside it. That store must not be exported as if it were complete."""
    journal, _ = open_journal(tmp_path)
    journal.append(None, [Entry(1, 1, 0, b"a")])
    wait(journal, journal.restore(1000, 2))
    journal.close()
    assert last_index(tmp_path) == 1000


def test_another_directory_is_refused(tmp_path: Path, export: Export) -> None:
    code, reason = export(tmp_path, tmp_path / "x")
    assert (code, "contains no store" in reason) == (64, True)


def test_etcd_knows_the_users_of_a_snapshot(tmp_path: Path) -> None:
    snapshot = tmp_path / "snapshot.db"
    with Cluster(tmp_path / "cluster", nodes=1) as cluster:
        enable(cluster)
        with kvorum.client(cluster.endpoints, user="root", password="secret", timeout=30) as root:
            root.put("a", "hers")
            root.put("x", "not hers")
            with snapshot.open("wb") as file:
                root.snapshot(file)
    with restored(snapshot, tmp_path) as etcd:
        found = etcdctl_json(etcd, "--user=ada:secret", "get", "a")
        assert base64.b64decode(found["kvs"][0]["value"]) == b"hers"
        for user, key in ("ada:secret", "x"), ("ada:wrong", "a"):
            with pytest.raises(subprocess.CalledProcessError):
                etcdctl_json(etcd, f"--user={user}", "get", key)


@pytest.mark.parametrize("flags", [[], ["--salvage"]])
@pytest.mark.parametrize("paths", [("absent", "x"), (".", "absent/x")])
def test_missing_directory_is_named(tmp_path: Path, export: Export, flags: list[str], paths: tuple[str, str]) -> None:
    refusal = export(*flags, *(tmp_path / path for path in paths))
    assert refusal == (64, f"kvorum: {tmp_path}/absent: no such directory\n")
