"""Each example program works on a real cluster."""

from __future__ import annotations

import ast
import importlib
import subprocess
import sys
from collections.abc import Iterator

import pytest

from kvorum.examples import run
from tests.system.client.examples import TOLD
from tests.system.harness.cluster import ROOT, Cluster


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Cluster(tmp_path_factory.mktemp("examples"), nodes=1, shared=True) as cluster:
        yield ",".join(cluster.endpoints)


def test_every_example_is_run() -> None:
    assert {path.stem for path in (ROOT / "kvorum/examples").glob("[a-z]*.py")} == set(TOLD)


@pytest.mark.soak(except_for=["config", "tasks"])
@pytest.mark.parametrize("name", TOLD)
def test_an_example_prints_what_it_should(endpoints: str, name: str) -> None:
    command = [sys.executable, "-m", f"kvorum.examples.{name}", endpoints]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert (done.stdout, done.stderr) == (TOLD[name], "")


@pytest.mark.soak(except_for=["session"])
@pytest.mark.parametrize("name", TOLD)
def test_an_example_without_a_cluster_says_so_in_one_line(name: str) -> None:
    command = [sys.executable, "-m", f"kvorum.examples.{name}", "127.0.0.1:1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    reason = "cannot connect to the cluster: tcp://127.0.0.1:1: connection refused"
    assert done.stderr == f"{reason} (`make up` starts a cluster on this machine)\n"


def test_the_examples_import_only_public_names() -> None:
    for name in TOLD:
        for node in ast.walk(ast.parse((ROOT / f"kvorum/examples/{name}.py").read_text())):
            if isinstance(node, ast.ImportFrom) and node.module.startswith("kvorum"):
                assert {one.name for one in node.names} <= set(importlib.import_module(node.module).__all__), name


def test_run_calls_both_forms_of_main(endpoints: str, monkeypatch: pytest.MonkeyPatch) -> None:
    given = []
    monkeypatch.setattr(sys, "argv", ["program", endpoints])
    run(lambda address: given.append(address))
    run(lambda **options: given.append(options["endpoints"]))
    assert given == [endpoints] * 2
    sys.argv.append("--cacert=ca.crt")
    with pytest.raises(SystemExit, match="for TLS or a user"):
        run(lambda endpoints: pytest.fail("the program would connect without TLS"))
