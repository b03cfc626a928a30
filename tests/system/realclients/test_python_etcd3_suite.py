"""python-etcd3's own tests from its release on PyPI, on kvorum and on etcd. Tests that pass on etcd must pass on
kvorum.

    the release's tests/ --> etcdctl           etcd 3.5's, in the PATH; the environment has its endpoint
                         --> pgrep             a replacement that prints the processes to stop and to continue
                         --> etcd3.client()    with the address of the cluster instead of etcd's usual one (`HERE`)

The tests expect a cluster of three members called pifpaf at etcd's port on this machine. Only these replacements are
our own. Each test uses a few random texts, the same for both.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import xml.etree.ElementTree as ET
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.conftest import environment
from tests.support import installs
from tests.support.etcds import binary
from tests.system.harness.cluster import Cluster
from tests.system.realclients.pairs import NODES, etcd
from tests.system.realclients.requirements import NEEDS
from tests.timing import HANG_SECONDS

RELEASE = "0.12.0"
SECONDS = 16 * HANG_SECONDS
"""On an idle machine it takes 80 s, mostly in sleeps."""

FAIL_AT_ETCD = {"TestClient::test_user_pwd_auth": "it names a module that isn't there"}
"""Tests that fail on etcd, with the reason. They also fail on kvorum, and no other test may fail."""
HERE = """
import functools
import os

import etcd3
import hypothesis

host, port = os.environ["ETCDCTL_ENDPOINTS"].split(":")
etcd3.client = functools.partial(etcd3.client, host=host, port=int(port))
few = hypothesis.settings(
    max_examples=5, derandomize=True, deadline=None, suppress_health_check=list(hypothesis.HealthCheck)
)


def pytest_collection_modifyitems(items):
    for item in items:
        if hypothesis.is_hypothesis_test(item.obj):
            few(item.function)
"""
"""A pytest plugin, because the tests call etcd3.client() without an address and do not set the number of random
texts."""


class Run(NamedTuple):
    outcomes: dict[str, str]
    printed: str


@pytest.fixture(scope="module")
def suite() -> tuple[str, Path]:
    """A Python interpreter with the needed packages, and the folder of the release."""
    python = installs.python_with("python_etcd3_with_pytest", [*NEEDS["python_etcd3"], "pytest", "mock", "hypothesis"])

    def download(home: Path) -> None:
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps"]
        subprocess.run([*pip, f"etcd3=={RELEASE}", "-d", home], check=True, timeout=installs.SECONDS)
        shutil.unpack_archive(home / f"etcd3-{RELEASE}.tar.gz", home)

    return python, installs.kept("python_etcd3_release", RELEASE, download) / f"etcd3-{RELEASE}"


def run(suite: tuple[str, Path], directory: Path, endpoint: str, pids: list[int]) -> Run:
    """Run the tests on one cluster. Without the processes `pids` it has no quorum."""
    python, release = suite
    directory.mkdir()
    (directory / "etcdctl").symlink_to(binary("etcdctl"))
    (directory / "pgrep").write_text("#!/bin/sh\necho " + "\necho ".join(map(str, pids)) + "\n")
    (directory / "pgrep").chmod(0o755)
    (directory / "here.py").write_text(HERE)
    (directory / "pytest.ini").write_text("[pytest]\n")  # not the one of the folders above
    command = [python, "-m", "pytest", "-q", "--tb=short", "-p", "here", "-p", "no:cacheprovider", "-W", "ignore"]
    command += [f"--config-file={directory}/pytest.ini", f"--rootdir={release}"]
    ran = subprocess.run(
        [*command, f"--junitxml={directory}/report.xml", "tests"],
        cwd=release,
        capture_output=True,
        text=True,
        timeout=SECONDS,
        env=environment(
            PATH=f"{directory}:{os.environ['PATH']}",
            PYTHONPATH=str(directory),
            ETCDCTL_ENDPOINTS=endpoint,
            TEST_ETCD_VERSION="v3.5.1",
            PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION="python",
        ),
    )
    assert (directory / "report.xml").exists(), ran.stdout + ran.stderr
    cases = ET.parse(directory / "report.xml").iter("testcase")
    outcomes = {
        f"{str(case.get('classname')).rpartition('.')[2]}::{case.get('name')}": case[0].tag if len(case) else "passed"
        for case in cases
    }
    return Run(outcomes, ran.stdout + ran.stderr)


@pytest.mark.soak
def test_its_tests_pass_as_on_etcd(tmp_path: Path, suite: tuple[str, Path]) -> None:
    cluster = Cluster(tmp_path / "kvorum", NODES)
    cluster.places = [place._replace(name=f"pifpaf{number}") for number, place in enumerate(cluster.places, 1)]
    with etcd(tmp_path / "etcd", "pifpaf") as theirs, cluster as ours:
        pids = [pid for node in range(1, NODES) for pid in ours.pids(node).values()]
        with ThreadPoolExecutor(2) as pool:
            mine = pool.submit(run, suite, tmp_path / "mine", ours.gateway(0), pids)
            real = pool.submit(run, suite, tmp_path / "real", theirs.endpoints[0], theirs.pids[1:])
    failed = {name for name, outcome in real.result().outcomes.items() if outcome != "passed"}
    assert failed == set(FAIL_AT_ETCD), real.result().printed[-6000:]
    assert mine.result().outcomes == real.result().outcomes, mine.result().printed[-6000:]
