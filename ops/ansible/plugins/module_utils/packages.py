"""Installs kvorum from an archive or a Debian package, and reports which one is installed."""

from __future__ import annotations

import contextlib
import glob
import hashlib
import json
import os
import shutil
import tarfile
import time
from collections.abc import Iterator, Sequence
from typing import Any

from ansible_collections.kvorum.cluster.plugins.module_utils.system import BIN, Failure, attempt, read, run, write

Json = dict[str, Any]
_RECORD = "/var/lib/kvorum-deploy/package"
"""The checksums of the package that the playbook has installed, and of the description of its release."""
_UNPACKED = "/opt/.kvorum-deploy"
_OLD_LAYOUT = "/opt/kvorum/pyvenv.cfg"


def installed() -> Json:
    """`package` is empty unless the playbook has installed the selected release completely."""
    description = _description(f"{BIN}/kvorum")
    release = json.loads(description or "{}")
    package, _, recorded = (read(_RECORD) or "").strip().partition(" ")
    return {
        "version": release.get("version", ""),
        "package": package if release and recorded == _checksum(description) else "",
        "formats": release.get("formats", {}),
        "has_old_layout": os.path.exists(_OLD_LAYOUT),
    }


def release_of(pid: int) -> str:
    """The version of kvorum that a process runs, or "" if there is no such process of kvorum."""
    program = f"/proc/{pid}/exe"
    try:
        if os.readlink(program).startswith("/usr/bin/python3"):  # later releases have their own Python
            return "0.3.0 or earlier"
        return str(json.loads(_description(program) or "{}").get("version", ""))
    except (FileNotFoundError, ProcessLookupError):
        return ""


def _description(program: str) -> str:
    """The content of release.json in the release to which `program` belongs, or ""."""
    return read(os.path.dirname(os.path.realpath(program)) + "/../release.json") or ""


def _checksum(description: str) -> str:
    """It changes when another release is installed by hand."""
    return hashlib.sha256(description.encode()).hexdigest()


class Unpacked:
    """A package that is not installed yet. `program` is the command line of its `kvorum`."""

    def __init__(self, request: Json) -> None:
        self._request, self._path = request, request["file"]
        if tarfile.is_tarfile(self._path):
            with tarfile.open(self._path) as archive:
                archive.extraction_filter = lambda entry, _: entry  # its programs run as root anyway
                archive.extractall(_UNPACKED)
            (tree,) = glob.glob(f"{_UNPACKED}/*")
            self._command = [f"{tree}/install"]
        else:
            run("dpkg-deb", "--extract", self._path, _UNPACKED)
            tree = f"{_UNPACKED}/usr/lib/kvorum"
            self._command = ["dpkg", "--force-confold", "--install", self._path]
        self.program = [f"{tree}/bin/kvorum"]

    def install(self) -> None:
        """The record is removed first and written last, so an interrupted installation is repeated."""
        write(_RECORD, None)
        deadline = time.monotonic() + self._request["wait_seconds"]
        while (done := attempt(*self._command, KVORUM_RESTART="no")).returncode:
            if "lock" not in done.stderr or time.monotonic() > deadline:  # unattended upgrades hold dpkg's lock
                raise Failure(f"the installation has failed: {done.stderr[-2000:].strip()}")
            time.sleep(1)
        description = _description(f"{BIN}/kvorum")
        write(_RECORD, f"{self._request['checksum']} {_checksum(description)}\n")


@contextlib.contextmanager
def unpacked(request: Json) -> Iterator[Unpacked]:
    if run("sha256sum", request["file"]).split()[0] != request["checksum"]:
        raise Failure("the package has changed since the run began")
    shutil.rmtree(_UNPACKED, ignore_errors=True)
    try:
        yield Unpacked(request)
    except (tarfile.TarError, EOFError) as error:
        raise Failure(f"the archive is damaged: {error}") from error
    finally:
        shutil.rmtree(_UNPACKED, ignore_errors=True)


def install_from_debian(packages: Sequence[str], wait_seconds: int) -> None:
    apt = ("apt-get", "-qq", "-y", "-o", f"DPkg::Lock::Timeout={wait_seconds}")
    install = (*apt, "-o", "Dpkg::Options::=--force-confold", "install", "--no-install-recommends", *packages)
    if attempt(*install).returncode:  # the lists may be outdated, or an installation was interrupted
        attempt("dpkg", "--force-confold", "--configure", *packages)
        run(*apt, "update")
        run(*install)
