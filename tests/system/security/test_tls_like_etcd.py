"""etcd 3.7 gives the verdicts that tests/native/tls_cases.py, tls_chains.py and tls_constraints.py expect of kvorum."""

from __future__ import annotations

import http.client
import json
import socket
import ssl
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests import etcd_build
from tests.conftest import PortBlock
from tests.native import tls_cases, tls_chains, tls_constraints
from tests.native.tls_cases import cases
from tests.native.tls_chains import Chain, situations
from tests.support import tls_files
from tests.support.children import Child
from tests.system.harness.cluster import eventually

pytestmark = pytest.mark.soak

KEYS = {"certificate": "cert-file", "key": "key-file", "ca": "trusted-ca-file"}
LISTS = {"hosts": "allowed-hostname", "name": "allowed-cn"}


def responds(connection: http.client.HTTPConnection, path: str = "/health") -> bool:
    try:
        connection.request("GET", path)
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


@pytest.mark.parametrize("name", situations())
def test_etcds_verdict_on_a_chain(name: str, tmp_path: Path, ports: PortBlock) -> None:
    inputs = [__file__, tls_cases.__file__, tls_chains.__file__]
    etcd_build.check_once(f"tls chain {name}", inputs, lambda: check_chains(situations()[name], tmp_path, ports))


def test_etcds_verdict_under_name_constraints(tmp_path: Path, ports: PortBlock) -> None:
    """etcd does not start with a malformed CA in its file, so refused constraints move to the intermediate CA."""
    inputs = [__file__, tls_cases.__file__, tls_chains.__file__, tls_constraints.__file__]
    chains = {}
    for name, case in tls_constraints.TABLE.items():
        is_moved = not case.accepted and case.holder == "root" and not case.middle_names
        chains[name] = (case._replace(holder="middle") if is_moved else case).chain(name)
    etcd_build.check_once("tls name constraints", inputs, lambda: check_chains(chains, tmp_path, ports))


def check_chains(chains: Mapping[Any, Chain], tmp_path: Path, ports: PortBlock) -> None:
    """Each chain is presented at the client port, at the peer port, and by a learner that etcd connects to."""
    plain = cases()["plain"]
    fields = plain._replace(ca=plain.ca + b"".join(chain.ca for chain in chains.values())).write(tmp_path)
    client, peer, admin, learner = (f"127.0.0.1:{ports.base + offset}" for offset in range(4))
    flags = [
        f"--data-dir={tmp_path}/data",
        f"--listen-client-urls=https://{client},http://{admin}",
        f"--advertise-client-urls=https://{client}",
        f"--listen-peer-urls=https://{peer}",
        "--heartbeat-interval=10",
        "--election-timeout=50",
        *(f"--{prefix}{key}={fields[field]}" for field, key in KEYS.items() for prefix in ("", "peer-")),
    ]
    with (
        socket.create_server(("127.0.0.1", ports.base + 3)) as listener,
        Child([etcd_build.program("etcd"), *flags]) as etcd,
    ):
        try:
            eventually(lambda: responds(http.client.HTTPConnection(admin, timeout=30)), what="etcd")
            for style, chain in chains.items():
                for address in (client, peer):
                    secure = http.client.HTTPSConnection(address, timeout=30, context=chain.context(tmp_path))
                    assert responds(secure, "/version") == chain.accepted, (style, address)
            with closing(http.client.HTTPConnection(admin, timeout=30)) as connection:
                member = {"peerURLs": [f"https://{learner}"], "isLearner": True}
                connection.request("POST", "/v3/cluster/member/add", json.dumps(member))
                assert connection.getresponse().status == 200
            for style, chain in chains.items():
                assert caller_accepts(listener, chain.context(tmp_path, serves=True)) == chain.accepted, style
        finally:
            etcd.kill()


def caller_accepts(listener: socket.socket, context: ssl.SSLContext) -> bool:
    """A connection that ends without an alert decides nothing: etcd may have given up waiting."""
    listener.settimeout(30)
    for _ in range(100):
        with listener.accept()[0] as connection:
            connection.settimeout(30)
            try:
                context.wrap_socket(connection, server_side=True).close()
            except OSError as error:
                if "_ALERT_" in str(error):
                    return False
            else:
                return True
    pytest.fail("etcd finishes no handshake")
