"""The releases whose tests run, and the suites into which their test files are divided. Paths are below tests/."""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path

from tests.releases import trees

RELEASES = {version: commit for commit, version in trees.VERSIONS.items() if commit != trees.BEFORE_FORMAT_6}
"""The commits of 0.3.0 and the later releases."""
SUCCESSORS = dict(pairwise(RELEASES))
WITH_CLIENTS = ("0.3.0", *list(RELEASES)[-2:])
"""The releases whose clients are built: the oldest, and the two newest."""


def _files(folder: str, names: str) -> tuple[str, ...]:
    return tuple(f"{folder}/test_{name}" for name in names.split())


SUITES = {
    "conformance": ("bindings/",),
    "conformance-faults": _files("bindings", "faults reconnects stalls"),
    "python-recipes": _files("system/client", "aiorecipes examples holders lock_owners recipe"),
    "python-cluster": ("system/client/",),
    "python-units": ("client/",),
    "packages": _files("bindings", "interface java_package node_package"),
    "commands-ctl": ("client/test_ctl", "system/client/test_kvorumctl"),
    "commands-node": ("cli/", *_files("system/operations", "callers cli export health starts_like_etcd")),
    "commands-data": _files("system/operations", "backup_run etcdutl_restore from_etcd restore snapshot"),
    "slow-links": ("system/client/test_slow_links",),
}
"""A file belongs to the suite that lists its longest prefix."""
ALONE = ("slow-links",)
CONFORMANCE = ("conformance", "conformance-faults")
OF_CLIENTS = (*CONFORMANCE, "packages")
"""These suites need the release's built drivers and examples. They run even if unchanged, for the releases
WITH_CLIENTS."""

SAMPLED = (
    *_files("bindings", "faults"),
    *_files("client", "runtime"),
    *_files("system/client", "aiorecipes holders recipes"),
    *_files("system/operations", "snapshot"),
)
"""Their further cases take minutes. If the release's `make test` ran some cases of a test, only those run."""
ON_ALL_ROUTES = _files("bindings", "calls client_urls recipes security")
"""The other conformance tests of a release run only on the native route. Today's versions of them run on all."""


def files_of(suite: str, tree: Path) -> list[str]:
    owners = {prefix: name for name, prefixes in SUITES.items() for prefix in prefixes} | {"": None}
    files = sorted(path.relative_to(tree / "tests").as_posix() for path in tree.glob("tests/**/test_*.py"))
    return [file for file in files if owners[max(filter(file.startswith, owners), key=len)] == suite]
