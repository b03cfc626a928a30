"""Installs etcd3 from the npm registry."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from tests import skips
from tests.support import installs

SOURCE = Path(__file__).parent / "nodeclient"
PACKAGES = ("package.json", "package-lock.json")


def installed() -> Path:
    """The folder with the installed packages of the lock file."""
    node, npm = shutil.which("node"), shutil.which("npm")
    if node is None or npm is None:
        skips.lacking("Node 26 with npm, to run nodeclient/ with: `make binding-tools`")

    def install(home: Path) -> None:
        for name in PACKAGES:
            shutil.copy(SOURCE / name, home / name)
        quiet = ["--silent", "--no-audit", "--no-fund", "--ignore-scripts"]
        subprocess.run([npm, "ci", *quiet], cwd=home, check=True, timeout=installs.SECONDS)

    return (
        installs.kept("nodeclient", "".join((SOURCE / name).read_text() for name in PACKAGES), install) / "node_modules"
    )
