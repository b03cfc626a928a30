"""`make up` and `make down`, without the installation: ops/up.py in a directory of its own."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.conftest import PortBlock, environment
from tests.system.harness.cluster import ROOT, alive, eventually
from tests.system.harness.commands import kvorumctl_command
from tests.timing import HANG_SECONDS

Up = Callable[..., "subprocess.CompletedProcess[str]"]


@pytest.fixture
def up(tmp_path: Path) -> Iterator[Up]:
    """Runs a copy that waits longer, because a start beside other tests can take the minute that users get."""
    longer = f"HEALTHY_SECONDS_MAX = {2 * HANG_SECONDS}"
    source, count = re.subn(r"(?m)^HEALTHY_SECONDS_MAX = .*", longer, (ROOT / "ops/up.py").read_text())
    assert count == 1
    (tmp_path / "ops").mkdir()
    (tmp_path / "ops/up.py").write_text(source)
    (tmp_path / ".venv").symlink_to(sys.prefix)

    def run(*arguments: str, stdout=subprocess.PIPE, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, str(tmp_path / "ops/up.py"), *arguments],
            env=environment(PYTHONPATH=str(ROOT), **variables),
            stdout=stdout, stderr=subprocess.PIPE, text=True, check=False, timeout=3 * HANG_SECONDS,
        )  # fmt: skip

    yield run
    run("down")


def test_up_starts_and_shows_a_cluster_and_down_stops_it_and_keeps_the_data(
    up: Up, tmp_path: Path, ports: PortBlock
) -> None:
    """The two commands of the README."""
    base = f"--base-port={ports.base}"
    proxy = {"http_proxy": f"http://127.0.0.1:{ports.base + 199}", "no_proxy": "", "NO_PROXY": ""}
    first = up("up", base, INTERPRET_KVORUM="1", KVORUM_PYTHON=sys.executable, **proxy)
    assert first.returncode == 0, first.stdout + first.stderr
    assert "put on node1" in first.stdout
    assert "get on node2" in first.stdout
    assert "event on node3    PutEvent greeting" in first.stdout
    assert f"tcp://127.0.0.1:{ports.base + 22}" in first.stdout
    assert f"http://127.0.0.1:{ports.base + 5}/\n" in first.stdout.partition("status page")[2]
    endpoints = ",".join(f"127.0.0.1:{ports.base + step}" for step in (2, 22, 42))
    assert f"  export KVORUMCTL_ENDPOINTS={endpoints} BASE_PORT={ports.base}\n" in first.stdout
    assert f"  .venv/bin/kvorumctl --endpoints={endpoints} ui\n" in first.stdout
    pid = json.loads((tmp_path / ".kvorum/pid").read_text())["pid"]
    assert first.stdout.endswith("\n  make compile\n")
    suggested = first.stdout.partition("Try next:")[2].partition("To follow")[0]
    printed = subprocess.check_output(["sh", "-ec", suggested], cwd=tmp_path, env=environment(**proxy), text=True)
    assert printed.startswith("OK\ngreeting\nhello\n")

    second = up("up", f"--base-port={ports.base + 100}")
    assert second.returncode == 0
    assert f"BASE_PORT={ports.base + 100} has no effect" in second.stdout
    assert f"the cluster is already running (process {pid})" in second.stdout
    assert "revision 4" in second.stdout, "it keeps its data and its ports"

    restarted = up("restart")
    assert "started a three-node cluster" in restarted.stdout
    assert "revision 5" in restarted.stdout, "the data of a stopped cluster is kept"
    assert "make compile" not in restarted.stdout
    pid = json.loads((tmp_path / ".kvorum/pid").read_text())["pid"]

    pids = [
        pid,
        *(n for file in tmp_path.glob(".kvorum/data/*/pids.json") for n in json.loads(file.read_text()).values()),
    ]
    assert len([n for n in pids if isinstance(n, int)]) == 19
    down = up("down")
    assert (down.returncode, "no process is left" in down.stdout) == (0, True)
    assert not any(alive(n) for n in pids if isinstance(n, int))
    assert "no cluster of this clone is running" in up("down").stdout


@pytest.mark.soak
def test_up_skips_the_demonstration_if_authentication_is_enabled(up: Up, ports: PortBlock) -> None:
    assert up("up", f"--base-port={ports.base}").returncode == 0
    for line in ("user add root:secret", "auth enable"):
        subprocess.run(kvorumctl_command(f"127.0.0.1:{ports.base + 2}", *line.split()), env=environment(), check=True)
    again = up("up")
    assert again.returncode == 0, again.stdout + again.stderr
    assert "authentication is enabled" in again.stdout
    assert "export KVORUMCTL_ENDPOINTS=" in again.stdout


@pytest.mark.soak
def test_a_cluster_on_other_ports_gets_its_own_data(up: Up, ports: PortBlock) -> None:
    assert up("up", f"--base-port={ports.base}").returncode == up("down").returncode == 0
    moved = up("up", f"--base-port={ports.base + 100}")
    assert moved.returncode == 0, moved.stdout + moved.stderr
    assert f"their data is in .kvorum/data-{ports.base + 100}/" in moved.stdout


def test_up_shows_the_log_if_the_cluster_does_not_start(up: Up, ports: PortBlock) -> None:
    found = up("up", f"--base-port={ports.base}", KVORUM_ELECTION_TIMEOUT="soon")
    assert found.returncode == 1
    assert re.search("election-timeout.*soon", found.stdout)
    assert "no cluster of this clone is running" in up("down").stdout


def refusal_of_make_up(clone: Path, *variables: str) -> str:
    """The error of `make up` in a fresh clone. It must not have installed anything."""
    (clone / "ops").mkdir()
    for name in ("Makefile", "ops/develop.sh", "ops/python.sh", "ops/binding_tools.sh", "ops/up.py"):
        shutil.copy(ROOT / name, clone / name)
    for name in ("cluster", "kvorum", "native", "storage"):
        (clone / name).symlink_to(ROOT / name)
    before = set(clone.iterdir())
    command = ["make", "up", f"KVORUM_PYTHON={Path(sys.executable).resolve()}", *variables]
    done = subprocess.run(command, cwd=clone, env=environment(MAKEFLAGS=""), capture_output=True, text=True)
    assert done.returncode != 0
    assert set(clone.iterdir()) == before
    return done.stderr


def test_make_up_names_a_taken_port_and_suggests_others(tmp_path: Path, ports: PortBlock) -> None:
    with socket.create_server(("127.0.0.1", ports.base + 45)):
        error = refusal_of_make_up(tmp_path, f"BASE_PORT={ports.base}")
    assert f"cannot listen on port {ports.base + 45}: Address already in use" in error
    assert int(re.findall(r"^  make up BASE_PORT=(\d+)$", error, re.M)[0]) != ports.base


def test_make_up_refuses_ports_that_do_not_exist(tmp_path: Path) -> None:
    assert "BASE_PORT=65530: the ports of 3 nodes don't fit" in refusal_of_make_up(tmp_path, "BASE_PORT=65530")


def test_make_up_refuses_an_old_python(tmp_path: Path) -> None:
    python = tmp_path / "python"
    python.write_text('#!/bin/sh\n[ "$1" = --version ] && echo Python 3.10.12\n')
    python.chmod(0o755)
    error = refusal_of_make_up(tmp_path, f"KVORUM_PYTHON={python}")
    assert f"a node needs Python 3.14, but KVORUM_PYTHON={python} is Python 3.10.12" in error


def test_down_does_not_stop_another_process_that_has_the_recorded_pid(up: Up, tmp_path: Path) -> None:
    (tmp_path / ".kvorum").mkdir()
    stranger = subprocess.Popen(["sleep", "60"])
    (tmp_path / ".kvorum/pid").write_text(json.dumps({"pid": stranger.pid, "base_port": None}))
    try:
        assert "no cluster of this clone is running" in up("down").stdout
        assert alive(stranger.pid)
    finally:
        stranger.send_signal(signal.SIGKILL)
        stranger.wait()
    eventually(lambda: not alive(stranger.pid))


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_a_closed_pipe_gives_no_traceback(up: Up, unbuffered: str) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer) as pipe:
        done = up("down", stdout=pipe, PYTHONUNBUFFERED=unbuffered)
    assert (done.returncode, done.stderr) == (128 + signal.SIGPIPE, "")
