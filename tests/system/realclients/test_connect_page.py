"""The Go program and the shell commands of docs/develop/connect.md work on a real node."""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests import skips
from tests.conftest import environment
from tests.support import manual
from tests.system.harness.cluster import Cluster
from tests.system.realclients import go_programs

pytestmark = pytest.mark.soak
ENDPOINT = "127.0.0.1:2379"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Cluster(tmp_path_factory.mktemp("connect"), nodes=1, shared=True) as cluster:
        yield cluster.gateway(0)


def example(title: str, language: str, endpoint: str) -> str:
    (block,) = manual.blocks(manual.section(title, "connect"), language)
    assert ENDPOINT in block, "only the test's own node may be used"
    return block.replace(ENDPOINT, endpoint)


def output(*command: str) -> str:
    return subprocess.check_output(command, text=True, timeout=60, env=environment())


def test_curl_reads_what_it_has_put(endpoint: str) -> None:
    skips.program("curl")
    put, get = map(shlex.split, example("curl", "sh", endpoint).splitlines())
    output(*put)
    (pair,) = json.loads(output(*get))["kvs"]
    assert (pair["key"], pair["value"]) == ("Zm9v", "YmFy")


def test_compare_and_swap_succeeds_once(endpoint: str) -> None:
    (block,) = manual.blocks(manual.section("Compare-and-swap in a shell", "connect"), "sh")
    options = [f"--endpoints={endpoint}", "--dial-timeout=20s", "--command-timeout=20s"]
    program = shlex.join([str(Path(sys.executable).with_name("kvorumctl")), *options])
    put, _, swap = block.replace("kvorumctl", program).partition("\n")
    output("sh", "-c", put)
    assert output("sh", "-c", swap) == "SUCCESS\n\nOK\n"
    assert output("sh", "-c", swap) == "FAILURE\n\ncolor\ngreen\n"


def test_the_go_program_reads_what_it_has_put(endpoint: str, tmp_path: Path) -> None:
    source = tmp_path / "main.go"
    source.write_text(example("Go", "go", endpoint))
    assert output(go_programs.build(source, tmp_path)) == "hello\n"
