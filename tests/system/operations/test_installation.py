"""The ways to install kvorum with pip, each into a new virtual environment. They need a package index.

None compiles the Python modules: they take the clone's build. test_newest_python.py installs from git, and compiles.
tests/system/operations/test_servers.py installs the wheels of `make wheel` and the Debian package.
"""

from __future__ import annotations

import os
import re
import runpy
import shutil
import sys
import tarfile
from pathlib import Path

import pytest

from kvorum import __version__
from tests.system.harness.cluster import ROOT
from tests.system.operations.pip_installs import check_manual, check_node, make_clone, run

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
    *(
        "tests/kvorum/ctl/test_ctl.py",
        "tests/kvorum/sync/test_sync.py",
        "tests/kvorum/aio/test_aio.py",
        "tests/kvorum/test_wire.py",
    ),
    *("tests/native/test_fast_path.py", "tests/storage/log/test_journal.py", "tests/storage/test_semantics.py"),
    *("tests/system/operations/test_health.py", "tests/system/operations/test_tracing.py", "tests/test_packages.py"),
    *(
        "tests/kvorum/_shared/backup/test_encryption.py",
        "tests/kvorum/_shared/backup/test_s3.py",
        "tests/kvorum/_connections/grpc/test_grpc.py",
    ),
]


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    return make_clone(tmp_path / "clone")


@pytest.fixture
def commands(tmp_path: Path) -> Path:
    """bin/ of a new virtual environment."""
    run(sys.executable, "-m", "venv", tmp_path / "venv")
    return tmp_path / "venv/bin"


def install_with_the_clones_build(commands: Path, *arguments: str | Path, cwd: Path = Path("/")) -> None:
    log = commands.parent / "pip.log"
    run(commands / "pip", "install", f"--log={log}", *arguments, cwd=cwd, CFLAGS=FLAGS_OF_THE_CLONE)
    has_compiled = "kvorum: compiling the modules" in log.read_text()
    assert not has_compiled, "pip has not reused the build of `make soak-tools`"


def test_from_a_built_clone_twice_without_changing_it(clone: Path, commands: Path) -> None:
    def files() -> dict[Path, int]:
        return {path: path.stat().st_mtime_ns for path in clone.rglob("*") if path.is_file()}

    before = files()
    for _ in range(2):
        install_with_the_clones_build(commands, ".", cwd=clone)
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
    install_with_the_clones_build(commands, sources)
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


def test_the_lowest_declared_versions_work(clone: Path, commands: Path) -> None:
    """For a node that was built with the newest versions, for the build of the C parts, and for some tests."""
    setup = runpy.run_path(str(ROOT / "setup.py"))
    needs = [*setup["NEEDS"], *(need for extra in ("compile", "age", "s3") for need in setup["EXTRAS"][extra])]
    lowest = [need.replace(">=", "==") for need in needs if ">=" in need]
    tools = setup["EXTRAS"]["test"]
    install_with_the_clones_build(commands, clone, *tools, *lowest)
    check_node(commands)
    run(commands / "python", "-m", "native.build", cwd=clone, CFLAGS="-O0")
    run(commands / "python", "-m", "pytest", "-m", "not soak and not fuzz", *USERS_OF_DEPENDENCIES, cwd=clone)
