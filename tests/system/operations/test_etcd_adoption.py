"""kvorum and a real etcd take turns on the same directories."""

from __future__ import annotations

import base64
import errno
import json
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import urllib.request
from collections import Counter

import pytest

from cluster.cli import main
from cluster.config.node import resolve
from cluster.config.settings import ConfigError
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.etcd import etcd_files, etcd_receipt
from cluster.datadir.restore import from_snapshot
from cluster.datadir.restore.space import Shortage
from tests import etcd_build
from tests.conftest import environment
from tests.releases import trees
from tests.support import etcds
from tests.support.os_errors import failing
from tests.system.harness.cluster import ROOT, Cluster
from tests.system.harness.disk import fill, small_disk
from tests.system.operations.etcd_swaps import LAZY, VERSIONS, Api, b64, running, start

pytestmark = pytest.mark.soak

RELEASE_CONFIG = "import sys; from cluster.config.node import resolve; config = resolve({'data-dir': sys.argv[1]})"
REFUSED = (UnusableDataDir, ConfigError, etcd_files.Refused)


def stamp(data):
    return etcd_files.find(data / etcd_files.DATABASE, "").stamp()


def import_explicitly(source, data, **settings):
    options = from_snapshot.Options(skip_hash_check=True)
    return from_snapshot.main({"data-dir": str(data), **settings}, str(source), options)


def make_old(data):
    """Remove what earlier releases do not write."""
    (data / etcd_receipt.NAME).unlink(missing_ok=True)
    member = json.loads((data / "member.json").read_text())
    del member["adopted"]
    (data / "member.json").write_text(json.dumps(member))


def copy(data, *, with_times):
    """Replace the directory by a copy of it."""
    subprocess.run(["cp", "-a" if with_times else "-r", "--sparse=always", data, f"{data}.new"], check=True)
    shutil.rmtree(data)
    os.rename(f"{data}.new", data)


@pytest.mark.parametrize("version", VERSIONS)
def test_a_single_member_keeps_its_ids_revisions_leases_and_users(tmp_path, version):
    data, wal = tmp_path / "data", {"wal-dir": str(tmp_path / "wal")}
    with running(version, data, wal) as api:
        api.call("lease/grant", ID=7, TTL=600)
        api.call("kv/put", key=b64("a"), lease=7)
        before = api.call("kv/range", key=b64("a"))
        api.call("auth/user/add", name="root", password="p")
        api.call("auth/user/grant", user="root", role="root")
        api.call("auth/enable")
        with pytest.raises(REFUSED, match="in use by etcd"):
            start(data_dir=data, **wal)
        assert import_explicitly(data / etcd_files.DATABASE, tmp_path / "other") == 64
    with pytest.raises(REFUSED, match="If etcd ran with --wal-dir, give the same"):
        start(data_dir=data)
    untouched = stamp(data)
    with Cluster(tmp_path / "cluster", 1, {"data-dir": str(data), **wal}) as cluster:
        api = Api(cluster.gateway(0))
        token = api.call("auth/authenticate", name="root", password="p")["token"]
        after = api.call("kv/range", token, key=b64("a"))
        assert int(api.call("lease/timetolive", token, ID=7)["TTL"]) > 0
        assert api.call("kv/put", token, key=b64("b"))["header"]["revision"] == "3"
    for found in (before, after):
        del found["header"]["raft_term"]
    assert (after, stamp(data)) == (before, untouched)
    with running(version, data, wal), pytest.raises(REFUSED, match="in use by etcd"):
        start(data_dir=data, **wal)
    with Cluster(tmp_path / "again", 1, {"data-dir": str(data), **wal}) as cluster:
        api = Api(cluster.gateway(0))
        token = api.call("auth/authenticate", name="root", password="p")["token"]
        assert api.call("kv/range", token, key=b64("b"))["count"] == "1"


@pytest.mark.parametrize("version", VERSIONS)
def test_a_killed_etcd_is_refused_until_it_has_caught_up(tmp_path, version, capsys):
    data = tmp_path / "data"
    with running(version, data, LAZY, kill=True) as api:
        api.put("a")
    with pytest.raises(REFUSED, match=r"WAL is ahead of its database: .* lacks a put"):
        start(data_dir=data)
    assert import_explicitly(data / etcd_files.DATABASE, tmp_path / "other") == 64
    assert "WAL is ahead" in capsys.readouterr().err
    assert import_explicitly(shutil.copy(data / etcd_files.DATABASE, tmp_path), tmp_path / "lossy") == 0
    with running(version, data):
        pass
    assert import_explicitly(data / etcd_files.DATABASE, tmp_path / "other") == 0
    assert "revision 2," in capsys.readouterr().out
    start(data_dir=data)


