"""`kvorum node --check`."""

import io
import os
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from cluster.certificates import issuing
from cluster.cli import check
from cluster.cli.main import main
from cluster.config import curve, node
from cluster.config.settings import ConfigError
from cluster.datadir.data_dir import DataDir
from cluster.runtime import memory_limit
from tests.native.tls_cases import revocations
from tests.native.tls_chains import GUIDE, situations
from tests.native.tls_constraints import TABLE
from tests.system.harness.cluster import ROOT

NOW = time.time()
CA = issuing.make_ca("ca", NOW - 100 * issuing.DAY)
PAIRS = {
    "good": issuing.issue(CA, "n1", ["127.0.0.1"], now=NOW),
    "expired": issuing.issue(CA, "n1", ["127.0.0.1"], now=NOW - 50 * issuing.DAY, days=10),
    "elsewhere": issuing.issue(CA, "n2", ["10.0.0.2"], now=NOW),
    "foreign": issuing.issue(issuing.make_ca("other", NOW), "n1", ["127.0.0.1"], now=NOW),
    "client": issuing.issue(CA, "ada", now=NOW),
    "ca": CA,
}
SETTINGS = {
    "name": "n1",
    "data-dir": "data",
    "listen-peer-urls": "https://127.0.0.1:2380",
    "listen-client-urls": "https://127.0.0.1:2379",
    "advertise-client-urls": "https://127.0.0.1:2379",
    "cert-file": "good.pem",
    "key-file": "good.key",
    "trusted-ca-file": "ca.pem",
    "peer-cert-file": "good.pem",
    "peer-key-file": "good.key",
    "peer-trusted-ca-file": "ca.pem",
    "native-curve-secret-key": "cluster.key_secret",
    "native-curve-allowed-keys": "clients",
}


@pytest.fixture(autouse=True)
def _files(monkeypatch):
    with tempfile.TemporaryDirectory() as directory:  # other users cannot enter tmp_path
        os.chmod(directory, 0o755)
        monkeypatch.chdir(directory)
        for name, pair in PAIRS.items():
            Path(f"{name}.pem").write_bytes(pair.certificate)
            Path(f"{name}.key").write_bytes(pair.key)
        Path("cluster.key_secret").write_text(curve.generate()[1])
        os.mkdir("clients")
        yield


def checked(changes):
    before = {path: path.stat().st_ctime_ns for path in Path().rglob("*")}
    code = check.main(node.resolve(SETTINGS | changes), "", [])
    assert {path: path.stat().st_ctime_ns for path in Path().rglob("*")} == before
    return code


def peer(name):
    return {"peer-cert-file": f"{name}.pem", "peer-key-file": f"{name}.key"}


def test_the_command_starts_no_node(monkeypatch, capsys):
    monkeypatch.setattr("cluster.supervisor.process_manager.reset_signals", lambda: None)
    Path("kvorum.toml").write_text('name = "n1"\nlisten-client-urls = "https://127.0.0.1:2379"\nauto-tls = true\n')
    assert main(["node", "--check", "--config-file", "kvorum.toml"]) == 0
    assert capsys.readouterr().out == "the configuration of n1 is valid\n"
    assert not os.path.exists("n1.kvorum")
    assert main(["node", "--check", "--election-timeout=1"]) == 64


@pytest.mark.parametrize(
    ("locale", "code", "text"),
    [
        ("C", 64, "--name 'n\\xe9': the locale lacks one of these characters. Set LC_ALL=C.UTF-8"),
        ("C.UTF-8", 0, "the configuration of né is valid"),
    ],
)
def test_an_accent_in_the_name_needs_a_locale_that_has_it(locale, code, text):
    Path("kvorum.toml").write_bytes('name = "né"\ndata-dir = "data"\n'.encode())
    command = [sys.executable, "-m", "cluster.cli.main", "node", "--check", "--config-file", "kvorum.toml"]
    environment = os.environ | {"LC_ALL": locale, "PYTHONUTF8": "0", "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, env=environment, capture_output=True, encoding="utf-8")
    assert done.returncode == code
    assert text in done.stdout + done.stderr


@pytest.mark.parametrize(
    "setting",
    [
        {"data-dir": "é"},
        {"listen-client-urls": "unix://é:0"},
        {"log-outputs": "stderr,é.log"},
        {"auth-token": "jwt,pub-key=é.pem,sign-method=RS256"},
        {"initial-backup": "é.db"},
    ],
)
def test_a_path_inside_a_setting_must_fit_the_locale_too(monkeypatch, setting):
    monkeypatch.setattr(os, "fsencode", lambda path: os.fspath(path).encode("ascii"))
    with pytest.raises(ConfigError, match="the locale lacks"):
        node.resolve(SETTINGS | setting)


def test_a_path_that_the_locale_cannot_decode_is_printed_as_given(capfdbinary):
    assert main(["keygen", os.fsdecode(b"cl\xe9")]) == 0
    assert b"cl\xe9.key is public" in capfdbinary.readouterr().out


def test_a_locked_directory_and_a_port_in_use_are_no_errors(capsys):
    data = DataDir.open(node.resolve(SETTINGS))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert checked({"listen-metrics-urls": f"http://127.0.0.1:{listener.getsockname()[1]}"}) == 0
    data.close()
    assert "(--listen-metrics-urls)" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"key-file": "expired.key"}, "expired.key: key values mismatch"),
        ({"cert-file": "expired.pem", "key-file": "expired.key"}, "expired on"),
        ({"trusted-ca-file": "missing.pem"}, "missing.pem"),
        ({"client-crl-file": "good.key"}, "CRL"),
        ({"cert-file": "client.pem", "key-file": "client.key"}, "not valid for server use"),
        (peer("expired"), "expired on"),
        (peer("elsewhere"), "not valid for 127.0.0.1"),
        (peer("foreign"), "not signed by a CA in"),
        ({"peer-client-cert-file": "good.pem", "peer-client-key-file": "ca.key"}, "ca.key: key values mismatch"),
        ({"native-curve-secret-key": "good.key"}, "no valid key"),
        ({"native-curve-allowed-keys": "missing"}, "missing"),
        ({"auth-token": "jwt,sign-method=RS256,priv-key=good.key"}, "--auth-token"),
        ({"data-dir": "."}, "is not empty"),
        ({"wal-dir": "good.pem/wal"}, "not a directory"),
        ({"audit-log": "missing/audit.log"}, "--audit-log"),
        ({"log-outputs": "clients"}, "--log-outputs"),
        ({"listen-native-url": "tcp://192.0.2.1:2381"}, "Cannot assign requested address"),
        ({"listen-metrics-urls": "unix:///missing/socket"}, "directory does not exist"),
    ],
)
def test_a_fault_is_named(changes, reason, capsys):
    assert checked(changes) == 64
    assert reason in capsys.readouterr().err


