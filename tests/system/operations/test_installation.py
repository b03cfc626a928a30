"""The ways to install kvorum with pip, each into a new virtual environment. They need a package index.

Only the installation from git compiles the Python modules, without optimization. The others take the clone's build.
tests/system/operations/test_servers.py installs the wheels of `make wheel` and the Debian package.
"""

from __future__ import annotations

import json
import os
import re
import runpy
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from cluster.cli import local
from kvorum import __version__
from tests.conftest import PortBlock, environment
from tests.system.harness.cluster import ROOT, eventually

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]  # the builds share the cores

FLAGS_OF_THE_CLONE = f"-O2 {os.environ.get('CFLAGS', '')}"
"""OPTIMIZED in the Makefile. With other flags, pip would not reuse the modules that `make soak` has compiled."""
USERS_OF_DEPENDENCIES = [
    *("tests/apply/auth/test_jwt_tokens.py", "tests/apply/auth/test_passwords.py", "tests/config/test_discovery.py"),
    *(
        "tests/config/test_sources.py",
        "tests/gateway/test_tracing.py",
        "tests/gateway/http",
        "tests/ipc",
        "tests/replica",
    ),
    *("tests/client/test_ctl.py", "tests/client/test_sync.py", "tests/client/test_aio.py", "tests/client/test_wire.py"),
    *("tests/native/test_fast_path.py", "tests/storage/log/test_journal.py", "tests/storage/test_semantics.py"),
    *("tests/system/operations/test_health.py", "tests/system/operations/test_tracing.py", "tests/test_packages.py"),
    *("tests/backup/test_encryption.py", "tests/backup/test_s3.py", "tests/client/test_grpc.py"),
]


def run(*command: str | Path, cwd: Path = Path("/"), **variables: str) -> str:
    done = subprocess.run(command, cwd=cwd, env=environment(**variables), capture_output=True, text=True, timeout=3600)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]
    return done.stdout


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """A repository with the files of this one, and with its compiled modules, as after `make up`."""
    clone = tmp_path / "clone"
    built = shutil.ignore_patterns(".*", "build", "bin", "node_modules", "*.egg-info", "__pycache__")
    shutil.copytree(ROOT, clone, ignore=built)
    shutil.copy(ROOT / ".gitignore", clone)
    run("git", "init", cwd=clone)
    run("git", "add", ".", cwd=clone)
    run("git", "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-m", "all", cwd=clone)
    return clone


@pytest.fixture
def commands(tmp_path: Path) -> Path:
    """bin/ of a new virtual environment."""
    run(sys.executable, "-m", "venv", tmp_path / "venv")
    return tmp_path / "venv/bin"


def check_node(commands: Path, *, editable: bool = False) -> None:
    """`kvorum local` serves a put and a get, and nothing warns."""
    assert run(commands / "kvorum", "--version") == f"kvorum {__version__}\n"
    data, log = commands.parent / "data", commands.parent / "log"
    ports = PortBlock(200)
    endpoint = f"127.0.0.1:{ports.base + local.STEP_NATIVE}"
    command = [commands / "kvorum", "local", "--nodes=1", f"--data-dir={data}", f"--base-port={ports.base}"]
    patient = environment(KVORUM_WARNING_UNARY_REQUEST_DURATION="1h")  # the first put waits for the election
    with log.open("w") as output:
        process = subprocess.Popen(command, cwd="/", env=patient, stdout=output, stderr=output)
    try:
        put = [commands / "kvorumctl", f"--endpoints={endpoint}", "put", "greeting", "hello"]
        eventually(lambda: subprocess.run(put, capture_output=True, check=False).returncode == 0, what="a put")
        program = f"import kvorum; print(kvorum.client({endpoint!r}).get('greeting')[0])"
        assert run(commands / "python", "-c", program) == "b'hello'\n"
        apply = json.loads((data / "node1/pids.json").read_text())["apply"]
        assert editable or "kvorum_server/native/compiled/" in Path(f"/proc/{apply}/maps").read_text()
    finally:
        process.terminate()
        code = process.wait(60)
        ports.release()
    assert code == 0, log.read_text()
    assert not re.search("warn|traceback", log.read_text(), re.I), log.read_text()
    if not editable:
        program = "from importlib.util import find_spec; print(*map(find_spec, ('cluster', 'storage', 'native')))"
        assert run(commands / "python", "-c", program) == "None None None\n"
        check_manual(commands)


