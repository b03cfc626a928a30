"""Reads what an archive or a Debian package says about its release (ops/release/tree.py)."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
import tarfile
from itertools import islice
from typing import Any

from cluster.deploy import upgrades
from cluster.deploy.inventory import Package
from cluster.deploy.steps import Refusal

_DESCRIPTION = "release.json"
_DEBIAN_MAGIC = b"!<arch>\n"


def inspect(path: str) -> Package:
    """Describe the archive or Debian package at `path`. Raises Refusal and OSError."""
    path = os.path.expanduser(path)
    with open(path, "rb") as file:
        is_debian = file.read(len(_DEBIAN_MAGIC)) == _DEBIAN_MAGIC
        file.seek(0)
        checksum = hashlib.file_digest(file, "sha256").hexdigest()
    try:
        release = _of_debian_package(path) if is_debian else _of_archive(path)
        programs = ("dpkg",) if is_debian else ()
        return Package(
            path, checksum, release["version"], release["architecture"], release["glibc"], programs, release["formats"]
        )
    except (tarfile.TarError, EOFError, ValueError, KeyError) as error:
        raise Refusal(f"{path} is neither the archive of `make dist` nor the package of `make deb`") from error


def _of_archive(path: str) -> Any:
    with tarfile.open(path) as archive:
        for entry in islice(archive, 20):  # ops/release/tarball.py puts shallow files first
            if entry.name.partition("/")[2] == _DESCRIPTION and (file := archive.extractfile(entry)):
                return json.load(file)
    raise KeyError(_DESCRIPTION)


def _of_debian_package(path: str) -> Any:
    if not shutil.which("dpkg-deb"):
        raise Refusal(f"this machine needs dpkg-deb to read {path}; the archive of `make dist` does not")

    def output(*arguments: str) -> str:
        return subprocess.run(["dpkg-deb", *arguments], capture_output=True, text=True, check=False).stdout

    name, version = output("--show", "--showformat=${Package} ${Version}", path).split(" ")
    if name != "kvorum":
        raise ValueError(name)
    upgrades.check_package(version)  # the oldest packages have no description
    return json.loads(output("--info", path, _DESCRIPTION))
