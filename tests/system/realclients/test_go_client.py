"""etcd's official client for Go, with its recipes. goclient/ lists what it does."""

from __future__ import annotations

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.conftest import environment
from tests.system.realclients import go_programs
from tests.system.realclients.pairs import Pair

SECONDS = 350.0
"""Longer than the program's own timeout."""


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> str:
    return go_programs.build(go_programs.SOURCE, tmp_path_factory.mktemp("goclient"))


@pytest.mark.soak
def test_the_go_client_gets_the_same_results(program: str, both: Pair) -> None:
    """`program` comes first, so that the clusters do not run during its build."""

    def walk(endpoints: list[str]) -> subprocess.CompletedProcess[str]:
        command = [program, ",".join(endpoints)]
        return subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, env=environment())

    with ThreadPoolExecutor(2) as pool:
        ours, theirs = pool.map(walk, both)
    ends = f"kvorum: {ours.stderr[-2000:]}\netcd: {theirs.stderr[-2000:]}"
    assert ours.stdout.splitlines() == theirs.stdout.splitlines(), ends
    assert (ours.returncode, theirs.returncode) == (0, 0), ends