@pytest.mark.parametrize("version", VERSIONS)
def test_a_member_with_a_learner_needs_the_printed_command(tmp_path, version, ports):
    data = tmp_path / "data"
    with running(version, data) as api:
        api.put("a")
        added = api.call("cluster/member/add", peerURLs=[f"http://127.0.0.1:{ports.base}"], isLearner=True)
    shrunk = shutil.copytree(data, tmp_path / "shrunk")
    with pytest.raises(REFUSED, match="not the only member") as caught:
        start(data_dir=data)
    assert main.main(shlex.split(str(caught.value).partition("Command: kvorum ")[2])) == 0
    start(data_dir=data)
    with running(version, shrunk) as api:
        api.call("cluster/member/remove", ID=added["member"]["ID"])
    assert start(data_dir=shrunk).member_id == int(added["header"]["member_id"])


@pytest.mark.parametrize("version", VERSIONS)
def test_membership_changes_that_etcd_has_refused_do_not_prevent_the_import(tmp_path, version, ports):
    data, urls = tmp_path / "data", [f"http://127.0.0.1:{ports.base + number}" for number in range(2)]

    def change(action, **body):
        api.put("a")  # etcd drops a change that follows another too closely, and never responds
        api.attempt(f"cluster/member/{action}", **body)
        return api.call("cluster/member/list")["members"]

    with running(version, data, {"strict-reconfig-check": "false"}) as api:
        (own,) = api.call("cluster/member/list")["members"]
        change("add", peerURLs=own["peerURLs"])
        (learner,) = (member for member in change("add", peerURLs=urls[:1], isLearner=True) if member != own)
        change("add", peerURLs=urls[1:], isLearner=True)
        change("update", ID=own["ID"], peerURLs=urls[:1])
        change("remove", ID=learner["ID"])
        for id in (learner["ID"], 7):
            change("update", ID=id, peerURLs=urls[1:])
            assert change("remove", ID=id) == [own]
    (imported,) = start(data_dir=data).members
    assert (imported.id, list(imported.peer_urls)) == (int(own["ID"]), own["peerURLs"])


def test_an_import_names_the_space_with_which_writes_work(tmp_path):
    with running("3.5", tmp_path / "data") as api:
        for number in range(30):
            incompressible = base64.b64encode(random.randbytes(1_000_000)).decode()
            api.call("kv/put", key=b64(str(number)), value=incompressible)
    with small_disk(tmp_path / "disk", 400) as disk:
        subprocess.run(["cp", "-a", "--sparse=always", tmp_path / "data", disk], check=True)
        ballast = fill(disk, but=(180 << 20) + (512 << 10))  # a refusal after the build counts a few records as used
        with pytest.raises(Shortage, match="has 180 MiB free") as caught:
            start(data_dir=disk / "data")
        assert os.listdir(disk / "data") == ["member"]
        ballast.unlink()
        fill(disk, but=int(re.findall(r"needs (\d+) MiB", str(caught.value))[0]) << 20)
        with Cluster(tmp_path / "cluster", 1, {"data-dir": str(disk / "data")}) as cluster:
            api = Api(cluster.gateway(0))
            api.put("new")
            assert len(api.keys()) == 31


def test_an_import_compresses(tmp_path):
    with running("3.5", tmp_path / "data") as api:
        api.put("large", "x" * 100_000)
    start(data_dir=tmp_path / "data")
    (blob,) = tmp_path.glob("data/store/*.blob")
    assert blob.stat().st_size < 100_000


def test_one_member_of_three_is_imported_only_explicitly(tmp_path):
    with etcds.etcd(tmp_path, ["a", "b", "c"], {"unsafe-no-fsync": "false"}) as cluster:
        Api(cluster.endpoints[0]).put("a")
        os.kill(cluster.pids[0], signal.SIGTERM)
        os.waitid(os.P_PID, cluster.pids[0], os.WEXITED | os.WNOWAIT)
        data = next(tmp_path.glob("etcd-*/a.etcd")).rename(tmp_path / "data")
    with pytest.raises(REFUSED, match="not the only member"):
        start(name="a", data_dir=data)
    assert import_explicitly(data / etcd_files.DATABASE, data, name="a") == 0
    start(name="a", data_dir=data)


