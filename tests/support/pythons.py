"""Interpreters of other versions of Python: installed ones (PATH, pyenv, uv), or else conda-forge's."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from tests import skips
from tests.support import conda
from tests.support.installs import kept


def interpreter(version: str) -> Path:
    """Skips the test if neither that version nor micromamba is installed."""
    return _installed(version) or portable(version) / "bin/python"


def _installed(version: str) -> Path | None:
    """One that can make a virtual environment and compile extensions."""
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv")
    folders = [*map(Path, os.get_exec_path()), *sorted(pyenv.glob("versions/*/bin"), reverse=True)]
    folders += sorted(Path.home().glob(".local/share/uv/python/cpython-*/bin"), reverse=True)
    probe = (
        "import ensurepip, os, ssl, sysconfig\n"
        "assert os.path.exists(sysconfig.get_path('include') + '/Python.h')\n"
        "assert not sysconfig.get_config_var('Py_GIL_DISABLED')"  # a free-threaded build needs other wheels
    )
    for python in (folder / f"python{version}" for folder in folders):
        if os.access(python, os.X_OK) and not subprocess.run([python, "-c", probe], capture_output=True).returncode:
            return python
    return None


def portable(version: str) -> Path:
    """The prefix of conda-forge's build, which also runs when it is copied to another machine."""
    if not conda.available():
        skips.lacking(f"Python {version} or micromamba")
    packages = [f"python={version}", f"python_abi=*=*_cp{version.replace('.', '')}"]

    def install(home: Path) -> None:
        shutil.rmtree(home / "prefix", ignore_errors=True)
        conda.create(home / "prefix", *packages)

    return kept(f"python{version}", repr(packages), install) / "prefix"
