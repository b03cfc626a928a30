"""The bundled parts that stay on one branch, which `make lock` never leaves. All others follow their newest version."""

from __future__ import annotations

from datetime import date
from typing import NamedTuple

from ops.release.places import GLIBC, PYTHON

OPENSSL = "3.5"
"""The branch with long-term support. The others get fixes for only about a year."""


class Branch(NamedTuple):
    """`package` is conda-forge's name, without a platform."""

    package: str
    version: str


BRANCHES = (Branch("python", PYTHON), Branch("openssl", OPENSSL), Branch("sysroot", ".".join(map(str, GLIBC))))
SUPPORT_ENDS = {
    Branch("python", "3.14"): date(2030, 10, 1),  # https://devguide.python.org/versions/
    Branch("openssl", "3.5"): date(2030, 4, 8),  # https://openssl-library.org/policies/releasestrat/
    Branch("sysroot", "2.28"): date(2029, 3, 1),  # the image's glibc is that of AlmaLinux 8
}
"""Until when each branch gets security fixes. The release check requires half a year more."""
