"""`migrate` accepts the certificates that etcdctl accepts, whatever the defaults of this version of Python are."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import grpc
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core.client_urls import Tls
from kvorum.ctl.migration.etcd import Etcd
from kvorum.wire import Method
from tests.kvorum.client_port import client_port
from tests.support.old_certificates import Certificate
from tests.timing import HANG_SECONDS


@pytest.fixture(autouse=True, params=["3.11", "3.13"])
def defaults_of_python(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    create = ssl.create_default_context

    def create_default_context(*arguments, **keywords):
        context = create(*arguments, **keywords)
        context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST
        if request.param == "3.13":
            context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
        return context

    monkeypatch.setattr(ssl, "create_default_context", create_default_context)
    monkeypatch.setattr(ssl, "_create_default_https_context", create_default_context)


@pytest.fixture
def root(tmp_path: Path) -> Certificate:
    return Certificate(tmp_path / "root", ca=True)


class OnlyRange(grpc.GenericRpcHandler):
    def service(self, details):
        if details.method.startswith("/kvorum."):
            return None
        return grpc.unary_unary_rpc_method_handler(
            lambda *_: pb.RangeResponse(header={"revision": 7}).SerializeToString()
        )


@contextmanager
def serving(certificate: Certificate, client_ca: Certificate | None = None) -> Iterator[str]:
    identity = Path(certificate.key_file).read_bytes(), Path(certificate.file).read_bytes()
    trusted = client_ca and Path(client_ca.file).read_bytes()
    server = grpc.server(ThreadPoolExecutor(1), [OnlyRange()])
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([identity], trusted, bool(trusted)))
    server.start()
    try:
        yield f"https://127.0.0.1:{port}"
    finally:
        server.stop(None).wait()


def revision_at(etcd: Etcd) -> int:
    """Reads on a new connection."""
    with closing(etcd):
        return etcd.calls(Method.RANGE, [pb.RangeRequest(key=b"a")])[0].header.revision


def read_revision(server: Certificate, cacert: Certificate | None) -> int:
    tls = cacert and Tls(cacert.file)
    with serving(server) as url:
        return revision_at(Etcd([url], tls))


def test_certificates_outside_the_profile_of_rfc_5280_are_accepted(tmp_path: Path, root: Certificate) -> None:
    assert read_revision(Certificate(tmp_path / "server", root), root) == 7


def test_the_systems_cas_are_used_by_the_same_rules(tmp_path, root, monkeypatch) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", root.file)
    assert read_revision(Certificate(tmp_path / "server", root), None) == 7


def test_an_intermediate_ca_is_trusted_without_its_root(tmp_path: Path, root: Certificate) -> None:
    intermediate = Certificate(tmp_path / "intermediate", root, ca=True)
    assert read_revision(Certificate(tmp_path / "server", intermediate), intermediate) == 7


def test_the_servers_own_certificate_can_be_trusted(tmp_path: Path, root: Certificate) -> None:
    server = Certificate(tmp_path / "server", root)
    assert read_revision(server, server) == 7


def test_an_rsa_key_of_1024_bits_is_accepted(tmp_path: Path, root: Certificate) -> None:
    assert read_revision(Certificate(tmp_path / "server", root, key=rsa.generate_private_key(65537, 1024)), root) == 7


def test_chain_name_and_validity_are_verified(tmp_path: Path, root: Certificate) -> None:
    other, no_ca = Certificate(tmp_path / "other", ca=True), Certificate(tmp_path / "no CA", root)
    for server, cacert, reason in (
        (Certificate(tmp_path / "a", other), root, "unable to get local issuer"),
        (Certificate(tmp_path / "b", no_ca), no_ca, "invalid CA certificate"),
        (Certificate(tmp_path / "c", root, address="127.0.0.2"), root, "IP address mismatch"),
        (Certificate(tmp_path / "d", root, days=-1), root, "has expired"),
    ):
        with pytest.raises(errors.KvorumError, match=reason):
            read_revision(server, cacert)


def test_the_common_name_does_not_name_the_host(tmp_path: Path, root: Certificate) -> None:
    """Otherwise the certificate of a user who is named like the host would pass for the host's."""
    with (
        serving(Certificate(tmp_path / "localhost", root, address="")) as url,
        pytest.raises(errors.Unreachable, match="mismatch"),
    ):
        revision_at(Etcd([url.replace("127.0.0.1", "localhost")], Tls(root.file), dial_seconds=HANG_SECONDS))


def test_a_new_connection_uses_the_renewed_certificate(tmp_path: Path, root: Certificate) -> None:
    user = Certificate(tmp_path / "user", root, days=-1)
    with serving(Certificate(tmp_path / "server", root), root) as url:
        etcd = Etcd([url], Tls(root.file, user.file, user.key_file), dial_seconds=HANG_SECONDS)
        Path(user.key_file).unlink()
        with pytest.raises(errors.Unreachable, match="No such file"):
            revision_at(etcd)
        Certificate(tmp_path / "user", root)
        assert revision_at(etcd) == 7


def test_a_key_without_its_certificate_is_refused(root: Certificate) -> None:
    with pytest.raises(ValueError, match="--key needs --cert"):
        Etcd(["127.0.0.1:1"], Tls(key_file=root.key_file))


def test_a_tls_flag_is_never_dropped_for_a_port_without_tls(root: Certificate) -> None:
    with client_port() as port, pytest.raises(errors.Unreachable, match=f"write http://{port.authority}"):
        revision_at(Etcd([port.authority], Tls(root.file), dial_seconds=HANG_SECONDS))
