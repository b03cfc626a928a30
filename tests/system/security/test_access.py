"""With the same settings, kvorum admits no one whom etcd would refuse.

Each row of TABLE is a configuration, and what each credential gets at each port. A node with its default ports must
match the row, in a network namespace of its own. etcd must match the row's first part, and the second part lists what
kvorum's additions give.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest
from cryptography.x509 import ExtendedKeyUsageOID

from tests import etcd_build, skips
from tests.conftest import environment
from tests.support import etcds
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import ROOT

UNSHARE = ["unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
Access = dict[int, dict[str, str]]
"""By port and credential, the names of what is served."""

API = "grpc json metrics"
SIGNED = "alice", "elsewhere"
"""The CA's certificates: one for the client's address, and one for another host."""
TLS = *SIGNED, "anonymous", "foreign"
MUTUAL = {2379: dict.fromkeys(SIGNED, API)}
NATIVE = {2381: {"none": "calls"}, 2382: {"none": "watches"}, 2383: {"none": "broadcasts"}}
OPEN = NATIVE | {2384: {"none": "metrics status"}}

HTTPS = {"listen-client-urls": "https://127.0.0.1:2379", "cert-file": "{cert}", "key-file": "{key}"}
CA = HTTPS | {"trusted-ca-file": "{ca}"}
KUBEADM = CA | {"client-cert-auth": "true", "listen-metrics-urls": "http://127.0.0.1:2381"}
HTTP_URL = CA | {"listen-client-http-urls": "http://127.0.0.1:8080"}
GRPC_ONLY, HTTP_TOO = {2379: dict.fromkeys(SIGNED, "grpc")}, {2379: dict.fromkeys(SIGNED, "json metrics")}


class Row(NamedTuple):
    settings: dict[str, str]
    etcd: Access
    more: Access = {}  # noqa: RUF012
    source: str = "flags"


TABLE = {
    "kubeadm": Row(KUBEADM, MUTUAL | {2381: {"none": "metrics"}}),
    "variables": Row(KUBEADM, MUTUAL | {2381: {"none": "metrics"}}, source="variables"),
    "YAML": Row(CA, MUTUAL, source="YAML"),
    "defaults": Row({}, {2379: {"none": API}}, OPEN),
    "TLS without a CA": Row(HTTPS, {2379: dict.fromkeys(TLS, API)}, OPEN),
    "CA without client-cert-auth": Row(CA, MUTUAL),
    "system CAs": Row(HTTPS | {"client-cert-auth": "true"}, {}),
    "allowed hostname": Row(
        CA | {"client-cert-allowed-hostname": "10.9.9.9"},
        {2379: {"elsewhere": "grpc metrics"}},
        {2379: {"elsewhere": "json"}},
    ),
    "http and https": Row(
        CA | {"listen-client-urls": "https://127.0.0.1:2379,http://127.0.0.1:2378"},
        MUTUAL | {2378: {"none": API}},
        OPEN,
    ),
    "Unix socket": Row({"listen-client-urls": "unix://socket:0"}, {}),
    "Unix socket and https": Row(CA | {"listen-client-urls": "https://127.0.0.1:2379,unix://socket:0"}, MUTUAL),
    "metrics with TLS": Row(
        CA | {"listen-metrics-urls": "https://127.0.0.1:2381"},
        MUTUAL | {2381: {"alice": "metrics"}},
        {2381: {"alice": "status"}},
    ),
    "metrics on another address": Row(
        CA | {"listen-metrics-urls": "http://127.0.0.2:2381"}, MUTUAL | {2381: {"none": "metrics"}}
    ),
    "HTTP URL without JSON": Row(
        HTTP_URL | {"enable-grpc-gateway": "false"},
        GRPC_ONLY | {8080: {"none": "metrics"}},
        {2379: dict.fromkeys(SIGNED, "metrics")},
    ),
    "HTTP URL": Row(HTTP_URL, GRPC_ONLY | {8080: {"none": "json metrics"}}, HTTP_TOO),
    "HTTP URL and a certificate for servers": Row(
        HTTP_URL | {"cert-file": "{server_cert}", "key-file": "{server_key}"},
        GRPC_ONLY | {8080: {"none": "metrics"}},
        {2379: dict.fromkeys(SIGNED, "metrics")},
    ),
    "named native port": Row(CA | {"listen-native-url": "tcp://127.0.0.1:2381"}, MUTUAL, OPEN),
    "named watch port": Row(CA | {"listen-watch-url": "tcp://127.0.0.1:2390"}, MUTUAL),
    "insecure": Row(CA | {"insecure": "true"}, MUTUAL, OPEN),
}
NOT_IN_ETCD = "listen-native-url", "listen-watch-url", "insecure"


def flat(*parts: Access) -> set[tuple[int, str, str]]:
    return {
        (int(port), credential, what)
        for part in parts
        for port, by_credential in part.items()
        for credential, served in by_credential.items()
        for what in (served.split() if isinstance(served, str) else served)
    }


def survey(server: list[str], row: Row, directory: Path, *, is_kvorum: bool) -> dict:
    if subprocess.run([skips.program("unshare"), *UNSHARE[1:], "true"]).returncode:
        skips.lacking("the right to create namespaces")
    files, data_dir = TlsFiles(directory / "tls"), directory / "data"
    own = files.issue("127.0.0.1", "127.0.0.2", name="own")
    names = {"cert": own[0], "key": own[1], "ca": files.ca_file}
    names |= dict(zip(("server_cert", "server_key"), for_servers(files), strict=True))
    settings = {"data-dir": str(data_dir), "heartbeat-interval": "50", "election-timeout": "500"}
    settings |= {
        name: text.format(**names) for name, text in row.settings.items() if is_kvorum or name not in NOT_IN_ETCD
    }
    settings["advertise-client-urls"] = "http://127.0.0.1:2379"
    flags, variables = [f"--{name}={text}" for name, text in settings.items()], {}
    if row.source == "variables":
        flags, variables = [], {f"ETCD_{name.upper().replace('-', '_')}": text for name, text in settings.items()}
    elif row.source == "YAML":
        group = {name: settings.pop(name) for name in ("cert-file", "key-file", "trusted-ca-file")}
        numbers = {name: int(text) for name, text in settings.items() if text.isdecimal()}
        (directory / "etcd.yaml").write_text(json.dumps(settings | numbers | {"client-transport-security": group}))
        flags = [f"--config-file={directory / 'etcd.yaml'}"]
    spec = {
        "command": [*server, *flags],
        "environment": variables,
        "log": str(directory / "log"),
        "listeners": len(row.etcd),
        "data_dir": str(data_dir) if is_kvorum else "",
        "ca": files.ca_file,
        "credentials": {
            "none": None,
            "anonymous": [],
            "alice": files.issue("127.0.0.1", name="alice"),
            "elsewhere": files.issue("10.9.9.9", name="elsewhere"),
            "foreign": TlsFiles(directory / "foreign").issue("127.0.0.1", name="alice"),
        },
    }
    command = [*UNSHARE, sys.executable, "-m", "tests.system.security.access_probe", json.dumps(spec)]
    env = environment(PYTHONPATH=str(ROOT), XDG_RUNTIME_DIR=str(directory), GRPC_VERBOSITY="NONE")
    done = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr + (directory / "log").read_text()[-3000:]
    return json.loads(done.stdout)


def for_servers(files: TlsFiles) -> tuple[str, str]:
    """A certificate that is not valid for clients, and its key."""
    return files.issue_named("server", usage=ExtendedKeyUsageOID.SERVER_AUTH)


@pytest.mark.soak(except_for=["kubeadm", "insecure"])
@pytest.mark.parametrize("name", TABLE)
def test_kvorum(name: str, tmp_path: Path) -> None:
    row = TABLE[name]
    found = survey([sys.executable, "-m", "cluster.cli.main", "node"], row, tmp_path, is_kvorum=True)
    assert flat(*found["listeners"]) == flat(row.etcd, row.more)
    assert found["with files"] == "v"
    if flat(NATIVE) <= flat(row.more):
        assert found["without files"] == "v"
    else:
        assert "the node requires its key" in found["without files"]
        assert "the node requires its key" in found["health without files"]
        assert f"key={tmp_path}/data/kvorum-native.key" in found["without files"]
        assert (tmp_path / "data/kvorum-native.key").stat().st_mode & 0o777 == 0o600


@pytest.mark.soak
@pytest.mark.parametrize("name", TABLE)
def test_etcd(name: str, tmp_path: Path) -> None:
    row = TABLE[name]
    needs_3_7 = "listen-client-http-urls" in row.settings
    found = survey([etcd_build.program("etcd") if needs_3_7 else etcds.binary("etcd")], row, tmp_path, is_kvorum=False)
    assert flat(*found["listeners"]) == flat(row.etcd)


@pytest.mark.parametrize("name", [name for name, row in TABLE.items() if not {*NOT_IN_ETCD} & {*row.settings}])
def test_additions_admit_no_one_new(name: str) -> None:
    """Whoever gets something from kvorum's additions has access to etcd's keys."""
    row = TABLE[name]
    admitted = {credential for _, credential, what in flat(row.etcd) if what == "grpc"}
    admitted |= {"none"} if "anonymous" in admitted else set()
    assert {credential for _, credential, _ in flat(row.more)} <= admitted
