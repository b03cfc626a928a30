"""A node starts in a directory that `etcdutl snapshot restore` has made."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import signal
import subprocess
import sys

import pytest

from cluster.cli import local
from cluster.config.node import resolve
from cluster.datadir import data_dir, files
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.etcd import etcd_files
from cluster.datadir.restore import from_snapshot
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.snapshot import export
from tests.conftest import environment
from tests.etcd_build import program
from tests.support.etcds import binary, etcd
from tests.support.stores import Store
from tests.system.harness.cluster import ROOT, Cluster
from tests.system.operations.etcd_swaps import start

WAL = f"{0:016x}-{0:016x}.wal"
THREE = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=https://10.0.0.3:2380"


def run(*words):
    return subprocess.run([*map(str, words)], check=True, capture_output=True, timeout=60).stdout


def etcdutl(snapshot, data, *flags, tool=None):
    run(tool or binary("etcdutl"), "snapshot", "restore", snapshot, "--data-dir", data, *flags)


def etcds_files(*directories):
    """The beginning of a WAL is enough: the rest of its 64 MB is zeros."""
    paths = [path for one in directories for path in one.rglob("*") if path.name in (WAL, "db") or ".snap" in path.name]
    found = {}
    for path in paths:
        with open(path, "rb") as file:
            found[path] = path.stat().st_mtime_ns, file.read(1 << 20)
    return found


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory):
    store = Store()
    for number in range(20):
        store.put(b"%d" % number, bytes(number))
    target = tmp_path_factory.mktemp("snapshot") / "snapshot.db"
    with open(target, "wb") as file:
        file.writelines(export.snapshot(store.keyspace)[1])
    return target


@pytest.fixture(scope="module")
def original(snapshot):
    etcdutl(snapshot, snapshot.parent / "data")
    os.truncate(snapshot.parent / "data/member/wal" / WAL, 4096)
    return snapshot.parent / "data"


@pytest.fixture
def data(original, tmp_path):
    return shutil.copytree(original, tmp_path / "default.etcd")


def test_the_members_are_those_that_etcdutl_wrote(snapshot, tmp_path):
    configs = []
    for name, url, more in (("a", "http://10.0.0.1:2380", []), ("b", "http://10.0.0.2:2380", ["--wal-dir"])):
        flags = ["--name", name, "--initial-advertise-peer-urls", url, "--initial-cluster", THREE]
        wal = {"wal_dir": tmp_path / "log"} if more else {}
        etcdutl(snapshot, tmp_path / name, *flags, "--initial-cluster-token", "new", *more, *wal.values())
        before = etcds_files(tmp_path)
        settings = {"name": name, "data_dir": tmp_path / name, "initial_cluster_state": "existing", **wal}
        configs += [start(**settings, initial_cluster_token="old"), start(**settings)]
        assert etcds_files(tmp_path) == before
    wanted = {"name": "a", "initial-cluster": THREE, "initial-advertise-peer-urls": "http://10.0.0.1:2380"}
    expected = resolve(wanted | {"initial-cluster-token": "new"})
    assert {(config.cluster_id, config.members) for config in configs} == {(expected.cluster_id, expected.members)}
    assert configs[0].member_id == expected.member_id != configs[2].member_id
    assert len({config.snapshot_id for config in configs}) == 1
    shutil.copytree(tmp_path / "a/member", tmp_path / "c/member", ignore=shutil.ignore_patterns("*.snap"))
    with pytest.raises(UnusableDataDir, match="describe another member"):
        start(name="b", data_dir=tmp_path / "c")


def test_a_check_changes_nothing(data):
    config = resolve({"data-dir": str(data), "name": "other"})
    assert data_dir.inspect(config).members[0].name == "default"
    assert os.listdir(data) == ["member"]


def test_other_files_beside_etcds_are_left_alone(data):
    (data / "snapshot.db").write_text("a backup")
    (data / "epoch.old").touch()
    with pytest.raises(UnusableDataDir, match=r"it contains 'epoch\.old'"):
        start(data_dir=data)
    (data / "epoch.old").unlink()
    start(data_dir=data)
    assert (data / "snapshot.db").read_text() == "a backup"


def test_without_a_data_dir_etcds_default_is_used(data, monkeypatch):
    monkeypatch.chdir(data.parent)
    for _ in range(2):
        assert start(initial_cluster="stale=http://10.0.0.9:2380").data_dir == str(data)
    assert os.listdir() == ["default.etcd"]


def test_a_restore_of_several_members_with_a_damaged_wal_is_not_imported(snapshot, tmp_path):
    flags = ["--name", "a", "--initial-advertise-peer-urls", "http://10.0.0.1:2380", "--initial-cluster", THREE]
    etcdutl(snapshot, tmp_path / "a", *flags)
    wal = tmp_path / "a/member/wal" / WAL
    os.truncate(wal, 4096)
    whole = wal.read_bytes()
    used = len(whole.rstrip(b"\0"))
    address = whole.index(b"10.0.0.2")
    changed = [whole[:cut] for cut in range(0, used - 8, 7)] + [whole[:address] + b"2" + whole[address + 1 :]]
    for content in (*changed, whole[: used + -used % 8] + whole[:used]):
        wal.write_bytes(content)
        with pytest.raises(UnusableDataDir, match="holds the data of an etcd"):
            start(name="a", data_dir=tmp_path / "a")


def test_a_database_that_etcd_has_open_is_not_imported(data):
    with open(data / "member/snap/db", "rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        with pytest.raises(etcd_files.Refused, match="in use by etcd"):
            start(data_dir=data)


def test_a_second_restore_is_not_mistaken_for_the_imported_one(data, original, tmp_path):
    start(data_dir=data)
    for name, copy in (("with times", shutil.copy2), ("without", shutil.copy)):
        moved = shutil.copytree(data, tmp_path / name, copy_function=copy)
        start(data_dir=moved)
        shutil.rmtree(moved / "member")
        shutil.copytree(original / "member", moved / "member")
        os.utime(moved / "member/snap/db", (1e9, 1e9))
        with pytest.raises(UnusableDataDir, match="move everything but `member` out of"):
            start(data_dir=moved)
    shutil.rmtree(moved / "member")
    start(data_dir=moved)


def test_an_explicit_restore_beside_etcdutls_takes_precedence(data, snapshot):
    assert from_snapshot.main({"data-dir": str(data)}, str(snapshot), from_snapshot.Options()) == 0
    recorded = json.loads((data / "member.json").read_text())["snapshot_id"]
    assert f"{start(data_dir=data).snapshot_id:x}" == recorded
    (data / "member.json").rename(data / files.MEMBER_RESTORING)
    with pytest.raises(UnusableDataDir, match="was interrupted: repeat"):
        start(data_dir=data)


@pytest.mark.soak
@pytest.mark.parametrize(
    "points",
    [
        ["datadir.member.json.restoring.before_rename"],
        ["datadir.epoch.before_rename"],
        ["restore.before_rename", "restore.undo"],
        ["restore.after_rename"],
    ],
)
def test_the_next_start_repeats_an_interrupted_import(data, tmp_path, points):
    before = etcds_files(data)
    resolve({"data-dir": str(data)}).save(str(tmp_path / "node.json"))
    for point in points:
        command = [sys.executable, "-m", "cluster.datadir.restore.from_etcd", tmp_path / "node.json"]
        env = environment(KVORUM_FAILPOINT=f"{point}:panic")
        assert subprocess.run(command, env=env, cwd=ROOT, timeout=60, check=False).returncode == -signal.SIGKILL
    with Cluster(tmp_path / "cluster", 1, {"data-dir": str(data)}) as cluster:
        assert cluster.request(0, Method.RANGE, pb.RangeRequest(key=b"\0", range_end=b"\0")).count == 20
    assert etcds_files(data) == before


@pytest.mark.soak
@pytest.mark.parametrize("find", [binary, program], ids=["3.5", "3.7"])
def test_a_restore_script_of_etcd_gives_a_cluster(tmp_path, find):
    saved, tool = tmp_path / "etcd.db", find("etcdutl")
    with etcd(tmp_path) as source:
        ctl = [binary("etcdctl"), "--endpoints", source.endpoints[0]]
        lease = run(*ctl, "lease", "grant", "600").split()[1].decode()
        for words in (["put", "a", "1", "--lease", lease], ["user", "add", "root:secret"], ["auth", "enable"]):
            run(*ctl, *words)
        run(*ctl, "--user", "root:secret", "snapshot", "save", saved)
    cluster = Cluster(tmp_path / "cluster")
    members = ",".join(f"{place.name}={place.url(local.STEP_PEER, 'http')}" for place in cluster.places)
    bump = ["--bump-revision", "1000", "--mark-compacted"] if find is program else []
    for place in cluster.places:
        flags = ["--name", place.name, "--initial-advertise-peer-urls", place.url(local.STEP_PEER, "http"), *bump]
        etcdutl(saved, place.data_dir, *flags, "--initial-cluster", members, "--initial-cluster-token=t", tool=tool)
    before = etcds_files(tmp_path / "cluster")
    with cluster:
        ctl = [binary("etcdctl"), "--endpoints", cluster.gateway(2), "--user", "root:secret", "-w", "json"]
        assert json.loads(run(*ctl, "put", "b", "2"))["header"]["revision"] == (1003 if bump else 3)
        cluster.destroy(2)
        cluster.start(2)
        found = json.loads(run(*ctl, "get", "", "--prefix"))
        assert [kv.get("lease") for kv in found["kvs"]] == [int(lease, 16), None]
        assert json.loads(run(*ctl, "lease", "timetolive", lease))["ttl"] > 0
    assert etcds_files(tmp_path / "cluster") == before
