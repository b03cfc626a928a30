"""TLS settings with which etcd starts although they have no effect, or another one than their names suggest."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from cluster.config import peer_tls, tls
from cluster.config.etcd_settings import DEFAULTS
from cluster.config.settings import SETTINGS, ConfigError
from cluster.config.values import Get
from cluster.startup import certificates

FILES = {"cert-file": "/c", "key-file": "/k"}
PEER_FILES = {"peer-cert-file": "/c", "peer-key-file": "/k"}


def getter(values: dict[str, str]) -> Get:
    return (DEFAULTS | {setting.name: setting.default for setting in SETTINGS} | values).__getitem__


def client(values: dict[str, str], wanted: str = "listen-client-urls") -> tuple[tls.Tls | None, list[str]]:
    warnings: list[str] = []
    return tls.resolve(getter(values), wanted=wanted, data_dir="/d", warn=warnings.append), warnings


def peer(values: dict[str, str], listens: bool = True) -> tuple[peer_tls.PeerTls, list[str]]:
    warnings: list[str] = []
    return peer_tls.resolve(getter(values), listens=listens, data_dir="/d", warn=warnings.append), warnings


@pytest.mark.parametrize(
    "values", [FILES, {"cert-file": "/c"}, {"auto-tls": "true"}, {"client-cert-auth": "true", "client-crl-file": "/l"}]
)
def test_settings_beside_http_urls_cause_one_warning(values: dict[str, str]) -> None:
    found, [warning] = client(values, wanted="")
    assert found is None
    assert all(f"--{name}" in warning for name in values)


def test_defaults_cause_no_warning() -> None:
    assert client({}, wanted="")[1] == client(FILES)[1] == peer({}, listens=False)[1] == peer(PEER_FILES)[1] == []


def test_restrictions_without_a_ca_are_reported() -> None:
    found, [warning] = client(FILES | {"client-crl-file": "/l", "client-cert-allowed-hostname": "a"})
    assert found == client(FILES)[0]
    assert warning.startswith("--client-crl-file, --client-cert-allowed-hostname have no effect")
    member, [warning] = peer({"peer-client-cert-auth": "true", "peer-crl-file": "/l"}, listens=False)
    assert (member.ca, member.crl) == ("", "")
    assert warning.startswith("--peer-crl-file, --peer-client-cert-auth have no effect")


def test_client_cert_auth_without_a_ca_trusts_the_system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bundle = tmp_path / "system.pem"
    monkeypatch.setenv("SSL_CERT_FILE", str(bundle))
    with pytest.raises(ConfigError, match="--client-cert-auth needs --trusted-ca-file"):
        client(FILES | {"client-cert-auth": "true"})
    bundle.touch()
    for found, [warning] in (
        client(FILES | {"client-cert-auth": "true"}),
        peer(PEER_FILES | {"peer-client-cert-auth": "true"}),
    ):
        assert found is not None
        assert found.ca == str(bundle)
        assert "EVERY CA of the system" in warning


def test_peer_auto_tls_drops_the_checks_as_in_etcd() -> None:
    automatic = {"peer-auto-tls": "true"}
    found, [warning] = peer(automatic | {"peer-trusted-ca-file": "/ca", "peer-client-cert-auth": "true"})
    assert found == peer(automatic)[0]
    assert "members are NOT authenticated" in warning


def test_files_take_precedence_over_auto_tls() -> None:
    assert client(FILES | {"auto-tls": "true"}) == (client(FILES)[0], ["--auto-tls has no effect: --cert-file is used"])
    mutual = PEER_FILES | {"peer-trusted-ca-file": "/ca"}
    assert peer(mutual | {"peer-auto-tls": "true"})[0] == peer(mutual)[0]


def test_insecure_suites_are_known_by_name() -> None:
    names = "TLS_RSA_WITH_3DES_EDE_CBC_SHA,TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256"
    found, [warning] = client(FILES | {"cipher-suites": names})
    assert found is not None
    assert found.ciphers == "ECDHE-RSA-AES128-SHA256"
    assert "TLS_RSA_WITH_3DES_EDE_CBC_SHA will not be offered" in warning


def test_a_long_validity_is_capped() -> None:
    assert tls.self_signed_years(getter({"self-signed-cert-validity": "200"})) == tls.YEARS_MAX


def test_allowed_common_names_reach_the_edge() -> None:
    found, _ = client(FILES | {"trusted-ca-file": "/ca", "client-cert-allowed-cn": "ada,bob"})
    assert found is not None
    front = Mock()
    certificates.load(front, found)
    assert front.tls.call_args.kwargs["name"] == "ada,bob"


@pytest.mark.parametrize(
    ("values", "has_effect"),
    [
        ({"trusted-ca-file": "/ca", "listen-client-http-urls": "https://a:1,http://a:2"}, True),
        ({"trusted-ca-file": "/ca", "listen-client-http-urls": "https://a:1"}, False),
        ({"trusted-ca-file": "/ca"}, False),
        ({"listen-client-http-urls": "http://a:1"}, False),
    ],
)
def test_client_cert_file_matters_only_for_a_plain_http_address(values: dict[str, str], has_effect: bool) -> None:
    _, warnings = client(FILES | {"client-cert-file": "/own"} | values)
    assert any("--client-cert-file has no effect" in warning for warning in warnings) != has_effect