def check_manual(commands: Path) -> None:
    runbook = run(commands / "python", "-c", "from kvorum._shared.manual import RUNBOOK; print(RUNBOOK)").strip()
    assert runbook == str(commands.parent / "share/doc/kvorum/docs/operations.md")


def test_from_git(clone: Path, commands: Path) -> None:
    run(commands / "pip", "install", f"git+{clone.as_uri()}", CFLAGS="-O0")
    check_node(commands)


def test_from_a_built_clone_twice_without_changing_it(clone: Path, commands: Path) -> None:
    def files() -> dict[Path, int]:
        return {path: path.stat().st_mtime_ns for path in clone.rglob("*") if path.is_file()}

    before = files()
    for _ in range(2):
        run(commands / "pip", "install", ".", cwd=clone, CFLAGS=FLAGS_OF_THE_CLONE)
    assert files() == before
    shutil.rmtree(clone)
    check_node(commands)


def test_from_a_source_distribution(clone: Path, commands: Path, tmp_path: Path) -> None:
    run(
        sys.executable, "-c", f"from setuptools import build_meta; build_meta.build_sdist({str(tmp_path)!r})", cwd=clone
    )
    with tarfile.open(tmp_path / f"kvorum-{__version__}.tar.gz") as archive:
        assert [name for name in archive.getnames() if name.endswith(".so")] == []
    run("tar", "xf", f"kvorum-{__version__}.tar.gz", cwd=tmp_path)
    sources = tmp_path / f"kvorum-{__version__}"
    shutil.copytree(clone / "native/compiled", sources / "native/compiled")
    run(commands / "pip", "install", sources, CFLAGS=FLAGS_OF_THE_CLONE)
    check_node(commands)


def test_editable(clone: Path, commands: Path) -> None:
    run("git", "clean", "-fdx", cwd=clone)
    run(commands / "pip", "install", "--editable", clone, CFLAGS="-O0")
    check_node(commands, editable=True)


def test_the_client_alone_needs_no_compiler(clone: Path, commands: Path) -> None:
    for source in (clone / "ops/client", f"git+{clone.as_uri()}#subdirectory=ops/client"):
        run(commands / "pip", "install", source, CC="/nowhere/cc")
        assert __version__ in run(commands / "kvorumctl", "version")
        check_manual(commands)
        installed = re.findall(r"^[\w-]+", run(commands / "pip", "freeze"), re.M)
        assert installed == [
            "click",
            "google-crc32c",
            "h2",
            "hpack",
            "hyperframe",
            "kvorum",
            "prometheus_client",
            "protobuf",
            "PyYAML",
            "pyzmq",
            "setproctitle",
        ]
        assert not (commands / "kvorum").exists()
        run(commands / "pip", "uninstall", "--yes", "kvorum")


@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="the lowest versions have wheels for the oldest Python")
def test_the_lowest_declared_versions_work(clone: Path, commands: Path) -> None:
    """For a node that was built with the newest versions, for the build of the C parts, and for some tests."""
    setup = runpy.run_path(str(ROOT / "setup.py"))
    needs = [*setup["NEEDS"], *(need for extra in ("compile", "age", "s3") for need in setup["EXTRAS"][extra])]
    lowest = [need.replace(">=", "==") for need in needs if ">=" in need]
    tools = setup["EXTRAS"]["test"]
    run(commands / "pip", "install", clone, *tools, *lowest, CFLAGS="-O0")
    check_node(commands)
    run(commands / "python", "-m", "native.build", cwd=clone, CFLAGS="-O0")
    run(commands / "python", "-m", "pytest", "-m", "not soak and not fuzz", *USERS_OF_DEPENDENCIES, cwd=clone)
