"""Finds the newest Python that all dependencies have wheels for, and an interpreter of it.

pip says which versions have wheels. The interpreter is an installed one (PATH, pyenv, uv) or comes from conda-forge, if
the machine has micromamba. If neither has that version, the next older one with wheels is taken.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.support import conda

MINORS = range(20, 10, -1)
"""The versions 3.N that are considered, newest first."""


class Choice(NamedTuple):
    python: Path
    minor: int
    newest_minor_with_wheels: int


def choose(has_wheels: Callable[[int], bool], interpreter: Callable[[int], Path | None]) -> Choice:
    """The newest version that has both wheels and an interpreter. Raises LookupError if none has."""
    with_wheels = []
    for minor in filter(has_wheels, MINORS):
        with_wheels.append(minor)
        if python := interpreter(minor):
            return Choice(python, minor, with_wheels[0])
    raise LookupError(f"no interpreter for the versions with wheels: {[f'3.{minor}' for minor in with_wheels]}")


def has_wheels(minor: int, requirements: Sequence[str], folder: Path) -> bool:
    """Whether pip resolves `requirements` (its arguments) for Python 3.`minor` with wheels alone."""
    command = [sys.executable, "-m", "pip", "download", "--quiet", f"--python-version=3.{minor}", "--only-binary=:all:"]
    done = subprocess.run([*command, f"--dest={folder}", *requirements], capture_output=True, text=True, timeout=900)
    verdicts = ("No matching distribution", "ResolutionImpossible", "requires a different Python")
    assert done.returncode == 0 or any(verdict in done.stderr for verdict in verdicts), done.stderr
    return done.returncode == 0


def installed(minor: int) -> Path | None:
    """An installed Python 3.`minor` that can make a virtual environment and compile extensions."""
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv")
    folders = [*map(Path, os.get_exec_path()), *sorted(pyenv.glob("versions/*/bin"), reverse=True)]
    folders += sorted(Path.home().glob(".local/share/uv/python/cpython-*/bin"), reverse=True)
    probe = (
        "import ensurepip, os, ssl, sysconfig\n"
        "assert os.path.exists(sysconfig.get_path('include') + '/Python.h')\n"
        "assert not sysconfig.get_config_var('Py_GIL_DISABLED')"  # a free-threaded build needs other wheels
    )
    for python in (folder / f"python3.{minor}" for folder in folders):
        if os.access(python, os.X_OK) and not subprocess.run([python, "-c", probe], capture_output=True).returncode:
            return python
    return None


def from_conda_forge(minor: int, folder: Path) -> Path | None:
    """Python 3.`minor`, installed below `folder`. None if micromamba is missing or can't get it."""
    if not conda.available():
        return None
    try:
        return (
            conda.create(folder / f"python3.{minor}", f"python=3.{minor}", f"python_abi=*=*_cp3{minor}") / "bin/python"
        )
    except conda.Unavailable as error:
        print(f"conda-forge has no Python 3.{minor} for this machine: {error}")
        return None
