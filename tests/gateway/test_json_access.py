"""Whether a plain --listen-client-http-urls serves the JSON API beside a port that requires certificates."""

from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat

from cluster.config import node
from cluster.gateway import json_access
from tests.native.tls_cases import Identity, issue, revocations
from tests.native.tls_chains import GUIDE, OPENSSL, situations
from tests.native.tls_constraints import TABLE

OPEN = "WITHOUT A CERTIFICATE"
URLS = {
    "listen-client-urls": "https://127.0.0.1:2379",
    "advertise-client-urls": "https://127.0.0.1:2379",
    "listen-client-http-urls": "http://127.0.0.1:8080",
}
FOR_SERVERS = [x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH])]
ROOT = issue("root", ca=True)


@pytest.fixture
def decide(tmp_path, monkeypatch):
    """Returns what the gateway logs for some files and settings, and checks that it acts accordingly."""

    def logged(files: dict[str, str], settings: dict[str, str]) -> str:
        own = {"cert-file": files["certificate"], "key-file": files["key"], "trusted-ca-file": files["ca"]}
        config = node.resolve({"data-dir": str(tmp_path)} | URLS | own | settings)
        warnings: list[str] = []
        monkeypatch.setattr(json_access.log, "warn", warnings.append)
        is_served = json_access.is_served(config)
        assert len(warnings) <= 1
        assert is_served != "".join(warnings).startswith("the JSON API is off")
        return "".join(warnings)

    return logged


def written(path: Path, content: bytes) -> str:
    path.write_bytes(content)
    return str(path)


def server(directory: Path, **fields) -> dict[str, str]:
    own = issue("server", ROOT, hosts=["server"], **fields)
    path = written(directory / "server", own.pem + own.key_pem())
    return {"certificate": path, "key": path, "ca": written(directory / "ca", ROOT.pem)}


def client(directory: Path, own: Identity) -> dict[str, str]:
    return {
        "client-cert-file": written(directory / "client.pem", own.pem),
        "client-key-file": written(directory / "client.key", own.key_pem()),
    }


@pytest.mark.parametrize(
    ("name", "style", "warning"),
    [
        ("one CA", OPENSSL, OPEN),
        ("new key", OPENSSL, "off, as in etcd"),
        ("one CA", GUIDE, "issue --cert-file again"),
        ("renewed CA", OPENSSL, "issue --cert-file again"),
    ],
)
def test_the_search_for_an_issuer_opens_no_plain_address(name, style, warning, tmp_path, decide):
    assert warning in decide(situations()[name][style].write(tmp_path), {})


def test_gos_name_constraints_open_no_plain_address(tmp_path, decide):
    assert "never opens a port" in decide(TABLE["common name like a host"].chain("one").write(tmp_path), {})


@pytest.mark.parametrize(
    ("fields", "settings", "warning"),
    [
        ({}, {}, OPEN),
        ({"key": rsa.generate_private_key(65537, 1024)}, {}, OPEN),
        ({"key": ec.generate_private_key(ec.SECP224R1())}, {}, "unsupported type of key"),
        ({"issuer": issue("other", ca=True)}, {}, "unable to get local issuer"),
        ({"extensions": FOR_SERVERS}, {}, "certificate purpose"),
        ({"days": -1}, {}, "expired"),
        ({"serial": 7}, {}, "revoked"),
        ({}, {"client-cert-allowed-hostname": "server"}, "hostname mismatch"),
        ({"hosts": ["client"]}, {"client-cert-allowed-hostname": "server,client"}, OPEN),
        ({}, {"client-cert-allowed-cn": "server"}, "common name"),
        ({}, {"client-key-file": ""}, "one of them is missing"),
        ({}, {"client-cert-file": ""}, "one of them is missing"),
        ({}, {"client-cert-file": "/nonexistent"}, "unusable"),
        ({}, {"client-key-file": "/nonexistent"}, "unusable"),
    ],
)
def test_a_refused_client_cert_file_closes_a_plain_address(fields, settings, warning, tmp_path, decide):
    own = client(tmp_path, issue("client", **({"issuer": ROOT} | fields)))
    crl = {"client-crl-file": written(tmp_path / "crl", revocations(ROOT, 7))}
    assert warning in decide(server(tmp_path), own | crl | settings)


def test_a_wrong_or_encrypted_key_closes_a_plain_address(tmp_path, decide):
    own = issue("client", ROOT)
    settings = client(tmp_path, own)
    encrypted = own.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret"))
    for key in (ROOT.key_pem(), encrypted):
        written(tmp_path / "client.key", key)
        assert "unusable" in decide(server(tmp_path), settings)


def test_a_client_cert_file_that_only_gos_rules_accept_closes_nothing(tmp_path, decide):
    chain = TABLE["common name like a host"].chain("one")
    own = chain.write(tmp_path)
    files = server(tmp_path) | {"ca": written(tmp_path / "both", ROOT.pem + chain.ca)}
    assert OPEN in decide(files, {"client-cert-file": own["certificate"], "client-key-file": own["key"]})


def test_an_accepted_client_cert_file_opens_no_plain_address(tmp_path, decide):
    logged = decide(server(tmp_path, extensions=FOR_SERVERS), client(tmp_path, issue("client", ROOT)))
    assert "etcd would serve it because of --client-cert-file" in logged


@pytest.mark.parametrize(
    "settings",
    [
        {"listen-client-http-urls": "https://127.0.0.1:8080"},
        {"listen-client-http-urls": ""},
        {"trusted-ca-file": ""},
    ],
)
def test_client_cert_file_closes_no_address_that_bypasses_nothing(settings, tmp_path, decide):
    assert not decide(server(tmp_path), {"client-cert-file": "/nonexistent"} | settings)
