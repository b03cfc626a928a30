"""Installs kvorum from an archive or a Debian package, and reports which one is installed."""

from __future__ import annotations

import contextlib
import glob
import hashlib
import json
import os
import re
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


def installed() -> Json:
    """`package` is empty unless the playbook has installed the selected release completely."""
    version, description = _selected()
    formats = json.loads(_description() or "{}").get("formats", {})
    package, _, recorded = (read(_RECORD) or "").strip().partition(" ")
    return {"version": version, "package": package if version and recorded == description else "", "formats": formats}


def _description() -> str | None:
    text: str | None = read(os.path.dirname(os.path.realpath(f"{BIN}/kvorum")) + "/../release.json")
    return text


def _selected() -> tuple[str, str]:
    """The version, and a checksum that changes when another release is installed by hand."""
    text = _description()
    if text:
        version = json.loads(text)["version"]
    else:  # releases up to 0.3.0
        state, _, version = attempt("dpkg-query", "-Wf=${db:Status-Status} ${Version}", "kvorum").stdout.partition(" ")
        version = version if os.path.exists(f"{BIN}/kvorum") else ""
        text = read("/var/lib/dpkg/info/kvorum.md5sums") if state == "installed" else ""
    return version, hashlib.sha256((text or "").encode()).hexdigest()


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
        if not os.path.isdir(tree):  # releases up to 0.3.0 use the host's Python and libraries
            self.program = [f"{_UNPACKED}{BIN}/python", "-I", f"{_UNPACKED}{BIN}/kvorum"]
            names = re.findall(r"(?:^|,)\s*([^\s,|(]+)", run("dpkg-deb", "--field", self._path, "Depends"))
            if missing := [name for name in names if not _is_installed(name)]:
                install_from_debian(missing, request["wait_seconds"])

    def install(self) -> None:
        """The record is removed first and written last, so an interrupted installation is repeated."""
        write(_RECORD, None)
        deadline = time.monotonic() + self._request["wait_seconds"]
        while (done := attempt(*self._command, KVORUM_RESTART="no")).returncode:
            if "lock" not in done.stderr or time.monotonic() > deadline:  # unattended upgrades hold dpkg's lock
                raise Failure(f"the installation has failed: {done.stderr[-2000:].strip()}")
            time.sleep(1)
        write(_RECORD, f"{self._request['checksum']} {_selected()[1]}\n")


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


def _is_installed(package: str) -> bool:
    return "installed" in str(attempt("dpkg-query", "-Wf=${db:Status-Status} ", package).stdout).split()


def install_from_debian(packages: Sequence[str], wait_seconds: int) -> None:
    apt = ("apt-get", "-qq", "-y", "-o", f"DPkg::Lock::Timeout={wait_seconds}")
    install = (*apt, "-o", "Dpkg::Options::=--force-confold", "install", "--no-install-recommends", *packages)
    if attempt(*install).returncode:  # the lists may be outdated, or an installation was interrupted
        attempt("dpkg", "--force-confold", "--configure", *packages)
        run(*apt, "update")
        run(*install)
