"""Docker Compose runs ops/compose.yaml on Podman. The published ports are in a network namespace of the test's own."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests import etcd_build, skips
from tests.support import conda, installs, manual
from tests.system.harness.cluster import ROOT, eventually
from tests.system.harness.image_podman import loaded
from tests.timing import HANG_SECONDS

pytestmark = [pytest.mark.soak, pytest.mark.machine]
SECTION = "Run three members with Compose"
PACKAGE = "docker-compose=5.5"
PREFIX = "docker compose -f ops/compose.yaml "
MEMBERS = ("kvorum1", "kvorum2", "kvorum3")
NAME_SERVERS = (Path("/usr/lib/cni/dnsname"), Path("/usr/lib/podman/aardvark-dns"))


def install(home):
    if not conda.available():
        skips.lacking("micromamba, which installs Docker Compose")
    shutil.rmtree(home / "env", ignore_errors=True)
    try:
        conda.create(home / "env", PACKAGE)
    except conda.Unavailable as failure:
        skips.lacking(f"Docker Compose from conda-forge: {failure}")


def output(command, environment=None):
    return subprocess.check_output(
        command, cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, text=True, timeout=4 * HANG_SECONDS
    )


@pytest.fixture
def podman(tmp_path_factory):
    if not any(path.exists() for path in NAME_SERVERS):
        skips.lacking("a name server for Podman's networks")
    with loaded(tmp_path_factory) as podman:
        yield podman


@pytest.fixture
def compose(podman, tmp_path):
    program = installs.kept("compose", PACKAGE, install) / "env/bin/docker-compose"
    with podman.docker_api() as address:
        environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "DOCKER_HOST": address}

        def run(line):
            return output([program, "-f", "ops/compose.yaml", *shlex.split(line.removeprefix(PREFIX))], environment)

        yield run
        print(run("logs --tail=30"))


def wait_until_healthy(podman):
    """Podman schedules health checks only under systemd, so the test runs them."""

    def is_healthy(member):
        return podman.attempt("healthcheck", "run", f"kvorum-{member}-1").returncode == 0

    eventually(lambda: all(map(is_healthy, MEMBERS)), timeout=4 * HANG_SECONDS, what="all members are healthy")


def test_the_cluster_survives_a_stop_and_keeps_its_data(podman, compose):
    client_ports, native_ports = re.findall(r"`(127\.0\.0\.1:.+?)`", manual.section(SECTION))

    def on_host(program, endpoints, *words):
        timeouts = [f"--dial-timeout={HANG_SECONDS}s", f"--command-timeout={HANG_SECONDS}s"]
        return output([*podman.network.inside(3), program, f"--endpoints={endpoints}", *timeouts, *words])

    up, put = manual.commands(SECTION)
    compose(up)
    assert compose(put) == "OK\n"
    wait_until_healthy(podman)

    compose("stop kvorum1")
    assert podman("inspect", "--format={{.State.ExitCode}}", "kvorum-kvorum1-1") == "0\n"
    assert on_host(Path(sys.executable).with_name("kvorumctl"), native_ports, "put", "members", "two") == "OK\n"

    compose("down")
    assert podman("ps", "--all", "--quiet") == ""
    podman("volume", "rm", "kvorum_data3")
    compose(up)
    wait_until_healthy(podman)
    for endpoint in client_ports.split(","):
        keys = on_host(etcd_build.program("etcdctl"), endpoint, "get", "", "--prefix")
        assert keys == "greeting\nhello\nmembers\ntwo\n"