def test_a_member_that_is_to_join_does_not_adopt_leftover_data(tmp_path):
    with running("3.5", tmp_path / "data") as api:
        api.put("a")
    members = "default=http://localhost:2380,b=http://127.0.0.1:1"
    with pytest.raises(REFUSED, match="--initial-cluster has others"):
        start(data_dir=tmp_path / "data", initial_cluster=members, initial_cluster_state="existing")


@pytest.mark.parametrize("snapshot_count", ["2", "1000"])
def test_v2_keys_are_not_left_behind_silently(tmp_path, snapshot_count):
    with running("3.5", tmp_path / "data", {"enable-v2": "true", "snapshot-count": snapshot_count}) as api:
        request = urllib.request.Request(f"http://{api.endpoint}/v2/keys/a", b"value=1", method="PUT")
        urllib.request.urlopen(request, timeout=30).close()
        for key in "abcdefgh":
            api.put(key)
    with pytest.raises(REFUSED, match="keys of the v2 API"):
        start(data_dir=tmp_path / "data")


def test_an_interrupted_import_is_repeated_with_etcds_later_writes(tmp_path):
    data = tmp_path / "data"
    resolve({"data-dir": str(data)}).save(str(tmp_path / "node.json"))
    for key, point in zip("ab", ("datadir.epoch.before_rename", "restore.before_rename"), strict=True):
        with running("3.5", data) as api:
            api.put(key)
        command = [sys.executable, "-m", "cluster.datadir.restore.from_etcd", tmp_path / "node.json"]
        env = environment(KVORUM_FAILPOINT=f"{point}:panic")
        assert subprocess.run(command, env=env, cwd=ROOT, timeout=60, check=False).returncode == -signal.SIGKILL
    with Cluster(tmp_path / "cluster", 1, {"data-dir": str(data)}) as cluster:
        assert Api(cluster.gateway(0)).keys() == {"a", "b"}


def test_unreadable_files_are_ignored_only_if_the_member_was_restored_beside_them(tmp_path, monkeypatch, capfd):
    data = tmp_path / "data"
    with running("3.5", data) as api:
        api.put("a")
    with monkeypatch.context() as patch:
        patch.setattr(etcd_files, "find", failing(errno.EACCES))
        with pytest.raises(REFUSED, match="Permission denied"):
            start(data_dir=data)
    start(data_dir=data)
    monkeypatch.setattr(etcd_files, "find", failing(errno.EACCES))
    with pytest.raises(REFUSED, match="cannot read etcd's files"):
        start(data_dir=data)
    make_old(data)
    for _ in range(2):
        start(data_dir=data)
        assert "are ignored: cannot read" in capfd.readouterr().err


def test_a_restored_member_notices_a_later_etcd_in_a_copy(tmp_path):
    data = tmp_path / "data"
    with running("3.5", tmp_path / "source") as api:
        (tmp_path / "saved").write_bytes(api.snapshot())
    assert import_explicitly(tmp_path / "saved", data) == 0
    start(data_dir=data, name="renamed")
    with running("3.5", data) as api:
        api.put("a")
    copy(data, with_times=False)
    with pytest.raises(REFUSED, match="etcd has written data"):
        start(data_dir=data)


@pytest.mark.parametrize("then", ["etcd idles", "a copy", "etcd writes"])
def test_a_restore_of_an_earlier_release_beside_etcds_files(tmp_path, then):
    data = tmp_path / "data"
    with running("3.5", data) as api:
        (tmp_path / "saved").write_bytes(api.snapshot())
        api.put("a")
    (data / "member").rename(tmp_path / "member")  # an earlier release accepted an older snapshot beside it
    assert import_explicitly(tmp_path / "saved", data) == 0
    (tmp_path / "member").rename(data / "member")
    make_old(data)
    (data / "epoch").write_text("4\n")
    if then == "a copy":
        copy(data, with_times=False)
    if then == "etcd idles":
        with running("3.5", data):
            pass
    if then != "etcd writes":
        start(data_dir=data)
    with running("3.5", data) as api:
        api.put("b")
    with pytest.raises(REFUSED, match="etcd has written data"):
        start(data_dir=data)


