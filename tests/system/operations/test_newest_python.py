"""A node on the newest Python that it supports, and the client alone on the next one.

One installation from git, compiled without optimization to save time, serves all tests of the node.
"""

from __future__ import annotations

import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from kvorum import __version__
from native.prerequisites import PYTHON
from tests.conftest import environment
from tests.support import pythons
from tests.system.harness.cluster import ROOT, Cluster
from tests.system.operations.pip_installs import check_node, make_clone, run

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]  # it shares the cores with the other installations

TOO_NEW = f"3.{int(PYTHON.removeprefix('3.')) + 1}"
LOCKED = f"--constraint={ROOT}/ops/constraints.txt"
SAMPLE = [
    *(
        "tests/config",
        "tests/gateway/http",
        "tests/runtime",
        "tests/startup",
        "tests/supervisor",
        "tests/cli",
        "tests/releases/test_interface.py",
        "tests/kvorum/ctl/migration/test_tls.py",
    ),
    *(f"tests/kvorum/{name}/test_{name}.py" for name in ("aio", "ctl", "sync")),
    *("tests/system/security/test_metrics_tls.py", "tests/system/operations/test_tracing.py"),
]
"""The tests that depend most on the standard library: asyncio, ssl, argparse, processes and signals."""
COMPILED_SAMPLE = ["tests/raft/test_scripts.py", "tests/storage/test_semantics.py", "tests/gateway/test_gatewayd.py"]


class Installation(NamedTuple):
    sources: Path
    bin: Path


@pytest.fixture(scope="module")
def installation(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    folder = tmp_path_factory.mktemp("newest")
    sources = make_clone(folder / "sources")
    run("git", "clean", "-fdx", cwd=sources)
    venv = folder / "venv"
    run(sys.executable, "-m", "venv", venv)
    run(venv / "bin/pip", "install", "--no-compile", LOCKED, f"kvorum[test] @ git+{sources.as_uri()}", CFLAGS="-O0")
    (native,) = venv.glob(f"lib/python{PYTHON}/site-packages/kvorum_server/native")
    shutil.copytree(native, sources / "native", dirs_exist_ok=True)  # the tests import the sources, with this build
    return Installation(sources, venv / "bin")


def test_from_git(installation: Installation) -> None:
    check_node(installation.bin)


def test_a_compiled_node_serves_a_put_a_get_and_a_watch(installation: Installation, tmp_path: Path) -> None:
    class Installed(Cluster):
        def command(self, node: int, arguments: list[str]) -> list[str]:
            return [str(installation.bin / "kvorum"), *arguments]

    program = """
import sys, kvorum
with kvorum.client(sys.argv[1]) as client:
    print(client.watch_once("key", timeout=60, start_revision=1).value)
"""
    with Installed(tmp_path, nodes=1, environment={"PYTHONWARNINGS": "default::DeprecationWarning"}) as cluster:
        kvorumctl = (installation.bin / "kvorumctl", f"--endpoints={cluster.endpoint(0)}")
        assert run(*kvorumctl, "put", "key", "value", cwd=tmp_path) == "OK\n"
        assert run(*kvorumctl, "get", "key", cwd=tmp_path) == "key\nvalue\n"
        assert run(installation.bin / "python", "-c", program, cluster.endpoint(0), cwd=tmp_path) == "b'value'\n"
        mapped = Path(f"/proc/{cluster.pid(0, 'apply')}/maps").read_text()
        assert re.search(r"kvorum_server/native/compiled/\w+/store__mypyc", mapped)
        assert cluster.stop(0) == 0
        assert not re.search(r"\w+Warning|Traceback", cluster.log(0))


def test_a_sample_of_the_tests_passes(installation: Installation, request: pytest.FixtureRequest) -> None:
    """A deprecation in kvorum's own code is an error: it is what the next version of Python will break."""
    own_code = r"error::DeprecationWarning:(kvorum|cluster|storage|native)\b"
    command = [installation.bin / "python", "-m", "pytest"]
    command += ["-o", f"filterwarnings={own_code}"]
    passed = 0
    for arguments in (SAMPLE, ["-p", "tests.compiled", *COMPILED_SAMPLE]):
        passed += int(re.findall(r"(\d+) passed", run(*command, *arguments, cwd=installation.sources))[-1])
    request.node.user_properties.append((f"tests passed on Python {PYTHON}", passed))


def test_all_dependencies_have_wheels(tmp_path: Path) -> None:
    setup = runpy.run_path(str(ROOT / "setup.py"))
    options = [f"--python-version={PYTHON}", "--only-binary=:all:", f"--dest={tmp_path}", LOCKED]
    run(sys.executable, "-m", "pip", "download", *options, *setup["NEEDS"], *setup["EXTRAS"]["compile"])
    assert list(tmp_path.glob("rocksdict-*.whl"))


def test_the_next_python_is_refused_for_a_node_and_runs_the_client(tmp_path: Path) -> None:
    run(pythons.interpreter(TOO_NEW), "-m", "venv", tmp_path)
    pip = tmp_path / "bin/pip"
    refused = subprocess.run([pip, "install", ROOT], env=environment(), capture_output=True, text=True)
    assert refused.returncode == 1
    assert f"a node needs Python {PYTHON}, but this is Python {TOO_NEW}" in refused.stderr
    run(pip, "install", ROOT / "ops/client")
    assert __version__ in run(tmp_path / "bin/kvorumctl", "version")
    program = """
import asyncio, sys, kvorum, kvorum.aio

async def read():
    async with kvorum.aio.client(sys.argv[1]) as client:
        print((await client.get("key"))[0])

with kvorum.client(sys.argv[1]) as client:
    client.put("key", "value")
asyncio.run(read())
"""
    with Cluster(tmp_path / "cluster", nodes=1) as cluster:
        assert run(tmp_path / "bin/python", "-c", program, cluster.endpoint(0), cwd=tmp_path) == "b'value'\n"
        kvorumctl = (tmp_path / "bin/kvorumctl", f"--endpoints={cluster.endpoint(0)}")
        assert run(*kvorumctl, "get", "key", cwd=tmp_path) == "key\nvalue\n"
