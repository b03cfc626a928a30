"""Containers that were set up for Bitnami's image of etcd. tests/cli/test_image.py has all the rules."""

import subprocess
import time

import pytest

from cluster.certificates import issuing
from tests import etcd_build
from tests.system.harness.image_podman import IMAGE, loaded

pytestmark = [pytest.mark.soak, pytest.mark.machine]

RUN, HEALTHCHECK = (f"/opt/bitnami/scripts/etcd/{name}.sh" for name in ("run", "healthcheck"))
PASSWORD = "correct-horse"


@pytest.fixture
def podman(tmp_path_factory):
    with loaded(tmp_path_factory) as found:
        yield found


def etcdctl(endpoint, *words):
    command = [etcd_build.program("etcdctl"), f"--endpoints={endpoint}", *words]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout


def start(podman, options, *command):
    """Returns the address of the healthy container `etcd`."""
    network = f"--network=ns:{podman.namespace(0)}"
    podman("run", "--detach", "--replace", "--name=etcd", network, *options, IMAGE, *command)
    podman.wait_for("etcd", HEALTHCHECK)
    return f"{podman.network.host(0)}:2379"


def refusal(endpoint, *words):
    with pytest.raises(subprocess.CalledProcessError) as failed:
        etcdctl(endpoint, *words)
    return failed.value.stderr


@pytest.mark.parametrize("command", [[], [RUN, "--log-level=debug"], ["etcd"]], ids=["default", "run.sh", "etcd"])
def test_a_root_password_closes_the_data_on_the_volume(podman, tmp_path, command):
    (tmp_path / "password").write_text(f"{PASSWORD}\n")
    volume = [f"--volume={tmp_path}:/bitnami"]
    etcdctl(start(podman, [*volume, "--env=ALLOW_NONE_AUTHENTICATION=yes"], *command), "put", "a", "b")
    podman.stop("etcd")
    assert (tmp_path / "etcd/data/member.json").exists()

    for variable in (f"ETCD_ROOT_PASSWORD={PASSWORD}", "ETCD_ROOT_PASSWORD_FILE=/bitnami/password"):
        endpoint = start(podman, [*volume, "--env=ALLOW_NONE_AUTHENTICATION=no", f"--env={variable}"], *command)
        assert "user name is empty" in refusal(endpoint, "put", "a", "c")
        assert etcdctl(endpoint, f"--user=root:{PASSWORD}", "get", "a") == "a\nb\n"
        processes = podman("top", "etcd", "hpid", "args").splitlines()[1:]
        children = [line.split()[0] for line in processes if "kvorum: " in line]
        assert len(children) >= 4
        for pid in children:
            with open(f"/proc/{pid}/environ") as environment:
                assert PASSWORD not in environment.read()
        assert PASSWORD not in "".join(processes) + podman.attempt("logs", "etcd").stderr
        etcdctl(endpoint, f"--user=root:{PASSWORD}", "auth", "disable")
        podman.stop("etcd")


def test_the_configuration_file_requires_certificates(podman, tmp_path):
    ca = issuing.make_ca("ca", time.time())
    pair = issuing.issue(ca, "node", [podman.network.host(0)], now=time.time())
    for name, content in {"ca.crt": ca.certificate, "tls.crt": pair.certificate, "tls.key": pair.key}.items():
        (tmp_path / name).write_bytes(content)
    conf = "/opt/bitnami/etcd/conf"
    (tmp_path / "etcd.yaml").write_text(
        "listen-client-urls: https://0.0.0.0:2379\nclient-transport-security:\n"
        f"  {{cert-file: {conf}/tls.crt, key-file: {conf}/tls.key, trusted-ca-file: {conf}/ca.crt}}\n"
    )
    endpoint = start(podman, [f"--volume={tmp_path}:{conf}"])
    keys = [f"--cacert={tmp_path}/ca.crt", f"--cert={tmp_path}/tls.crt", f"--key={tmp_path}/tls.key"]
    assert etcdctl(f"https://{endpoint}", *keys, "put", "a", "b") == "OK\n"
    refusal(endpoint, "--command-timeout=2s", "put", "a", "c")
    refusal(f"https://{endpoint}", keys[0], "--command-timeout=2s", "put", "a", "c")

    unused = podman.attempt("run", "--network=none", f"--volume={tmp_path}:{conf}", IMAGE, "etcd")
    assert (unused.returncode, "Set ETCD_CONFIG_FILE" in unused.stderr) == (64, True)


def test_only_the_first_start_restores_the_snapshot(podman, tmp_path):
    endpoint = start(podman, [])
    etcdctl(endpoint, "put", "a", "saved")
    etcdctl(endpoint, "snapshot", "save", f"{tmp_path}/s.db")
    podman.stop("etcd")
    (tmp_path / "cut.db").write_bytes((tmp_path / "s.db").read_bytes()[:5000])
    options = [f"--volume={tmp_path}:/init-snapshot:ro", "--volume=data:/bitnami/etcd"]
    options += ["--env=ETCD_START_FROM_SNAPSHOT=yes", "--env=ETCD_NAME=restored"]
    for name, code in {"missing.db": 64, "cut.db": 65}.items():
        failed = podman.attempt("run", "--network=none", *options, f"--env=ETCD_INIT_SNAPSHOT_FILENAME={name}", IMAGE)
        assert (failed.returncode, name in failed.stderr) == (code, True)

    options += ["--env=ETCD_INIT_SNAPSHOT_FILENAME=s.db", f"--env=ETCD_ROOT_PASSWORD={PASSWORD}"]
    for expected in ("saved", "later"):
        start(podman, options)
        assert etcdctl(endpoint, f"--user=root:{PASSWORD}", "get", "a") == f"a\n{expected}\n"
        etcdctl(endpoint, f"--user=root:{PASSWORD}", "put", "a", "later")
        podman.stop("etcd")


def test_the_health_check_fails_without_a_node(podman):
    assert podman.attempt("run", "--network=none", IMAGE, HEALTHCHECK).returncode == 1