@pytest.mark.parametrize("source", ["member/snap/db", "saved", "etcdutl"])
def test_release_0_4_0_and_this_version_open_each_others_imports(tmp_path, source):
    data, ours = tmp_path / "data", tmp_path / "ours"
    with running("3.5", data) as api:
        api.put("a")
        (data.parent / "saved").write_bytes(api.snapshot())
        api.put("b")
    if source == "etcdutl":
        shutil.rmtree(data)
        command = [etcds.binary("etcdutl"), "snapshot", "restore", tmp_path / "saved", "--data-dir", data]
        subprocess.run(command, check=True, capture_output=True)
    subprocess.run(["cp", "-a", data, ours], check=True)

    def release(*words):
        subprocess.run([*trees.python(trees.built("d3921b87")), *words], env=environment(), cwd=tmp_path, check=True)

    if source == "etcdutl":
        release(
            "-c", f"{RELEASE_CONFIG}; from cluster.cli.restore.from_etcdutl import *; import_restored(config)", data
        )
    else:
        file = tmp_path / source if source == "saved" else data / source
        release("-m", "cluster.cli.main", "snapshot", "restore", file, "--skip-hash-check", "--data-dir", data)
    subprocess.run(["cp", "-r", data, tmp_path / "copied"], check=True)
    for directory in (data, tmp_path / "copied", ours):
        start(data_dir=directory)
        release("-c", f"{RELEASE_CONFIG}; from cluster.startup.data_dir import *; DataDir.open(config)", directory)
        start(data_dir=directory)


class Model:
    """`etcd` is etcd's keys, `ours` those of kvorum's member, and `imported` the keys of etcd that it knows."""

    def __init__(self):
        self.etcd = self.ours = self.imported = None
        self.is_killed = self.is_restored_again = False

    def verdict(self):
        if self.ours is None:
            return "WAL is ahead" if self.is_killed else "new" if self.etcd is None else "adopted"
        is_known = not self.etcd or (self.etcd == self.imported and not self.is_killed)
        return "kept" if is_known and not self.is_restored_again else "has other data"


@pytest.mark.parametrize("default", [False, True], ids=["given", "default"])
@pytest.mark.parametrize("version", VERSIONS)
def test_random_swaps_follow_the_model(tmp_path, monkeypatch, version, default):
    rng, model, seen = random.Random(f"{version[-6:]} {default}"), Model(), Counter()
    data, own = tmp_path / "default.etcd", tmp_path / ("default.kvorum" if default else "default.etcd")
    settings = {} if default else {"data_dir": data}
    monkeypatch.chdir(tmp_path)
    with running("3.5", tmp_path / "source") as api:
        api.put("saved")
        (tmp_path / "saved").write_bytes(api.snapshot())

    def remove_member():
        for path in (*data.glob("*"), *own.glob("*")):
            if path.name != "member" and path.exists():
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        model.ours = model.imported = None
        model.is_restored_again = False

    def remove_etcd():
        shutil.rmtree(data / "member", ignore_errors=True)
        model.etcd, model.is_killed, model.is_restored_again = None, False, False

    def swap_to_kvorum():
        verdict = model.verdict()
        seen[verdict] += 1
        if verdict in ("WAL is ahead", "has other data"):
            with pytest.raises(REFUSED, match=verdict):
                start(**settings)
            if verdict == "has other data":
                rng.choice([remove_member, remove_etcd])()
            return
        used = start(**settings).data_dir
        if verdict != "kept":
            model.ours, model.imported = set(model.etcd or ()), model.etcd
        if verdict == "adopted":
            with Cluster(tmp_path / f"cluster{seen.total()}", 1, {"data-dir": used}) as cluster:
                assert Api(cluster.gateway(0)).keys() == model.ours

    for step in range(200):
        if len(seen) == 5 and step > 30:
            break
        match rng.choice(["idle", "write", "kill", "copy", "restore", "reset", "kvorum", "kvorum", "kvorum"]):
            case "idle" | "write" | "kill" as kind:
                with running(version, data, LAZY, kill=kind == "kill") as api:
                    assert api.keys() == (model.etcd or set())
                    if kind != "idle":
                        api.put(str(step))
                    model.etcd, model.is_killed, model.is_restored_again = api.keys(), kind == "kill", False
            case "copy" if data.exists():
                copy(data, with_times=model.is_restored_again or rng.random() < 0.5)
                swap_to_kvorum()
            case "restore" if version.startswith("3."):
                remove_etcd()
                command = [etcds.binary("etcdutl"), "snapshot", "restore", "saved", "--data-dir", "new"]
                if version == "3.7":
                    command[0] = etcd_build.program("etcdutl")
                subprocess.run(command, check=True, capture_output=True)
                data.mkdir(exist_ok=True)
                os.rename("new/member", data / "member")
                model.etcd, model.is_restored_again = {"saved"}, model.ours is not None
                swap_to_kvorum()
            case "reset":
                remove_member()
                if rng.random() < 0.5:
                    remove_etcd()
            case "kvorum":
                swap_to_kvorum()
    assert len(seen) == 5, seen
