"""What the two packages contain (setup.py), and the systemd units.

The packages are taken as setuptools puts them together, without a clone or an installation of kvorum on the import
path. tests/system/operations/test_servers.py installs the finished packages on bare machines.
"""

from __future__ import annotations

import importlib
import os
import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import kvorum
from cluster import version
from native import compile

ROOT = Path(__file__).parents[1]
FOLDERS = ("kvorum", "cluster", "storage", "native")
SITE = Path(str(importlib.import_module("google.protobuf").__file__)).parents[2]


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """A directory for each package, with what it puts into site-packages."""
    found = {which: tmp_path_factory.mktemp(which) for which in ("client", "server")}
    for which, into in found.items():
        command = [sys.executable, "setup.py", "--quiet", "build_py", f"--build-lib={into}"]
        if which == "client":
            command += ["install_data", f"--install-dir={into}"]
        done = subprocess.run(
            command, cwd=ROOT, env={**os.environ, "KVORUM_PACKAGE": which}, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stderr
    # setup.py would take minutes to compile these.
    for library in (*ROOT.glob("native/*.so"), *ROOT.glob("native/compiled")):
        (found["server"] / "kvorum_server/native" / library.name).symlink_to(library)
    return found


def python(program: str, *paths: Path) -> str:
    """The output of a program that finds `paths` and the dependencies, but nothing else of kvorum."""
    path = f"import sys; sys.path[:0] = {[str(path) for path in paths]!r}; sys.path.append({str(SITE)!r})\n"
    done = subprocess.run(
        [sys.executable, "-IBS", "-c", path + program], cwd="/", capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_packages_take_no_names_that_others_use(packages: dict[str, Path]) -> None:
    assert sorted(path.name for path in packages["client"].iterdir()) == ["kvorum", "share"]
    assert [path.name for path in packages["server"].iterdir()] == ["kvorum_server"]


def test_every_module_is_shipped(packages: dict[str, Path]) -> None:
    def modules(root: Path, *folders: str) -> set[Path]:
        return {path.relative_to(root) for folder in folders for path in (root / folder).rglob("*.py")}

    assert modules(packages["client"], "kvorum") == modules(ROOT, "kvorum")
    assert modules(packages["server"] / "kvorum_server", *FOLDERS) == modules(ROOT, *FOLDERS)


def test_the_version_is_written_in_one_place() -> None:
    assert runpy.run_path(str(ROOT / "setup.py"))["VERSION"] == version.KVORUM == kvorum.__version__
    assert f"## {kvorum.__version__}" in (ROOT / "CHANGELOG.md").read_text()
    sources = [path for folder in FOLDERS for path in (ROOT / folder).rglob("*.py")]
    sources += [ROOT / "setup.py", ROOT / "pyproject.toml", ROOT / "ops/client/setup.py", *ROOT.glob("ops/*.sh")]
    assert [path for path in sources if f'"{kvorum.__version__}"' in path.read_text()] == [ROOT / "kvorum/__init__.py"]
    for page in (ROOT / "README.md", *ROOT.glob("docs/**/*.md")):
        assert not re.search(r"kvorum(_server)?[-_]\d+\.\d+", page.read_text()), f"{page} has a version in a file name"


def test_the_links_of_the_installed_manual_work(packages: dict[str, Path]) -> None:
    """Only those to the folders of the source code lead nowhere."""
    manual = packages["client"] / "share/doc/kvorum"
    assert {page.name for page in (*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"))} <= {
        page.name for page in manual.rglob("*.md")
    }
    for page in manual.rglob("*.md"):
        links = re.findall(r"\]\(([\w./-]+)(?:#[^)]*)?\)", page.read_text())
        assert {link for link in links if not (page.parent / link).exists()} <= {*FOLDERS, "tests"}, page


def test_messages_point_to_the_installed_runbook(packages: dict[str, Path]) -> None:
    program = "from kvorum._shared.overview import diagnosis; print(diagnosis.RUNBOOK)"
    assert python(program, packages["client"]) == f"{packages['client']}/share/doc/kvorum/docs/operations.md\n"


def test_the_client_is_pure_python_and_needs_no_node(packages: dict[str, Path]) -> None:
    files = [path for path in (packages["client"] / "kvorum").rglob("*") if path.is_file()]
    assert {path.suffix for path in files} == {".py", ".pyi", ".typed", ".proto", ".html", ".css", ".js", ".svg"}
    program = """
import kvorum.sync, kvorum.aio, kvorum.ctl.main, kvorum.recipes.aio
assert all(kvorum.ctl.main.cli.commands.values())
assert "prometheus_client" not in sys.modules, "it would slow down every command"
assert "kvorum_backup_failures_total" in kvorum.ctl.backup.agent.metrics.BackupMetrics().render()
print(sorted(sys.modules.keys() & {"cluster", "storage", "native", "cffi", "rocksdict", "boto3", "pyrage"}))
"""
    assert python(program, packages["client"]) == "[]\n"


def test_a_node_finds_its_own_modules_whatever_is_beside_it(packages: dict[str, Path], tmp_path: Path) -> None:
    """Also the compiled ones, and those of kvorum/ that it shares with the client."""
    for name in FOLDERS:
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text("raise AssertionError('this belongs to another program')")
    program = """
import kvorum_server
sys.argv = ["kvorum", "version"]
kvorum_server.main()
from native import compile
print(compile.prefer())
import storage.state.write_txn
"""
    compiled = compile.current() is not None
    assert python(program, tmp_path, packages["server"]).split()[-1] == str(compiled)


@pytest.mark.integration
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="this machine lacks systemd-analyze")
@pytest.mark.parametrize("name", ["kvorum", "kvorum-backup", "kvorum-continuous-backup"])
def test_systemd_accepts_the_unit_and_finds_it_safe(tmp_path: Path, name: str) -> None:
    for path in (ROOT / "ops/systemd").iterdir():
        text = re.sub(r"/opt/kvorum/bin/\w+", "/bin/true", path.read_text())
        (tmp_path / path.name).write_text(text)
    unit = tmp_path / f"{name}.service"
    for check in (["verify", "--man=no"], ["security", "--offline=yes", "--threshold=25", "--no-pager"]):
        done = subprocess.run(["systemd-analyze", *check, unit], capture_output=True, text=True, check=False)
        assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
