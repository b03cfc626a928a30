"""Assembles the release tree. ops/release/__init__.py describes it."""

from __future__ import annotations

import hashlib
import json
import os
import re
import runpy
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from ops.release import binaries, compiling, components, conda
from ops.release.places import ARCHITECTURE, GLIBC, HERE, PYTHON, ROOT, TREE, WORK, BuildError

_RUNTIME = WORK / "runtime"
_RUNS_AT = "/opt/kvorum/current"
"""The prefix in conda's binaries. OpenSSL looks for its configuration there, so only root may be able to create it."""
_LIBRARY = f"lib/python{PYTHON}"
_UNUSED = (
    *("__pycache__", "*.a", "config-3.*", "ensurepip", "idlelib", "pydoc_data", "site-packages", "test"),
    *("_test*", "_ctypes_test*", "_xx*", "xx*", "tkinter", "_tkinter*", "turtle*"),
    *("curses", "_curses*", "readline*"),
)
"""Parts of Python's standard library."""
_FILES = {
    "install": "ops/install",
    "share/kvorum/kvorum.toml": "ops/kvorum.toml",
    "libexec/check-upgrade": "ops/installer/check-upgrade",
    "libexec/restart": "ops/installer/restart",
    f"{_LIBRARY}/old_members.py": "ops/installer/old_members.py",
    f"{_LIBRARY}/sitecustomize.py": "ops/release/programs/sitecustomize.py",
    f"{_LIBRARY}/certifi.py": "ops/release/programs/certifi.py",
}


def description() -> dict[str, Any]:
    """The content of release.json."""
    found: dict[str, Any] = json.loads((TREE / "release.json").read_text())
    return found


def build() -> None:
    wheels = compiling.wheels()
    conda.install(_RUNTIME, ("runtime",), _RUNS_AT)
    shutil.rmtree(TREE, ignore_errors=True)
    shutil.copytree(_RUNTIME / _LIBRARY, TREE / _LIBRARY, ignore=shutil.ignore_patterns(*_UNUSED))
    _install(wheels)
    _add_programs()
    _add_libraries()
    components.write(TREE, conda.installed(_RUNTIME))
    compile_all = ("-m", "compileall", "-q", "-j0", "--invalidation-mode=unchecked-hash")  # copies change the times
    compiling.python(*compile_all, "-s", TREE, "-p", _RUNS_AT, TREE / "lib")
    _describe()
    _check()


def add_program(tree: Path, name: str, script: str) -> None:
    """bin/NAME, which runs a script of programs/."""
    shutil.copyfile(HERE / "programs" / script, tree / "libexec" / name)
    compiling.launcher(tree / "bin" / name)
    _remove_search_path(tree / "bin" / name)


def _install(wheels: Iterable[Path]) -> None:
    """Without the packages' scripts, and without pip's records of them: both name this machine's paths."""
    options = ("--quiet", "--no-index", "--no-deps", "--no-compile", "--ignore-installed", "--no-warn-script-location")
    compiling.python("-m", "pip", "install", *options, "--prefix", TREE, *wheels)
    shutil.rmtree(TREE / "bin")
    for folder in TREE.glob(f"{_LIBRARY}/site-packages/*.dist-info"):
        (folder / "direct_url.json").unlink()
        (folder / "RECORD").write_text(
            re.sub(r"(?m)^(\.\./.*/bin/|.*/direct_url\.json).*\n", "", _text(folder / "RECORD"))
        )
    for library in TREE.glob(f"{_LIBRARY}/site-packages/kvorum_server/**/*.so"):
        _remove_search_path(library)


def _text(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def _remove_search_path(binary: Path) -> None:
    """The compiler adds that of its environment. Python's own, lib/, also serves all that Python loads."""
    subprocess.run([Path(sys.executable).with_name("patchelf"), "--remove-rpath", binary], check=True)


def _add_programs() -> None:
    (TREE / "bin").mkdir()
    for target, source in _FILES.items():
        (TREE / target).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / source, TREE / target)
    shutil.copytree(ROOT / "ops/systemd", TREE / "share/kvorum/systemd")
    for name in (f"python{PYTHON}", "tini"):
        shutil.copy(_RUNTIME / "bin" / name, TREE / "libexec")
    (TREE / "libexec/python").symlink_to(f"python{PYTHON}")
    add_program(TREE, "kvorum", "server.py")
    add_program(TREE, "kvorumctl", "ctl.py")


def _add_libraries() -> None:
    """Those of conda's that a binary needs, directly or not."""
    pending = list(binaries.below(TREE))
    while pending:
        for name in pending.pop().libraries:
            if (_RUNTIME / "lib" / name).exists() and not (TREE / "lib" / name).exists():
                pending += filter(None, [binaries.read(Path(shutil.copy(_RUNTIME / "lib" / name, TREE / "lib")))])
                subprocess.run([compiling.STRIP, "--strip-debug", TREE / "lib" / name], check=True)


def _describe() -> None:
    """The name differs between any two builds that differ, so that they can be installed side by side."""
    checksum = hashlib.sha256()
    for path in sorted(path for path in TREE.rglob("*") if path.is_file()):
        checksum.update(bytes(path.relative_to(TREE)) + hashlib.sha256(path.read_bytes()).digest())
    version = re.findall(r'^__version__ = "(.+)"', _text(ROOT / "kvorum/__init__.py"), re.M)[0]
    formats = runpy.run_path(str(ROOT / "storage/formats.py"))
    release = {
        "name": f"{version}-{checksum.hexdigest()[:8]}",
        "version": version,
        "architecture": ARCHITECTURE,
        "glibc": ".".join(map(str, GLIBC)),
        "formats": {"directory": formats["DIRECTORY"], "wal": formats["WAL"], "store": max(formats["STORES"])},
    }
    (TREE / "release.json").write_text(json.dumps(release, indent=2) + "\n")


def _check() -> None:
    if problems := list(binaries.problems(binaries.below(TREE), {path.name for path in TREE.rglob("*")})):
        raise BuildError("the tree would not run on every host:\n" + "\n".join(problems))
    with tempfile.TemporaryDirectory() as directory:
        command: list[str | Path] = [TREE / "libexec/python", "-IB", HERE / "programs/trial.py"]
        if subprocess.run(command, cwd=directory, env={"PATH": os.devnull}, check=False).returncode:
            raise BuildError("the tree does not serve")
