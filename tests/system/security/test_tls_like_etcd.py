"""etcd 3.7 gives the verdicts that tests/native/tls_cases.py expects of kvorum."""

from __future__ import annotations

import http.client
import json
from pathlib import Path

import pytest

from tests import etcd_build
from tests.conftest import PortBlock
from tests.native import tls_cases
from tests.native.tls_cases import cases
from tests.support import tls_files
from tests.support.children import Child
from tests.system.harness.cluster import eventually

pytestmark = pytest.mark.soak

KEYS = {"certificate": "cert-file", "key": "key-file", "ca": "trusted-ca-file"}
LISTS = {"hosts": "allowed-hostname", "name": "allowed-cn"}


def responds(connection: http.client.HTTPConnection) -> bool:
    try:
        connection.request("GET", "/health")
        return connection.getresponse().status == 200
    except OSError:
        return False
    finally:
        connection.close()


@pytest.mark.parametrize("name", cases())
def test_etcds_verdict(name: str, tmp_path: Path, ports: PortBlock) -> None:
    inputs = [__file__, tls_cases.__file__, tls_files.__file__]
    etcd_build.check_once(f"tls {name}", inputs, lambda: check_verdict(name, tmp_path, ports))


def check_verdict(name: str, tmp_path: Path, ports: PortBlock) -> None:
    case = cases()[name]
    fields = case.write(tmp_path)
    client, peer, metrics = (f"127.0.0.1:{ports.base + offset}" for offset in range(3))
    security = {key: fields[field] for field, key in KEYS.items()}
    lists = {key: fields[field].split(",") for field, key in LISTS.items() if field in fields}
    settings = {
        "data-dir": str(tmp_path / "data"),
        "listen-client-urls": f"https://{client}",
        "advertise-client-urls": f"https://{client}",
        "listen-peer-urls": f"http://{peer}",
        "listen-metrics-urls": f"http://{metrics}",
        "heartbeat-interval": 10,
        "election-timeout": 50,
    }
    if case.name:  # only a file can set common names, and only a flag a CRL
        (tmp_path / "etcd.json").write_text(json.dumps(settings | {"client-transport-security": security | lists}))
        flags = [f"--config-file={tmp_path}/etcd.json"]
    else:
        more = {"client-crl-file": fields.get("crl"), "client-cert-allowed-hostname": case.hosts}
        flags = [f"--{key}={value}" for key, value in (settings | security | more).items() if value]
    with Child([etcd_build.program("etcd"), *flags]) as etcd:
        try:
            eventually(lambda: responds(http.client.HTTPConnection(metrics, timeout=30)), what="etcd")
            secure = http.client.HTTPSConnection(client, timeout=30, context=case.context(tmp_path))
            assert responds(secure) == case.accepted
        finally:
            etcd.kill()
