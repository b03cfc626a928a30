"""The addresses that etcd takes, and what is advertised for them."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.config import addresses
from cluster.config.default_host import default_host
from cluster.config.node import resolve
from cluster.config.settings import ConfigError
from cluster.config.urls import peer_address

PEERS, CLIENTS = "listen-peer-urls", "listen-client-urls"


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("http://127.0.0.1:1,http://127.0.0.2:1", ("tcp://127.0.0.1:1", "tcp://127.0.0.2:1")),
        (" HTTP://LocalHost:1/ , http://127.0.0.1:01,", ("tcp://127.0.0.1:1",)),
        ("http://user@127.0.0.1:1?query#fragment", ("tcp://127.0.0.1:1",)),
        ("http://[::1]:1,http://[::]:1,http://0.0.0.0:1,http://[::1]:2", ("tcp://0.0.0.0:1", "tcp://[::1]:2")),
        ("http://[::ffff:127.0.0.1]:0,http://127.0.0.1:", ("tcp://127.0.0.1:0",)),
        ("http://[fe80::1%25eth0]:1", ("tcp://[fe80::1%25eth0]:1",)),
    ],
)
def test_spellings_of_listeners(text: str, meant: tuple[str, ...]) -> None:
    assert resolve({PEERS: text}).listen_peers == resolve({CLIENTS: text}).listen_client == meant


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({PEERS: "http://127.0.0.1:1,https://127.0.0.1:1"}, "are the same address"),
        ({CLIENTS: "http://0.0.0.0:1,https://127.0.0.1:1"}, "are the same address"),
        ({PEERS: "http://[::]:1", CLIENTS: "http://127.0.0.1:1"}, "are the same address"),
        ({PEERS: ",".join(f"http://127.0.0.1:{port}" for port in range(1, 18))}, "expected at most 16"),
        ({PEERS: f"http://127.0.0.1:{'9' * 5000}"}, "is not a port"),
        ({PEERS: "http://:1"}, "expected HOST:PORT"),
    ],
)
def test_refusals(settings: dict[str, str], reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        resolve(settings)


@pytest.mark.parametrize(
    ("settings", "advertised"),
    [
        ({PEERS: "http://0.0.0.0:1"}, "tcp://10.1.2.3:1"),
        ({PEERS: "http://[::]:1"}, "tcp://localhost:1"),
        ({PEERS: "http://0.0.0.0:1", "initial-advertise-peer-urls": "http://0.0.0.0:1"}, "tcp://0.0.0.0:1"),
        ({PEERS: "http://0.0.0.0:1", "initial-cluster": "default=http://db1:1"}, "tcp://db1:1"),
        ({PEERS: "http://127.0.0.1:1", "initial-cluster": "default=http://localhost:2380"}, "tcp://localhost:2380"),
    ],
)
def test_advertised_peer_address(settings: dict[str, str], advertised: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(addresses, "default_host", lambda: "10.1.2.3")
    assert peer_address(resolve(settings).members[0].peer_url) == advertised


def test_a_wildcard_may_be_advertised_to_clients() -> None:
    config = resolve({"advertise-client-urls": "http://0.0.0.0:1", "listen-native-url": "tcp://0.0.0.0:2"})
    assert (config.advertise_client_urls, config.advertise_native) == (("http://0.0.0.0:1",), "tcp://0.0.0.0:2")


def test_the_default_host_is_that_of_the_best_default_route(tmp_path: Path) -> None:
    routes = tmp_path / "route"
    assert default_host(str(routes)) == "localhost"
    rows = ["heading", "lo 0000007F 0 1 0 0 0 000000FF", "absent 00000000 0 3 0 0 20 00000000"]
    routes.write_text("\n".join(rows))
    assert default_host(str(routes)) == "localhost"
    routes.write_text("\n".join([*rows, "lo 00000000 0 3 0 0 3 00000000"]))
    assert default_host(str(routes)) == "127.0.0.1"


def test_only_ports_that_nobody_has_named_may_move() -> None:
    config = resolve({"listen-native-url": "tcp://localhost:2381", "advertise-watch-url": "tcp://db1:2382"})
    assert config.movable_ports == ("listen-broadcast-url", "listen-metrics-urls")


def test_a_socket_in_a_deep_directory_keeps_its_relative_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / ("d" * 110)).mkdir()
    monkeypatch.chdir(tmp_path / ("d" * 110))
    assert resolve({CLIENTS: "unix://localhost:1234"}).listen_client == ("unix://localhost:1234",)


def test_http_only_urls_are_not_advertised_and_share_no_address_with_grpc() -> None:
    http = "listen-client-http-urls"
    config = resolve({CLIENTS: "http://0.0.0.0:1", http: "http://127.0.0.1:1,http://127.0.0.1:2"})
    assert (config.listen_http, len(config.advertise_client_urls)) == (("tcp://127.0.0.1:2",), 1)
    for clients, other in (("https://127.0.0.1:1", "http://127.0.0.1:1"), ("http://127.0.0.1:1", "http://0.0.0.0:1")):
        with pytest.raises(ConfigError, match=f"--{http} and --{CLIENTS} are the same address"):
            resolve({CLIENTS: clients, http: other})
