"""The lock (ops/constraints.txt) against the declared requirements, and the check for a compiler and headers."""

from __future__ import annotations

import importlib.metadata
import os
import re
import runpy
import shlex
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from native import prerequisites

ROOT = Path(__file__).parents[1]
LOCK = [line for line in (ROOT / "ops/constraints.txt").read_text().splitlines() if not line.startswith("#")]


@pytest.fixture(scope="module")
def declared() -> dict[str, list[Requirement]]:
    setup = runpy.run_path(str(ROOT / "setup.py"))
    groups = {"run": setup["NEEDS"], "tools": setup["TOOLS"], **setup["EXTRAS"]}
    return {name: [Requirement(line) for line in lines] for name, lines in groups.items()}


def locked(python: str) -> dict[str, str]:
    """The version of each package for a version of Python."""
    environment = {"python_version": python, "python_full_version": f"{python}.0"}
    pins = [pin for pin in map(Requirement, LOCK) if pin.marker is None or pin.marker.evaluate(environment)]
    versions = {canonicalize_name(pin.name): str(pin.specifier).removeprefix("==") for pin in pins}
    assert len(versions) == len(pins), "a package is locked twice"
    return versions


def test_the_lock_has_only_exact_versions() -> None:
    for pin in map(Requirement, LOCK):
        assert [specifier.operator for specifier in pin.specifier] == ["=="], pin


@pytest.mark.parametrize("python", ["3.14", "3.15"])
def test_the_lock_satisfies_every_requirement(declared: dict[str, list[Requirement]], python: str) -> None:
    versions = locked(python)
    for need in (need for group in declared.values() for need in group):
        version = versions.get(canonicalize_name(need.name))
        assert version is not None, f"{need} is not locked: run `make lock`"
        assert need.specifier.contains(version), f"{need} is locked at {version}: run `make lock`"


def test_the_lock_covers_indirect_requirements(declared: dict[str, list[Requirement]]) -> None:
    pending = [*declared["run"], *declared["compile"], *declared["test"]]
    seen: set[Requirement] = set()
    while pending:
        need = pending.pop()
        if need in seen:
            continue
        seen.add(need)
        for other in map(Requirement, importlib.metadata.requires(need.name) or []):
            if other.marker is None or any(other.marker.evaluate({"extra": extra}) for extra in ("", *need.extras)):
                pending.append(other)
    versions = locked(f"{sys.version_info.major}.{sys.version_info.minor}")
    assert {canonicalize_name(need.name) for need in seen} - versions.keys() == set()


def test_the_compiler_of_a_build_is_pinned(declared: dict[str, list[Requirement]]) -> None:
    """The extra `compile` is the list of build requirements in pyproject.toml."""
    assert Requirement(f"mypy=={locked(prerequisites.PYTHON)['mypy']}") in declared["compile"]


def hide_headers(folder: Path, *headers: str) -> str:
    """Compiler flags with which these headers cannot be included."""
    for header in headers:
        (folder / header).parent.mkdir(exist_ok=True)
        (folder / header).write_text("#include <a_header_that_does_not_exist.h>\n")
    return shlex.quote(f"-I{folder}")


def test_a_build_without_a_header_stops_and_names_its_packages(tmp_path: Path) -> None:
    environment = {**os.environ, "CPPFLAGS": hide_headers(tmp_path, "nghttp2/nghttp2.h", "zlib.h")}
    command = [sys.executable, "setup.py", "dist_info", f"--output-dir={tmp_path}"]
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "these headers are missing: nghttp2/nghttp2.h, zlib.h." in done.stderr
    assert "apt-get install libnghttp2-dev zlib1g-dev\n" in done.stderr
    assert "dnf install libnghttp2-devel zlib-devel\n" in done.stderr
    assert "pip install ./ops/client" in done.stderr


@pytest.mark.parametrize("compiler", ["/nowhere/cc", "false"])
def test_without_a_compiler_all_packages_are_named(monkeypatch: pytest.MonkeyPatch, compiler: str) -> None:
    monkeypatch.setenv("CC", compiler)
    packages = r"apt-get install gcc libc6-dev python3\.\d+-dev libnghttp2-dev libssl-dev zlib1g-dev"
    with pytest.raises(SystemExit, match=rf"(?s)`{compiler}` is missing or does not run.*{packages}.*ops/client"):
        prerequisites.require()


def test_an_old_python_is_told_which_version_is_needed(monkeypatch: pytest.MonkeyPatch) -> None:
    importlib.import_module("setuptools.command.build_ext")  # with the real version
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", (3, 10, 13))
        patch.setitem(sys.modules, "tomllib", None)
        with pytest.raises(
            SystemExit, match=r"(?s)needs Python 3\.14, but this is Python 3\.10.*client.*3\.14 or newer"
        ):
            runpy.run_path(str(ROOT / "setup.py"))


@pytest.mark.parametrize("package", ["full", "server", "client"])
def test_only_a_node_refuses_a_later_python(monkeypatch: pytest.MonkeyPatch, package: str) -> None:
    importlib.import_module("setuptools.command.build_ext")  # with the real version
    metadata = {}
    monkeypatch.setattr("setuptools.setup", metadata.update)
    monkeypatch.setattr(sys, "argv", ["setup.py", "dist_info"])
    monkeypatch.setenv("KVORUM_PACKAGE", package)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", (3, 99, 0))
        main = runpy.run_path(str(ROOT / "setup.py"))["main"]
    if package == "client":
        main()
        assert metadata["python_requires"] == ">=3.14"
    else:
        with pytest.raises(SystemExit, match=r"(?s)but this is Python 3\.99.*uv python install.*ops/client"):
            main()


def test_a_free_threaded_python_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sysconfig.get_config_vars(), "Py_GIL_DISABLED", 1)
    with pytest.raises(SystemExit, match="but this is free-threaded Python"):
        prerequisites.require()


@pytest.mark.parametrize("page", ["README.md", "docs/start/tutorial.md", "docs/install/server.md"])
def test_the_manual_names_the_python_of_a_node(page: str) -> None:
    assert set(re.findall(r"Python\s(3\.\d+)", (ROOT / page).read_text())) == {prerequisites.PYTHON}


def test_version_managers_choose_the_python_of_a_node() -> None:
    assert (ROOT / ".python-version").read_text() == f"{prerequisites.PYTHON}\n"
