"""Builds the Node and Java clients of a release, and combines its tests with the code of the working tree.

The release supplies what a user would have written: the tests with their fixtures, the drivers, the Node and Java
examples, the programs of its manual, and the dashboards in ops/. Its Node and Java tests stay as they were compiled for
its own clients.
"""

from __future__ import annotations

import fcntl
import shutil
from pathlib import Path

import kvorum
from tests import skips
from tests.bindings.programs import QUICK_JVM, ROOT, require, run
from tests.releases import trees
from tests.releases.old_tests.suites import RELEASES, WITH_CLIENTS

_OF_RELEASE = ("tests", "docs", "ops", "README.md", "pyproject.toml")
_OF_TODAY = ("kvorum", "cluster", "storage", "native", "build", "setup.py", "LICENSE", ".git")
_BINDINGS_OF_RELEASE = (
    "node/build/test",
    "node/build/driver",
    "node/examples",
    "java/target/test-classes",
    "java/examples",
)
MAVEN = {"MAVEN_OPTS": " ".join(QUICK_JVM)}


def clients(release: str) -> Path:
    """The tree of the release with its built clients. It is built once, and kept in build/release-clients/."""
    require("node")
    require("java")
    maven = [skips.program("mvn"), "-B", "-q", "package", "-DskipTests", "-Dcheckstyle.skip"]
    tree = ROOT / "build" / "release-clients" / RELEASES[release][:7]
    tree.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{tree}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not tree.exists():
            draft = Path(f"{tree}.draft")
            shutil.rmtree(draft, ignore_errors=True)
            trees.extract(RELEASES[release], draft)
            run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], draft / "bindings/node", 600)
            run(["npm", "run", "build"], draft / "bindings/node", 600)
            run(maven, draft / "bindings/java", 600, **MAVEN)
            draft.rename(tree)
    return tree


def all_clients() -> None:
    for release in WITH_CLIENTS:
        clients(release)


def stage(release: str, tree: Path) -> None:
    """Create `tree`, with the release's tests and today's Python code."""
    trees.extract(RELEASES[release], tree, *_OF_RELEASE)
    for name in _OF_TODAY:
        (tree / name).symlink_to(ROOT / name)
    page = _page(tree, "develop", "java.md")  # its Maven dependency selects the client under test
    page.write_text(page.read_text().replace(f"<version>{release}<", f"<version>{kvorum.__version__}<"))
    # Tests run its first program, and look up today's methods and errors in it.
    page = _page(tree, "internals", "protocol.md")
    todays = (ROOT / "docs/internals/protocol.md").read_text()
    page.write_text(page.read_text() + todays.replace("```python", "```text"))  # mypy reads a page as one program


def _page(tree: Path, folder: str, name: str) -> Path:
    """The manual has folders from 0.6.0 on."""
    page = tree / "docs" / folder / name
    return page if page.exists() else tree / "docs" / name


def add_todays_bindings(release: str, tree: Path) -> None:
    """The files are copied, because Node resolves the imports of a linked file from its target."""
    old, bindings = clients(release) / "bindings", tree / "bindings"
    shutil.copytree(ROOT / "bindings", bindings, ignore=shutil.ignore_patterns("node_modules", "surefire-reports"))
    (bindings / "node/node_modules").symlink_to(ROOT / "bindings/node/node_modules")
    for name in _BINDINGS_OF_RELEASE:
        shutil.rmtree(bindings / name)
        shutil.copytree(old / name, bindings / name)
