"""Builds the Go programs that use etcd's client."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

from tests import skips
from tests.support import installs
from tests.system.harness.cluster import ROOT

SOURCE = Path(__file__).parent / "goclient"
MODULES = {"3.5": SOURCE, "3.7": ROOT / "ops" / "bench" / "etcd"}
"""For each version of etcd's client, a Go module that requires it."""
QUICK = ("-gcflags=all=-N -l -dwarf=false -c=1", "-ldflags=-s -w", "-buildvcs=false")
"""The programs run for seconds, so optimizing them would take longer than it saves."""


def compiler() -> str:
    """The path of `go`. Skips the test if it is missing, or too old for the modules."""
    (needed,) = re.findall(r"^go 1\.(\d+)", (SOURCE / "go.mod").read_text(), re.M)
    what = f"Go 1.{needed} or newer (https://go.dev/dl)"
    go = shutil.which("go") or shutil.which("/usr/local/go/bin/go") or skips.lacking(what)
    # Within a module, Go 1.21 and later can switch to the version that it requires.
    done = subprocess.run([go, "version"], cwd=SOURCE, capture_output=True, text=True, check=False)
    found = re.search(r"go1\.(\d+)", done.stdout)
    if not found or int(found[1]) < int(needed):
        skips.lacking(f"{what}: {(done.stdout or done.stderr).strip()}")
    return go


def build(source: Path, directory: Path, version: str = "3.5") -> str:
    """Build a package or a file into `directory`, and return the program's path. Skips the test without Go."""
    built = directory / "goclient"
    environment = {**os.environ, "CGO_ENABLED": "0", "GOGC": "400"}
    command = [compiler(), "build", *QUICK, "-o", built, source]
    with installs.locked("go"):  # concurrent builds would each compile the same packages
        subprocess.run(command, cwd=MODULES[version], env=environment, check=True)
    return str(built)
