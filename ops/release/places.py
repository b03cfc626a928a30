"""The directories of a build, and the platform that it is for."""

from __future__ import annotations

import platform
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
WORK = ROOT / "build/release"
TREE = WORK / "tree"
ENVIRONMENT = WORK / "environment"
PACKAGES = ROOT / "build/packages"

PYTHON = "3.14"
GLIBC = (2, 28)
"""The oldest that a host may have."""

MACHINE = platform.machine()
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(MACHINE, MACHINE)
"""As Debian, etcd and container images name it."""
COMPILER = ENVIRONMENT / f"bin/{MACHINE}-conda-linux-gnu-gcc"


class BuildError(Exception):
    """The text says what is wrong, and what to do."""
