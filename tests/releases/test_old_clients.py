"""The newest release's Python, Node and Java clients pass its own conformance suite against today's server."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import kvorum
from tests import skips
from tests.bindings.programs import QUICK_JVM, require, run
from tests.conftest import environment
from tests.releases import trees
from tests.support import installs
from tests.system.harness.cluster import ROOT

PLUGIN = f"""
import json

import pytest


def pytest_sessionstart():
    from tests.system.harness.cluster import Cluster

    Cluster.command = lambda self, node, arguments: [*{trees.python(ROOT)!r}, "-m", "cluster.cli.main", *arguments]


@pytest.fixture(scope="session", autouse=True)
def old_client_and_todays_server(tmp_path_factory):
    import kvorum
    from tests.system.harness.cluster import Cluster

    with Cluster(tmp_path_factory.mktemp("version"), nodes=1) as cluster:
        server = json.loads(cluster.http(0, "/version")[1])["kvorum"]
    assert (kvorum.__version__, server) == {(trees.VERSIONS[trees.NEWEST], kvorum.__version__)!r}
"""
"""For the pytest of the release. Its clusters then run today's code."""
OF_PACKAGES = ("interface", "java_package", "node_package")
"""These tests of the release use no server of the suite."""


def release() -> Path:
    """The release's tree with its tests and its built clients. It is built once, and kept in build/."""

    def build(home):
        tree = home / "tree"
        shutil.rmtree(tree, ignore_errors=True)
        shutil.copytree(trees.built(trees.NEWEST), tree)
        trees.extract(trees.NEWEST, tree, "tests")
        run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], tree / "bindings/node", 600)
        run(["npm", "run", "build"], tree / "bindings/node", 600)
        maven = [skips.program("mvn"), "-B", "-q", "package", "-DskipTests", "-Dcheckstyle.skip"]
        maven.append("-Dmaven.compiler.release=17")  # today's JDK cannot build it for its own, older target
        run(maven, tree / "bindings/java", 600, MAVEN_OPTS=" ".join(QUICK_JVM))

    require("node")
    require("java")
    return installs.kept("release-clients", trees.NEWEST, build) / "tree"


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_old_clients_with_todays_server(tmp_path):
    tree = release()
    (tmp_path / "todays_server.py").write_text(PLUGIN)
    variables = {name: text for name, text in environment().items() if not name.startswith("PYTEST_")}
    variables |= {"PYTHONPATH": f"{tree}:{tmp_path}", "CI": "true"}  # in CI, a skipped test fails
    ignored = [f"--ignore=tests/bindings/test_{name}.py" for name in OF_PACKAGES]
    command = [sys.executable, "-m", "pytest", "-p", "todays_server", "--tb=short", *ignored, "tests/bindings"]
    subprocess.run(command, cwd=tree, env=variables, stdin=subprocess.DEVNULL, check=True)