def peer_chain(name):
    files = situations()[name][GUIDE].write(Path())
    return {"peer-cert-file": files["certificate"], "peer-key-file": files["key"], "peer-trusted-ca-file": files["ca"]}


@pytest.mark.parametrize("name", [name for name, chains in situations().items() if chains[GUIDE].accepted])
def test_a_chain_that_members_accept_is_valid(name, capsys):
    assert checked(peer_chain(name)) == 0
    assert "refuse" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("name", "changes", "reason"),
    [
        ("path length 0", {}, "path length constraint exceeded"),
        ("CA for mail", {}, "certificate purpose"),
        ("one CA", {"peer-cert-allowed-cn": "other"}, "common name"),
        ("one CA", {"peer-crl-file": "crl"}, "certificate revoked"),
        ("one CA", {"peer-trusted-ca-file": ""}, "unable to get local issuer certificate"),
    ],
)
def test_a_peer_certificate_that_members_would_refuse_is_a_warning(name, changes, reason, capsys):
    chain = situations()[name][GUIDE]
    Path("crl").write_bytes(revocations(chain.trusted[0], chain.presented[0].certificate.serial_number))
    assert checked(peer_chain(name) | changes) == 0
    (warning,) = (line for line in capsys.readouterr().err.splitlines() if "would refuse" in line)
    assert reason in warning


def test_a_common_name_outside_the_name_constraints_is_valid(capsys):
    files = TABLE["common name like a host"].chain("one").write(Path())
    own = {"peer-cert-file": files["certificate"], "peer-key-file": files["key"], "peer-trusted-ca-file": files["ca"]}
    assert checked(own) == 0
    assert "refuse" not in capsys.readouterr().err


@pytest.mark.parametrize(("name", "is_off"), [("client", False), ("foreign", True), ("missing", True)])
def test_a_refused_client_cert_file_is_a_warning(name, is_off, capsys):
    files = {"client-cert-file": f"{name}.pem", "client-key-file": f"{name}.key"}
    assert checked({"listen-client-http-urls": "http://127.0.0.1:8080"} | files) == 0
    assert ("the JSON API is off" in capsys.readouterr().err) == is_off


def test_the_next_key_of_a_rotation_is_checked(capsys):
    Path("cluster.key_secret.next").write_text(curve.generate()[0])
    assert checked({}) == 64
    assert "cluster.key_secret.next: it needs a secret key" in capsys.readouterr().err


@pytest.mark.integration
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("secret", ["good.key", "cluster.key_secret", "clients"])
def test_root_checks_with_the_rights_of_the_nodes_user(secret, capsys):
    os.mkdir("data")
    os.chown("data", 65534, -1)
    assert checked({}) == 0
    os.chmod(secret, 0o700)
    assert checked({}) == 64
    assert "Permission denied (for the node's user, nobody)" in capsys.readouterr().err
    assert os.geteuid() == 0


@pytest.mark.parametrize(
    ("changes", "warning"),
    [
        ({"quota-backend-bytes": str(9 << 30)}, "--quota-backend-bytes=9663676416 exceeds"),
        ({"max-request-bytes": str(11 << 20)}, "--max-request-bytes=11534336 exceeds"),
        ({"listen-peer-urls": "http://127.0.0.1:2380"}, "the other members send to this one WITHOUT encryption"),
        ({"bcrypt-cost": "0"}, "--bcrypt-cost 0"),
        ({"enable-log-rotation": "true", "log-outputs": "ca.pem/log"}, "cannot write"),
    ],
)
def test_the_warnings_of_a_start_are_printed(changes, warning, capsys):
    assert checked(changes) == 0
    assert f"kvorum: warning: {warning}" in capsys.readouterr().err


def test_a_shortage_of_memory_is_printed(monkeypatch, capsys):
    monkeypatch.setattr(memory_limit, "fit", lambda config: memory_limit.Limit(1 << 20, "a cgroup's"))
    assert checked({}) == 0
    assert "kvorum: warning: 1 MiB of memory" in capsys.readouterr().err


def test_output_escapes_a_character_that_the_locale_lacks(monkeypatch):
    output = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(output, encoding="ascii"))
    assert main(["keygen", "clé"]) == 0
    assert b"cl\\xe9.key is public" in output.getvalue()
