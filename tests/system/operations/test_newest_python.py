"""kvorum on the newest Python that all its dependencies have wheels for (tests/support/pythons.py).

One installation, compiled without optimization to save time, serves both tests. The summary names the interpreter.
"""

from __future__ import annotations

import re
import runpy
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.conftest import environment
from tests.support import pythons
from tests.system.harness.cluster import ROOT, Cluster

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]  # it shares the cores with the other installations

SAMPLE = [
    *(
        "tests/config",
        "tests/gateway/http",
        "tests/runtime",
        "tests/startup",
        "tests/supervisor",
        "tests/cli",
        "tests/releases/test_interface.py",
        "tests/migration/test_tls.py",
    ),
    *(f"tests/client/test_{name}.py" for name in ("aio", "ctl", "sync")),
    *("tests/system/security/test_metrics_tls.py", "tests/system/operations/test_tracing.py"),
]
"""The tests that depend most on the standard library: asyncio, ssl, argparse, processes and signals."""
COMPILED_SAMPLE = ["tests/raft/test_scripts.py", "tests/storage/test_semantics.py", "tests/gateway/test_gatewayd.py"]


class Installation(NamedTuple):
    sources: Path
    bin: Path
    description: str


def run(*command: str | Path, cwd: Path, **variables: str) -> str:
    done = subprocess.run(command, cwd=cwd, env=environment(**variables), capture_output=True, text=True, timeout=3600)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]
    return done.stdout


@pytest.fixture(scope="module")
def installation(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    folder = tmp_path_factory.mktemp("newest")
    setup, locked = runpy.run_path(str(ROOT / "setup.py")), f"--constraint={ROOT}/ops/constraints.txt"
    # pip stops at the first requirement without a wheel, and rocksdict is usually the last to get one.
    requirements = [locked, "rocksdict", *setup["NEEDS"], *setup["EXTRAS"]["compile"]]
    choice = pythons.choose(
        lambda minor: pythons.has_wheels(minor, requirements, folder / "wheels"),
        lambda minor: pythons.installed(minor) or pythons.from_conda_forge(minor, folder),
    )
    description = f"Python 3.{choice.minor} ({choice.python}); wheels exist up to 3.{choice.newest_minor_with_wheels}"
    print(description)
    sources, venv = folder / "sources", folder / "venv"
    built = shutil.ignore_patterns(
        ".*", "build", "compiled", "bin", "node_modules", "*.so", "*.egg-info", "__pycache__"
    )
    shutil.copytree(ROOT, sources, ignore=built)
    run(choice.python, "-m", "venv", venv, cwd=folder)
    run(venv / "bin/pip", "install", "-q", "--no-compile", locked, f"{sources}[test]", cwd=folder, CFLAGS="-O0")
    (native,) = venv.glob(f"lib/python3.{choice.minor}/site-packages/kvorum_server/native")
    shutil.copytree(native, sources / "native", dirs_exist_ok=True)  # the tests import the sources, with this build
    return Installation(sources, venv / "bin", description)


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
    request.node.user_properties.append((f"tests passed on {installation.description}", passed))
