"""etcd3 from the npm registry. nodeclient/walk.js lists what it does."""

from __future__ import annotations

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.conftest import environment
from tests.system.realclients import node_packages
from tests.system.realclients.pairs import Pair

SECONDS = 240.0
"""Longer than the program's own timeout."""


@pytest.mark.soak
def test_the_node_client_gets_the_same_results(both: Pair) -> None:
    modules = node_packages.installed()

    def walk(endpoints: list[str]) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["node", str(node_packages.SOURCE / "walk.js"), ",".join(endpoints)],
            capture_output=True,
            text=True,
            timeout=SECONDS,
            env=environment(NODE_PATH=str(modules)),
        )

    with ThreadPoolExecutor(2) as pool:
        ours, theirs = pool.map(walk, both)
    assert (ours.returncode, theirs.returncode) == (0, 0), ours.stderr[-2000:] + theirs.stderr[-2000:]
    assert ours.stdout.splitlines() == theirs.stdout.splitlines(), ours.stderr[-2000:]
