"""The tests of the edge, TLS and etcd's clients, once more on the nghttp2, OpenSSL and zlib that the packages bundle.

All other tests use the libraries of this machine and its Python, whose limits and defaults differ.
"""

from __future__ import annotations

import os
import re
import sys
import tarfile
from pathlib import Path

import pytest
import zmq

from tests import shipped_libraries, timing
from tests.system.harness.cluster import ROOT, Cluster
from tests.system.harness.packages import built
from tests.system.operations.pip_installs import run

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200)]  # the groups share the cores

GROUPS = {
    "edge": ("tests/native/test_edge*.py", "tests/gateway/test_client_port.py", "tests/gateway/test_certificates.py"),
    "tls": (
        "tests/native/test_tls*.py",
        "tests/native/test_zmtp_tls*.py",
        "tests/config/test_*tls.py",
        "tests/supervisor/monitoring/test_tls.py",
        "tests/kvorum/_connections/test_tls*.py",
    ),
    "tls-members": (
        "tests/system/security/test_tls.py",
        "tests/system/security/test_peer_tls.py",
        "tests/system/security/test_certificate_users.py",
        "tests/system/operations/test_tls_chains.py",
    ),
    "etcdctl": ("tests/system/realclients/test_etcdctl.py",),
    "clients": (
        "tests/system/realclients/test_go_client.py",
        "tests/system/realclients/test_python_clients.py",
        "tests/system/realclients/test_node_client.py",
        "tests/system/realclients/test_compression.py",
    ),
}
"""Patterns of test files. The groups run beside each other."""
MARKS = "not fuzz and not (soak and alone)"


@pytest.fixture
def libraries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder of the tarball's libraries. Each process that the test starts loads them."""
    folder = tmp_path / "lib"
    for name, value in shipped_libraries.unpack(built("dist"), folder).items():
        monkeypatch.setenv(name, value)
    return folder


def test_members_inherit_the_libraries(libraries: Path, tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster", nodes=1) as cluster:
        for process in ("raft", "apply", "watch", "gateway"):
            shipped_libraries.assert_loaded(cluster.pid(0, process), libraries)


def test_all_tests_use_the_shipped_libsodium_and_libzmq() -> None:
    """pyzmq's wheel has both, with a hash of the content in their names."""
    with tarfile.open(built("dist")) as archive:
        shipped = {Path(name).name for name in archive.getnames() if "/pyzmq.libs/" in name}
    installed = Path(zmq.__file__).parent.with_name("pyzmq.libs")
    assert any(name.startswith("libsodium") for name in shipped)
    assert shipped == set(os.listdir(installed))


@pytest.mark.usefixtures("libraries")
@pytest.mark.parametrize("group", GROUPS)
def test_group_passes(group: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    files: list[Path] = []
    for pattern in GROUPS[group]:
        found = sorted(ROOT.glob(pattern))
        assert found, pattern
        files += found
    command = [sys.executable, "-m", "pytest", "-p", shipped_libraries.__name__, f"--basetemp={tmp_path}/run"]
    printed = run(*command, "-m", MARKS, *files, cwd=ROOT, **{timing.ENFORCE: ""})
    if skipped := re.search(r"= skipped tests =+\n(.*)", printed):
        pytest.skip(skipped[1])
    passed = int(re.findall(r"(\d+) passed", printed)[-1])
    request.node.user_properties.append(("tests passed on the shipped libraries", passed))
