"""The image's `etcdutl` and `etcdctl`, run without the image. The real etcdutl is the oracle."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import time

import pytest

import kvorum
from cluster.certificates import issuing
from cluster.config.node import resolve
from cluster.datadir import data_dir, member_file
from cluster.startup import configuration
from storage.snapshot import export
from tests import etcd_build
from tests.conftest import environment
from tests.support.children import Child
from tests.support.stores import Store
from tests.system.harness.cluster import ROOT

RESTORE = "snapshot restore ../s.db"
MEMBERS = "--initial-cluster a=https://127.0.0.1:1,b=https://127.0.0.1:2"
OF_A_MEMBER = {"ETCD_NAME": "live", "ETCD_WAL_DIR": "live", "ETCD_CONFIG_FILE": "missing", "ETCDCTL_WRITE_OUT": "json"}
ASCII_BORDERS = str.maketrans("┌┬┐├┼┤└┴┘─│", "+++++++++-|")
"""kvorumctl draws tables as etcd 3.5 does."""
LINES = [
    f"{RESTORE} --name b {MEMBERS} --initial-advertise-peer-urls=https://127.0.0.1:2 --initial-cluster-token t",
    "--write-out=table snapshot status ../s.db",
    "snapshot restore ../bare.db",
    "snapshot restore",
    f"{RESTORE} --mark-compacted",
    f"{RESTORE} --endpoints x",
    RESTORE,
    f"--data-dir x.etcd -w json --timeout 0 {RESTORE} --initial-memory-map-size 1",
    "snapshot --skip-hash-check=T restore -- ../bare.db",
    "snapshot restore ../bare.db --skip-hash-check --skip-hash-check=false",
    "snapshot restore missing",
    *(f"{RESTORE} --bump-revision {rest}" for rest in ("", "x", "-1", "5", "5 --mark-compacted")),
    *(f"{RESTORE} {rest}" for rest in ("more", "--name x", "--data-dir ..", "--mark-compacted=x", MEMBERS)),
    *(
        f"{RESTORE} --initial-{rest}"
        for rest in ("cluster=", "memory-map-size=x", "advertise-peer-urls=http://[::1]:1")
    ),
    *(f"snapshot status ../s.db {rest}" for rest in ("", "-wjson", "-w=fields", "-w protobuf", "-w x", "--name x")),
    *(f"snapshot status {rest}" for rest in ("", "missing", "../bare.db")),
    "unknown",
    "--version",
]


@pytest.fixture
def run(tmp_path):
    """Runs a command line in tmp_path/ours, in the environment of a member's container."""
    for name in ("bin", "ours", "theirs"):
        (tmp_path / name).mkdir()
    for name in ("etcdutl", "etcdctl"):
        shutil.copy(ROOT / "ops/release/programs/etcd_tools.py", tmp_path / "bin" / name)
    (tmp_path / "bin/kvorum_server").symlink_to(ROOT / "ops/kvorum_server")
    store = Store()
    store.put(b"a", b"b")
    content = b"".join(export.snapshot(store.keyspace)[1])
    (tmp_path / "s.db").write_bytes(content)
    (tmp_path / "bare.db").write_bytes(content[:-32])

    def run(line, *, real=False):
        name, *words = line.split()
        program = [etcd_build.program(name)] if real else [sys.executable, tmp_path / "bin" / name]
        env, cwd = environment() | OF_A_MEMBER | {"PYTHONPATH": str(ROOT)}, tmp_path / ("theirs" if real else "ours")
        return subprocess.run([*program, *words], cwd=cwd, env=env, capture_output=True, text=True, timeout=60)

    return run


@pytest.mark.soak
@pytest.mark.parametrize("line", LINES)
def test_output_exit_code_and_ids_are_etcdutls(run, tmp_path, line):
    ours, theirs = run(f"etcdutl {line}"), run(f"etcdutl {line}", real=True)
    assert ours.returncode == theirs.returncode, ours.stderr + theirs.stderr
    assert ours.stdout.translate(ASCII_BORDERS) == theirs.stdout.translate(ASCII_BORDERS)
    assert "Traceback" not in ours.stderr
    created = os.listdir(tmp_path / "ours")
    assert created == ([] if theirs.returncode else os.listdir(tmp_path / "theirs"))
    for name in created:
        expected = data_dir.inspect(resolve({"data-dir": str(tmp_path / "theirs" / name), "force-new-cluster": "true"}))
        ours = member_file.read(str(tmp_path / "ours" / name), "member.json")
        assert (ours.cluster_id, ours.member_id) == (expected.cluster_id, expected.member_id)


@pytest.mark.soak
def test_the_help_has_etcdutls_flags(run):
    ours, theirs = (run("etcdutl snapshot restore -h", real=real).stdout for real in (False, True))
    assert set(re.findall(r"--[\w-]+", ours)) == set(re.findall(r"--[\w-]+", theirs))


def test_status_version_and_other_commands(run):
    assert '"revision":2,"totalKey":1,' in run("etcdutl -w json snapshot status ../s.db").stdout
    assert run("etcdutl version").stdout == f"etcdutl version: {kvorum.__version__}\nAPI version: 3.7\n"
    refused = run("etcdutl defrag --data-dir x")
    assert (refused.returncode, "use `etcdctl defrag`" in refused.stderr) == (1, True)


def test_a_node_without_a_data_dir_does_not_miss_a_restore(run, tmp_path, monkeypatch):
    line = f"etcdctl --endpoints https://127.0.0.1:1 --cacert=missing --debug {RESTORE}"
    monkeypatch.chdir(tmp_path / "ours")
    assert run(line).returncode == 0
    assert configuration.configuration({}).data_dir == os.path.abspath("default.etcd")
    os.rename("default.etcd", "default.kvorum")
    refused = run(line)
    assert (refused.returncode, "move default.kvorum away" in refused.stderr) == (1, True)


def test_kubeadms_node_starts_from_a_restore_with_only_a_data_dir(run, tmp_path, ports):
    assert run(f"etcdutl --data-dir ../data {RESTORE}").returncode == 0
    ca = issuing.make_ca("etcd-ca", time.time())
    pair = issuing.issue(ca, "node", ["127.0.0.1"], now=time.time())
    client, peer, native = (f"127.0.0.1:{ports.base + 10 * number}" for number in range(3))
    flags = f"""--name=node --data-dir={tmp_path}/data --client-cert-auth=true --peer-client-cert-auth=true
        --listen-client-urls=https://{client} --advertise-client-urls=https://{client} --listen-peer-urls=https://{peer}
        --initial-advertise-peer-urls=https://{peer} --initial-cluster=node=https://{peer}
        --listen-native-url=tcp://{native}""".split()
    for name, content in {"trusted-ca": ca.certificate, "cert": pair.certificate, "key": pair.key}.items():
        (tmp_path / name).write_bytes(content)
        flags += [f"--{side}{name}-file={tmp_path / name}" for side in ("", "peer-")]
    with Child([sys.executable, "-m", "cluster.cli.main", "node", *flags], cwd=ROOT) as node:
        try:
            with kvorum.Client(native, timeout=30) as connected:
                assert connected.get("a")[0] == b"b"
                assert run(f"etcdctl --endpoints {native} put snapshot restore").returncode == 0
                assert connected.get("snapshot")[0] == b"restore"
        finally:
            node.terminate()
