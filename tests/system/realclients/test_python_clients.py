"""The Python clients python-etcd3 and aetcd. The files python_*.py list what they do.

Each has its own environment, because python-etcd3 needs a very old protobuf.
"""

from __future__ import annotations

import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.conftest import environment
from tests.support import installs
from tests.support.tls_files import TlsFiles
from tests.system.harness.commands import etcdctl
from tests.system.harness.tls import etcd, kvorum
from tests.system.realclients.pairs import pair
from tests.system.realclients.requirements import NEEDS

SECONDS = 240.0


@pytest.mark.soak
@pytest.mark.parametrize(("client", "nodes"), [("python_etcd3", 1), *((client, 3) for client in NEEDS)])
def test_the_client_gets_the_same_results(tmp_path: Path, client: str, nodes: int) -> None:
    python, program = installs.python_with(client, NEEDS[client]), Path(__file__).parent / f"{client}.py"
    with pair(tmp_path, nodes) as both:
        compare([[python, program, *endpoints[0].split(":")] for endpoints in both])


@pytest.mark.soak
def test_python_etcd3_with_users_gets_the_same_results(tmp_path: Path) -> None:
    """Over TLS: without it, grpc sends no token."""
    python = installs.python_with("python_etcd3", NEEDS["python_etcd3"])
    program = Path(__file__).parent / "python_etcd3_users.py"
    files = TlsFiles(tmp_path / "files")
    tls = {"cert-file": files.certificate, "key-file": files.key}
    permissions = [("readwrite", "ada/"), ("readwrite", "/locks/"), ("read", "all/")]
    with kvorum(tmp_path, tls) as (_, port), etcd(tmp_path, tls) as other:
        for each in (port, other):
            for words in (
                *(f"role add {name}" for name in ("root", "ada")),
                *(f"user add --new-user-password=secret {name}" for name in ("root", "ada")),
                *(f"role grant-permission --prefix=true ada {kind} {prefix}" for kind, prefix in permissions),
                *(f"user grant-role {name} {name}" for name in ("root", "ada")),
                "auth enable",
            ):
                etcdctl(f"https://127.0.0.1:{each}", f"--cacert={files.ca_file}", *words.split(), check=True)
        compare([[python, program, str(each), files.ca_file] for each in (port, other)])


def compare(commands: list[list[str | Path]]) -> None:
    """Run the program at kvorum and at etcd."""

    def run(command: list[str | Path]) -> subprocess.CompletedProcess[str]:
        variables = environment(PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION="python")
        return subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, env=variables)

    with ThreadPoolExecutor(2) as pool:
        ours, theirs = pool.map(run, commands)
    assert (ours.returncode, theirs.returncode) == (0, 0), ours.stderr[-3000:] + theirs.stderr[-3000:]
    assert ours.stdout.splitlines() == theirs.stdout.splitlines(), ours.stderr[-2000:]
