"""Finds the file for the option PACKAGE of `make deploy`, which names the release to install, if its value is
FILE@sha256:CHECKSUM, or `previous` for the package before the last change.

The secrets directory records the previous package's checksum, and where the packages of earlier runs were. The file is
searched there by its content, because names are reused: release 0.3.0 called every package kvorum.deb.
"""

from __future__ import annotations

import dataclasses
import hashlib
import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from cluster.deploy import codec
from cluster.deploy.facts import Facts
from cluster.deploy.inventory import Package
from cluster.deploy.steps import Refusal

FILE = "packages.json"
PATHS_MAX = 10


@dataclass(frozen=True)
class History:
    """The content of packages.json.

    `previous` is the checksum of the package that was replaced by the package `wanted`. `paths` has the places of the
    packages of recent runs, newest first.
    """

    previous: str = ""
    wanted: str = ""
    paths: tuple[str, ...] = ()

    def after(self, package: Package, facts: Mapping[str, Facts]) -> History:
        """The history after a run that installs `package`. Of the other packages that members have, the most common
        becomes `previous`. A second attempt at a failed upgrade keeps `previous`."""
        others = [
            observed.package
            for observed in facts.values()
            if observed.data and observed.package not in ("", package.checksum)
        ]
        is_settled = bool(self.previous) and package.checksum == self.wanted  # by an earlier round
        previous = self.previous
        if others and not is_settled and previous not in others:
            previous = max(others, key=others.count)  # what most members have
        return History(previous, package.checksum, tuple(dict.fromkeys((package.path, *self.paths)))[:PATHS_MAX])

    def find(self, checksum: str, *others: str) -> str:
        """The path of the package with this checksum, or "". It is searched at `others` and at the recorded paths, and
        then among the packages in their directories."""
        if not checksum:
            return ""
        paths = (*others, *self.paths)
        beside = [str(neighbour) for path in paths for neighbour in sorted(Path(path).parent.glob("kvorum*"))]
        for path in dict.fromkeys((*paths, *(name for name in beside if name.endswith((".deb", ".tar.gz"))))):
            if os.path.isfile(path) and os.access(path, os.R_OK):
                with open(path, "rb") as file:
                    if hashlib.file_digest(file, "sha256").hexdigest() == checksum:
                        return path
        return ""

    def require(self) -> str:
        """The path of the previous package. Raises Refusal."""
        if path := self.find(self.previous):
            return path
        if not self.previous:
            raise Refusal("PACKAGE=previous: no change of package is recorded, so name the file")
        raise Refusal(f"PACKAGE=previous: the file with the SHA-256 {self.previous} is not where it was, so name it")

    def files(self) -> dict[str, str]:
        return {FILE: json.dumps(dataclasses.asdict(self), indent=2) + "\n"}


def load(secrets: Mapping[str, str]) -> History:
    """The History in the secrets directory. Raises Refusal if its file is damaged."""
    try:
        return codec.decode(History, json.loads(secrets.get(FILE, "{}")))
    except ValueError as error:
        raise Refusal(f"{FILE} in the secrets directory is damaged ({error}): delete it") from error
