"""Installs the programs that a client needs below build/, once for all runs of the tests."""

from __future__ import annotations

import contextlib
import fcntl
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.system.harness.cluster import ROOT
from tests.timing import HANG_SECONDS

SECONDS = 8 * HANG_SECONDS


@contextlib.contextmanager
def locked(name: str) -> Iterator[Path]:
    """The folder build/`name`, for one process at a time."""
    home = ROOT / "build" / name
    home.mkdir(parents=True, exist_ok=True)
    with open(home / "lock", "w", encoding="utf-8") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield home


def kept(name: str, needs: str, install: Callable[[Path], None]) -> Path:
    """The folder build/`name` with the result of `install`. It is made again when `needs` changes."""
    with locked(name) as home:
        done = home / "installed"
        if not done.exists() or done.read_text() != needs:
            done.unlink(missing_ok=True)
            install(home)
            done.write_text(needs)
    return home


def python_with(name: str, needs: list[str]) -> str:
    """The Python interpreter of an environment with these packages from PyPI and without kvorum."""

    def install(home: Path) -> None:
        subprocess.run([sys.executable, "-m", "venv", "--clear", "--without-pip", home / "venv"], check=True)
        ours = [sys.executable, "-m", "pip", "--python", home / "venv" / "bin" / "python"]
        pip = [*ours, "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
        subprocess.run([*pip, *needs], check=True, timeout=SECONDS)

    return str(kept(name, repr(needs), install) / "venv" / "bin" / "python")
