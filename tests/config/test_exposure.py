"""A port without encryption gets a warning. It is refused only if it bypasses client certificates."""

from __future__ import annotations

import pytest

from cluster.config.exposure import Port, exposed, refusal, restrict, shows_status, warnings
from cluster.config.node import resolve

NATIVE = {"listen-native-url": "tcp://10.0.0.1:2381"}
TLS = {"listen-client-urls": "https://10.0.0.1:2379", "cert-file": "server.pem", "key-file": "server.key"}
MUTUAL_TLS = TLS | {"trusted-ca-file": "ca.pem"}


@pytest.mark.parametrize(
    ("url", "is_exposed"),
    [
        ("tcp://127.0.0.1:2381", False),
        ("tcp://127.8.9.10:2381", False),
        ("tcp://[::1]:2381", False),
        ("unix:///run/kvorum.sock", False),
        ("tcp://10.0.0.1:2381", True),
        ("tcp://0.0.0.0:2381", True),
        ("tcp://[::]:2381", True),
        ("tcp://[fe80::1]:2381", True),
    ],
)
def test_only_addresses_of_this_machine_are_safe_without_encryption(url: str, is_exposed: bool) -> None:
    expected = ["--listen-native-url"] if is_exposed else []
    assert exposed([Port("listen-native-url", url, encrypted=False)]) == expected
    assert exposed([Port("listen-native-url", url, encrypted=True)]) == []


@pytest.mark.parametrize(
    "others",
    [
        {},
        TLS,
        MUTUAL_TLS | {"listen-client-urls": "https://10.0.0.1:2379,http://10.0.0.1:2378"},
        MUTUAL_TLS | {"listen-client-urls": "http://localhost:2379", "listen-metrics-urls": "https://10.0.0.1:2384"},
    ],
    ids=["no TLS", "no client certificates", "etcd's API is exposed too", "certificates for the metrics only"],
)
def test_plain_native_port_gets_a_warning_that_insecure_silences(others) -> None:
    config = resolve(NATIVE | others)
    assert refusal(config) == ""
    assert warnings(config)[0].startswith("WITHOUT ENCRYPTION: other machines can connect to --listen-native-url. ")
    assert "--native-curve-secret-key, or set --insecure" in warnings(config)[0]
    assert warnings(config._replace(insecure=True)) == []


@pytest.mark.parametrize("setting", ["listen-native-url", "listen-watch-url", "listen-broadcast-url"])
@pytest.mark.parametrize("clients", ["https://10.0.0.1:2379", "https://10.0.0.1:2379,http://localhost:2379"])
def test_plain_native_port_that_bypasses_client_certificates_is_refused(setting, clients) -> None:
    values = MUTUAL_TLS | {setting: "tcp://10.0.0.1:2390", "listen-client-urls": clients}
    assert refusal(resolve(values)).startswith(f"--{setting}: other machines could connect here without the client")
    assert refusal(resolve(values | {"insecure": "true"})) == ""


@pytest.mark.parametrize(
    "native", [{}, NATIVE | {"native-curve-secret-key": "cluster.key_secret", "native-curve-allowed-keys": "clients"}]
)
def test_default_native_port_or_one_with_curve_bypasses_nothing(native) -> None:
    config = restrict(resolve(MUTUAL_TLS | native))
    assert (refusal(config), warnings(config)) == ("", [])


def test_warning_about_etcd_ports_names_each_setting_once() -> None:
    (text,) = warnings(resolve({"listen-client-urls": "http://10.0.0.1:2379,http://10.0.0.2:2379"}))
    assert text.count("--listen-client-urls") == 1
    assert "Use https://, or set --insecure" in text


UNIX = {"listen-client-urls": "unix:///run/etcd.sock"}
CURVE = {"native-curve-secret-key": "cluster.key_secret", "native-curve-allowed-keys": "clients"}


@pytest.mark.parametrize(
    ("values", "needs_node_key", "has_metrics_port"),
    [
        ({}, False, True),
        (TLS, False, True),
        (CURVE, False, True),
        (MUTUAL_TLS, True, False),
        (MUTUAL_TLS | {"listen-client-urls": "https://10.0.0.1:2379,http://10.0.0.1:2378"}, False, True),
        (MUTUAL_TLS | {"listen-client-urls": "https://10.0.0.1:2379,unix:///run/etcd.sock"}, True, False),
        (MUTUAL_TLS | {"listen-client-http-urls": "http://127.0.0.1:8080"}, True, False),
        (MUTUAL_TLS | {"listen-metrics-urls": "http://127.0.0.1:2384"}, True, True),
        (MUTUAL_TLS | {"listen-watch-url": "tcp://10.0.0.1:2382"}, True, False),
        (MUTUAL_TLS | {"listen-native-url": "tcp://localhost:2381"}, False, True),
        (MUTUAL_TLS | {"insecure": "true"}, False, True),
        (MUTUAL_TLS | CURVE, False, False),
        (UNIX, True, False),
        (TLS | {"listen-client-urls": "unixs:///run/etcd.sock"}, True, False),
    ],
)
def test_default_listeners_follow_the_restrictions_of_etcds_api(values, needs_node_key, has_metrics_port) -> None:
    config = restrict(resolve(values))
    assert bool(config.curve and config.curve.is_node_key) == needs_node_key
    assert bool(config.listen_metrics) == has_metrics_port


@pytest.mark.parametrize(
    ("values", "url", "shown"),
    [
        ({}, "tcp://127.0.0.1:1", True),
        ({}, "tcp://0.0.0.0:1", False),
        ({"insecure": "true"}, "tcp://0.0.0.0:1", True),
        (NATIVE, "tcp://0.0.0.0:1", True),
        (TLS, "tcp://0.0.0.0:1", True),
        (MUTUAL_TLS, "tcp://127.0.0.1:1", False),
        (MUTUAL_TLS, "tls://0.0.0.0:1", True),
        (UNIX, "tcp://127.0.0.1:1", False),
    ],
)
def test_status_page_is_only_for_clients_that_an_api_admits(values, url, shown) -> None:
    assert shows_status(restrict(resolve(values)), url) == shown


@pytest.mark.parametrize("restricted", [MUTUAL_TLS, UNIX])
def test_named_native_port_beside_a_restricted_api_gets_a_warning(restricted) -> None:
    (text,) = warnings(restrict(resolve(restricted | {"listen-native-url": "tcp://localhost:2381"})))
    assert text.startswith("EVERY LOCAL ACCOUNT can connect")
