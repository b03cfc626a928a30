"""The client's wheel, installed alone in a new environment, runs its examples on etcd 3.7 with mutual TLS."""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest

from tests import etcd_build
from tests.conftest import environment
from tests.support import etcds
from tests.support.tls_files import TlsFiles
from tests.system.client.examples import TOLD
from tests.system.harness import tls
from tests.system.harness.cluster import ROOT

pytestmark = pytest.mark.soak


def run(*command):
    """Outside the clone, so that only the installed package can be imported."""
    variables = {name: value for name, value in environment().items() if name != "PYTHONPATH"}
    done = subprocess.run(command, cwd="/", env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]
    return done


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    home = tmp_path_factory.mktemp("wheel")
    built = shutil.ignore_patterns(".*", "build", "bin", "node_modules", "target", "compiled", "__pycache__")
    shutil.copytree(ROOT, home / "clone", ignore=built)
    run(sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", home, home / "clone/ops/client")
    shutil.rmtree(home / "clone")
    (wheel,) = home.glob("kvorum-*-py3-none-any.whl")
    run(sys.executable, "-m", "venv", "--without-pip", home / "venv")
    python = home / "venv/bin/python"
    run(sys.executable, "-m", "pip", "--python", python, "install", "--no-compile", wheel)
    return python


@pytest.fixture(scope="module")
def arguments(tmp_path_factory):
    home = tmp_path_factory.mktemp("etcd")
    files = TlsFiles(home / "files")
    certificate, key = files.issue("ada", name="ada")
    with etcds.etcd(home, settings=tls.mutual(files), scheme="https", program=etcd_build.program("etcd")) as running:
        yield f"https://{running.endpoints[0]}", f"--cacert={files.ca_file}", f"--cert={certificate}", f"--key={key}"


def test_the_environment_has_neither_the_server_nor_grpcio(python):
    program = "from importlib.util import find_spec; print(*map(find_spec, ('cluster', 'kvorum_server', 'grpc')))"
    assert run(python, "-c", program).stdout == "None None None\n"


@pytest.mark.parametrize("name", TOLD)
def test_an_example_runs(python, arguments, name):
    done = run(python, "-m", f"kvorum.examples.{name}", *arguments)
    assert (done.stdout, done.stderr) == (TOLD[name], "")
