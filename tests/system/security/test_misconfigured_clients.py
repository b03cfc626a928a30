"""A client that is only misconfigured locks nobody out, does not flood the log, and causes no server-side errors."""

from __future__ import annotations

import contextlib
import json
import re
import socket
import ssl
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

import kvorum
from cluster.cli import keygen, local
from kvorum import errors
from tests.support.tls_files import TlsFiles
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.soak

ROUNDS = 60
"""More than any limit on failed logins."""
LINES_MAX = 12
"""A line for each port, and a few more if the rounds take long."""
STEP_TLS_METRICS = 20
TLS_STEPS = (local.STEP_GATEWAY, local.STEP_PEER, STEP_TLS_METRICS)
STEPS = (*TLS_STEPS, local.STEP_NATIVE, local.STEP_WATCH, local.STEP_BROADCAST, local.STEP_METRICS)
SERVER_ERROR = re.compile(r'code="(Unknown|ResourceExhausted|Internal|DataLoss)"|too_many_requests_total')


class Secured(Cluster):
    """One node with mutual TLS, CURVE and users."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, nodes=1, shared=True)
        self.files = files = TlsFiles(directory / "tls")
        self.valid = self.tls(*files.issue("127.0.0.1", name="client"))
        (directory / "allowed").mkdir()
        for name in ("server", "allowed/client", "other"):
            assert keygen.main(str(directory / name), "") == 0
        (place,) = self.places
        peer_url = place.url(local.STEP_PEER, "https")
        self.settings |= {
            "listen-client-urls": place.url(local.STEP_GATEWAY, "https"),
            "listen-metrics-urls": f"{place.url(local.STEP_METRICS, 'http')},{place.url(STEP_TLS_METRICS, 'https')}",
            "listen-peer-urls": peer_url,
            "initial-advertise-peer-urls": peer_url,
            "initial-cluster": f"{place.name}={peer_url}",
            "native-curve-secret-key": str(directory / "server.key_secret"),
            "native-curve-allowed-keys": str(directory / "allowed"),
        }
        for prefix in ("", "peer-"):
            self.settings[f"{prefix}cert-file"] = files.certificate
            self.settings[f"{prefix}key-file"] = files.key
            self.settings[f"{prefix}trusted-ca-file"] = files.ca_file

    def tls(self, certificate: str, key: str | None = None) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.files.ca_file)
        context.load_cert_chain(certificate, key)
        return context

    def connect(self, step: int) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.places[0].port + step), HANG_SECONDS)

    def post(self, path: str, body: object, token: str = "", source: str = "127.0.0.1") -> dict[str, Any]:
        connection = HTTPSConnection(
            self.gateway(0), timeout=HANG_SECONDS, source_address=(source, 0), context=self.valid
        )
        with contextlib.closing(connection):
            connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
            return dict(json.load(connection.getresponse()))

    def log_in(self, user: str, password: str, source: str = "127.0.0.1") -> dict[str, Any]:
        return self.post("auth/authenticate", {"name": user, "password": password}, source=source)

    def native(self, server: str = "server", client: str = "allowed/client", timeout: float = HANG_SECONDS) -> None:
        with kvorum.client(
            self.endpoint(0),
            user="root",
            password="secret",
            timeout=timeout,
            curve_server_key=self.directory / f"{server}.key",
            curve_client_key=self.directory / f"{client}.key_secret",
        ) as root:
            root.put("key", "value")

    def server_errors(self) -> float:
        lines = self.http(0, "/metrics")[1].splitlines()
        samples = [line for line in lines if SERVER_ERROR.search(line) and not line.startswith("#")]
        return sum(float(sample.rpartition(" ")[2]) for sample in samples)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    node = Secured(tmp_path_factory.mktemp("secured"))
    with node:
        node.post("auth/role/add", {"name": "root"})
        node.post("auth/user/add", {"name": "root", "password": "secret"})
        node.post("auth/user/grant", {"user": "root", "role": "root"})
        assert "header" in node.post("auth/enable", {})
        yield node


def tcp_check(node: Secured) -> None:
    for step in STEPS:
        node.connect(step).close()


def plain_http_check(node: Secured) -> None:
    for step in STEPS:
        with node.connect(step) as connection:
            connection.sendall(b"GET /health HTTP/1.0\r\n\r\n")


def expired_certificate(node: Secured) -> None:
    expired = node.files.ca.issue_cert("127.0.0.1", not_after=datetime(2020, 1, 1, tzinfo=UTC))
    with expired.private_key_and_cert_chain_pem.tempfile() as path:
        context = node.tls(path)
    for step in TLS_STEPS:
        with (
            pytest.raises((ssl.SSLError, ConnectionError)),
            context.wrap_socket(node.connect(step), server_hostname="127.0.0.1", suppress_ragged_eofs=False) as stream,
        ):
            stream.recv(1)


def wrong_client_key(node: Secured) -> None:
    with pytest.raises(errors.KvorumError):
        node.native(client="other", timeout=0.05)


def wrong_server_key(node: Secured) -> None:
    with pytest.raises(errors.KvorumError):
        node.native(server="other", timeout=0.05)


def old_token(node: Secured) -> None:
    assert node.post("kv/put", {"key": "YQ=="}, "forgotten.12")["message"] == errors.InvalidAuthToken.text


def old_password(node: Secured) -> None:
    assert node.log_in("root", "old")["message"] == errors.AuthFailed.text


def deleted_user(node: Secured) -> None:
    assert node.log_in("deleted", "secret")["message"] == errors.AuthFailed.text


@pytest.mark.parametrize(
    "attempt",
    [
        *(tcp_check, plain_http_check, expired_certificate),
        *(wrong_client_key, wrong_server_key, old_token, old_password, deleted_user),
    ],
)
def test_other_clients_are_served_and_the_log_stays_short(node: Secured, attempt: Callable[[Secured], None]) -> None:
    logged = len(node.log(0))
    errors_before = node.server_errors()
    for _ in range(ROUNDS):
        attempt(node)
    for source in ("127.0.0.1", "127.0.0.2"):
        token = node.log_in("root", "secret", source)["token"]
        assert "header" in node.post("kv/put", {"key": "YQ=="}, token, source)
    node.native()
    assert len(node.log(0)[logged:].splitlines()) <= LINES_MAX
    assert node.server_errors() == errors_before
