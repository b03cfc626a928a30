"""Compilers and interpreters from conda-forge, for the soak tests on machines that have micromamba."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path


class Unavailable(Exception):
    """micromamba could not install the packages. The text is its output."""


def available() -> bool:
    return shutil.which("micromamba") is not None


def platform() -> str:
    """conda's name for this kind of machine."""
    machine = os.uname().machine
    return "linux-64" if machine == "x86_64" else f"linux-{machine}"


def create(prefix: Path, *packages: str) -> Path:
    """Install the packages into the new folder `prefix` and return it. Downloads go beside it. Raises Unavailable."""
    command = ["micromamba", "create", "--quiet", "--yes", f"--root-prefix={prefix}-cache", f"--prefix={prefix}"]
    command += ["--override-channels", "--channel=conda-forge", *packages]
    done = subprocess.run(command, capture_output=True, text=True, timeout=1800, check=False)
    if done.returncode:
        raise Unavailable(done.stdout + done.stderr)
    return prefix
