"""kvorumctl's whole-store commands outlast the client's and the server's timeouts, but not a frozen member."""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import kvorum
from kvorum import txn
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS

SLOW_SECONDS = 9.0
"""Longer than the default of --command-timeout, and than the server's timeout of a request."""


@pytest.mark.soak
@pytest.mark.parametrize("protocol", ["native", "grpc"])
@pytest.mark.parametrize("frozen", [False, True], ids=["slow", "frozen"])
def test_a_slow_sweep(tmp_path: Path, protocol: str, frozen: bool) -> None:
    failpoints = tmp_path / "failpoints"
    environment = {"KVORUM_FAILPOINT": f"@{failpoints}"}
    with Cluster(tmp_path, nodes=1, environment=environment) as cluster, ExitStack() as stack:
        endpoint = cluster.endpoint(0) if protocol == "native" else f"http://{cluster.gateway(0)}"

        def start(*words: str) -> subprocess.Popen[bytes]:
            # The slowed member alone can take most of the default dial timeout.
            flags = [f"--endpoints={endpoint}", f"--dial-timeout={SLOW_SECONDS}s"]
            command = [sys.executable, "-m", "kvorum.ctl.main", *flags, *words]
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE))
            stack.callback(process.kill)
            return process

        with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
            for _ in range(500):
                client.transaction([], [txn.put(f"key{number}", "v") for number in range(100)])
            revision = client.status_response().header.revision
            failpoints.write_text("applyBeforeSweep:sleep(700)")
            commands = [start("compaction", "--physical", str(revision))]
            eventually(lambda: client.hash_kv().compact_revision == revision)
        commands.append(start("defrag"))  # it waits for the sweep
        time.sleep(SLOW_SECONDS)
        for command in commands:
            assert command.poll() is None, command.communicate()
        if frozen:
            for process in ("supervisor", "apply"):  # the supervisor would restart apply
                cluster.pause(0, process)
        failpoints.unlink()
        for command in commands:
            _, err = command.communicate(timeout=HANG_SECONDS)
            complaints = [line for line in err.splitlines() if not line.startswith(b"Progress after ")]
            assert (command.returncode, bool(complaints)) == (int(frozen), frozen), err
        cluster.resume()
        assert start("defrag").wait(HANG_SECONDS) == 0
