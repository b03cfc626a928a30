"""`snapshot save -` with a real member: the manual's pipe, and a reader that pauses."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import kvorum
from cluster.apply.snapshots.sender import SILENCE_ELECTIONS
from cluster.cli import local
from tests.conftest import environment
from tests.support.manual import blocks, section
from tests.system.harness.cluster import Cluster
from tests.system.harness.commands import kvorumctl_process
from tests.timing import HANG_SECONDS

ELECTION_MS = 250


def shell(script: str, directory: Path) -> subprocess.CompletedProcess[str]:
    variables = environment(PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    command = ["bash", "-c", script]
    return subprocess.run(
        command, cwd=directory, env=variables, capture_output=True, text=True, check=False, timeout=HANG_SECONDS
    )


def test_the_pipe_of_the_manual_gives_a_snapshot_that_restores(tmp_path: Path) -> None:
    (block,) = blocks(section("Compress or upload a snapshot"), "sh")
    saved = tmp_path / "kvorum.db.gz"
    value = os.urandom(1 << 20)
    with Cluster(tmp_path / "before", nodes=1) as before, kvorum.client(before.endpoints, timeout=30) as client:
        client.put("key", value)
        script = block.replace("10.0.0.1:2381", before.endpoint(0))
        done = shell(script, tmp_path)
        assert (done.returncode, done.stdout) == (0, ""), done.stderr
        assert saved.stat().st_mode & 0o077 == 0
        good = saved.read_bytes()
        before.destroy(0)
        assert shell(script.replace("kvorumctl", "kvorumctl --dial-timeout=100ms"), tmp_path).returncode
        assert saved.read_bytes() == good

    with closing(Cluster(tmp_path / "after", nodes=1)) as after:
        given = local.arguments(after.places, after.places[0], {})
        names = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise-peer-urls=")
        flags = [flag for flag in given if flag.startswith(names)]
        done = shell(shlex.join(["kvorum", "snapshot", "restore", saved.name, *flags]), tmp_path)
        assert done.returncode == 0, done.stderr
        after.start(0)
        with kvorum.client(after.endpoints, timeout=30) as client:
            assert client.get("key")[0] == value


@pytest.mark.soak
@pytest.mark.parametrize("is_native", [True, False], ids=["native", "grpc"])
def test_the_reader_may_pause_for_longer_than_a_member_waits(tmp_path: Path, is_native: bool) -> None:
    settings = {"election-timeout": str(ELECTION_MS), "heartbeat-interval": str(ELECTION_MS // 5)}
    pause = SILENCE_ELECTIONS * ELECTION_MS / 1000 + 5
    with Cluster(tmp_path / "cluster", nodes=1, settings=settings) as cluster:
        with kvorum.client(cluster.endpoints, timeout=30) as client:
            for number in range(40):
                client.put(f"key{number}", os.urandom(1 << 20))
        endpoint = cluster.endpoint(0) if is_native else f"http://{cluster.gateway(0)}"
        reader = f"(dd bs=1M count=1 iflag=fullblock status=none; sleep {pause}; cat) > saved.db"
        done = shell(f"set -o pipefail; kvorumctl --endpoints={endpoint} snapshot save - | {reader}", tmp_path)
        assert done.returncode == 0, done.stderr
        assert done.stderr.startswith("Progress after 1")
        assert ", 40, " in kvorumctl_process(endpoint, "snapshot", "status", tmp_path / "saved.db").out
