"""Results of the C compiler, kept under build/ until an input changes."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import cffi

from native.build import C_FILES, ROOT
from tests.support import installs


def kept(name: str, recipe: str, make: Callable[[Path], None], compiler: str = "gcc") -> Path:
    """The folder that `make` has filled. `recipe` is the Python file with the compiler's flags."""
    digest = hashlib.sha256(subprocess.check_output([compiler, "--version"]))
    for path in (*C_FILES.values(), "native/build.py", "tests/native/wal_test.c", recipe):
        digest.update(Path(path).name.encode() + (ROOT / path).read_bytes())

    def install(home: Path) -> None:
        if (home / "out").exists():
            shutil.rmtree(home / "out")
        (home / "out").mkdir()
        make(home / "out")

    return installs.kept(name, f"{digest.hexdigest()} {sys.version} {cffi.__version__}", install) / "out"
