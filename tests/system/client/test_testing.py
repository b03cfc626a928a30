"""kvorum.testing and `kvorum local --base-port 0`, as an application's tests use them."""

import os
import re
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import kvorum
from cluster.cli import local_ports
from cluster.config.settings import ConfigError
from kvorum import testing
from tests.system.harness.cluster import ROOT


@pytest.fixture(autouse=True)
def scratch(tmp_path_factory, monkeypatch):
    directory = tmp_path_factory.mktemp("t")
    monkeypatch.setenv("TMPDIR", str(directory))
    monkeypatch.delenv("TEST_KVORUM_SEGMENT_BYTES", raising=False)
    return directory


def is_open(endpoint):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(endpoint.rpartition(":")[2]))) == 0


def test_a_node_has_small_files_restarts_with_its_data_and_leaves_nothing(scratch, monkeypatch):
    monkeypatch.setenv("KVORUM_ENDPOINTS", "the application's own variable")
    with testing.cluster() as cluster:
        client, (member,) = cluster.client(), cluster.members
        assert sum(file.stat().st_size for file in scratch.rglob("*") if file.is_file()) < 64 << 20
        with client.pipeline() as pipeline:
            for number in range(24):
                pipeline.put(f"k{number}", bytes(1 << 20))
        member.stop()
        assert not is_open(member.etcd_endpoint)
        member.start()
        assert client.get("k23")[0] == bytes(1 << 20)
        assert "node1" in cluster.log()
    assert (list(scratch.iterdir()), is_open(member.endpoint)) == ([], False)
    with pytest.raises(testing.ClusterError, match="the cluster is closed"):
        member.start()


def test_the_example_of_the_manual_and_the_fixture(tmp_path):
    (example,) = re.findall(r"^```python\n(.*?)^```$", (ROOT / "docs/develop/testing.md").read_text(), re.M | re.S)
    exec(example, {})
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["kvorum.testing.fixtures"]')
    (tmp_path / "test_it.py").write_text("def test_it(kvorum_node): assert kvorum_node.client().get('k')[0] is None")
    done = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "1 passed" in done.stdout, done.stdout + done.stderr


@pytest.mark.soak
def test_a_cluster_returns_after_all_members_have_stopped():
    with testing.cluster(members=3) as cluster:
        cluster.client().put("k", "v")
        for member in cluster.members:
            member.stop()
        for member in cluster.members:
            member.start()
        for member in cluster.members:
            with kvorum.client(member.endpoint, discover=False) as client:
                assert client.get("k")[0] == b"v"


def test_nothing_outlives_a_killed_test(scratch):
    program = "import os, kvorum.testing\nwith kvorum.testing.cluster() as cluster:\n"
    program += "    print(*cluster.endpoints, flush=True); os.kill(os.getpid(), 9)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == -signal.SIGKILL, done.stderr
    deadline = time.monotonic() + 60
    while list(scratch.iterdir()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    assert not is_open(done.stdout.strip())


def test_errors_name_their_cause(monkeypatch):
    with pytest.raises(testing.ClusterError, match=r"code 64\n.*--nodes 0"), testing.cluster(members=0):
        pass
    with pytest.raises(testing.ClusterError, match="cannot run /none"), testing.cluster(program=Path("/none")):
        pass
    monkeypatch.setattr("shutil.which", lambda *arguments, **options: None)
    with pytest.raises(testing.ClusterError, match="pip install"), testing.cluster():
        pass


def test_clusters_get_different_ports_and_keep_theirs(tmp_path, monkeypatch):
    with ExitStack() as held:
        first = local_ports.base_port(2, tmp_path / "a", held)
        with pytest.raises(ConfigError, match=f"from {first}, which are in use"):
            local_ports.base_port(2, tmp_path / "a", held)
        with monkeypatch.context() as narrowed:
            narrowed.setattr(local_ports, "FIRST", first)
            narrowed.setattr(local_ports, "END", first + 2 * local_ports.PORTS_APART + 1)
            with pytest.raises(ConfigError, match="no free ports"):
                local_ports.base_port(1, tmp_path / "b", held)
    with ExitStack() as held:
        assert local_ports.base_port(2, tmp_path / "a", held) == first
        os.makedirs(tmp_path / "c/node1")
        with pytest.raises(ConfigError, match="created with other ports"):
            local_ports.base_port(1, tmp_path / "c", held)


def test_piped_commands_are_performed_before_their_end_stops_the_cluster():
    command = [sys.executable, "-m", "cluster.cli.main", "local", "--nodes=1", "--base-port=0", "--control"]
    done = subprocess.run(command, input="stop node1\nwhat\n", capture_output=True, text=True, timeout=120)
    assert [line[:6] for line in done.stdout.splitlines()[-3:]] == ["KVORUM", "ok", "error:"]
