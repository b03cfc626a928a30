"""The configuration that follows from the settings, and which settings are refused."""

from __future__ import annotations

from pathlib import Path

import pytest

from cluster.config.initial_cluster import cluster_id, member_id
from cluster.config.node import REQUEST_BYTES_LIMIT, NodeConfig, resolve
from cluster.config.settings import ConfigError
from cluster.config.tls import Tls
from cluster.ipc.sockets import PEER_BYTES_MAX
from storage.log.wal import ENTRY_OVERHEAD_BYTES
from storage.sizes.disk import SEGMENT_BYTES, VOTES_BYTES, WAL_RESERVE_BYTES
from storage.state.requests import Limits


def test_without_settings_a_node_is_a_cluster_with_etcds_ids() -> None:
    """The ids of every etcd that is started without flags: hashes of http://localhost:2380 and "etcd-cluster"."""
    config = resolve({})
    assert (config.member_id, config.cluster_id) == (0x8E9E05C52164694D, 0xCDF818194E3A8C32)
    assert config.members == ((config.member_id, "default", "tcp://localhost:2380", ()),)
    assert config.peers == ()
    assert config.listen_native == "tcp://127.0.0.1:2381"
    assert config.advertise_client_urls == ("http://127.0.0.1:2379",)
    assert (config.heartbeat_ms, config.election_ms) == (100, 1000)
    assert config.quota_backend_bytes == 2 << 30
    assert config.data_dir.endswith("/default.kvorum")
    assert config.wal_dir == config.data_dir + "/wal"


def test_ids_do_not_depend_on_the_order_or_on_which_member_computes_them() -> None:
    """etcd sorts URLs and ids before it hashes them."""
    urls = {"a": "http://127.0.0.1:12380", "b": "http://127.0.0.1:22380", "c": "http://127.0.0.1:32380"}
    forward = ",".join(f"{name}={url}" for name, url in urls.items())
    backward = ",".join(f"{name}={url}" for name, url in reversed(urls.items()))
    seen = {
        (config.cluster_id, config.members)
        for name, url in urls.items()
        for initial in (forward, backward)
        for config in [resolve({"name": name, "listen-peer-urls": url, "initial-cluster": initial})]
    }
    assert len(seen) == 1
    ((cluster, members),) = seen
    assert cluster == cluster_id([member_id([url], "etcd-cluster") for url in urls.values()])
    assert [member.id for member in members] == sorted(member.id for member in members)


def test_another_token_is_another_cluster() -> None:
    assert resolve({"initial-cluster-token": "b"}).cluster_id != resolve({}).cluster_id


def test_tcp_and_http_peer_urls_are_the_same_member() -> None:
    """etcd writes a peer URL with http, kvorum with tcp; members may mix the two."""
    assert resolve({"listen-peer-urls": "tcp://10.0.0.1:1"}) == resolve({"listen-peer-urls": "http://10.0.0.1:1/"})
    assert resolve({"listen-peer-urls": "tcp://10.0.0.1:1"}).members[0].peer_url == "http://10.0.0.1:1"


def test_a_configuration_survives_its_file(tmp_path: Path) -> None:
    config = resolve({"listen-metrics-urls": "http://127.0.0.1:1,http://[::1]:2"}, run_dir="/run/x")
    config.save(str(tmp_path / "node.json"))
    loaded = NodeConfig.load(str(tmp_path / "node.json"))
    assert loaded == config
    assert loaded.members[0].name == "default"
    assert loaded.ipc("raft.sock") == "/run/x/raft.sock"


AUTOMATIC = {"auto-tls": "true"}
TRACED = {"enable-distributed-tracing": "true"}
CERTIFIED = {"listen-client-urls": "https://127.0.0.1:2379", "cert-file": "/c.pem", "key-file": "/c.key"}


def test_tls_of_the_gateway(tmp_path: Path) -> None:
    config = resolve({**CERTIFIED, "trusted-ca-file": "/ca.pem", "client-cert-auth": "true", "client-crl-file": "/crl"})
    assert config.tls == Tls("/c.pem", "/c.key", "/ca.pem", "/crl", "", "", 12, 0, 0, names_users=True)
    trusting = resolve({**CERTIFIED, "trusted-ca-file": "/ca.pem", "client-crl-file": "/crl"}).tls
    assert trusting == config.tls._replace(names_users=False), "as with etcd, only --client-cert-auth does that"
    assert config.listen_client == ("tls://127.0.0.1:2379",)
    assert config.advertise_client_urls == ("https://127.0.0.1:2379",), "what the member list shows"
    config.save(str(tmp_path / "node.json"))
    assert NodeConfig.load(str(tmp_path / "node.json")) == config
    both = resolve({**CERTIFIED, "listen-client-urls": "https://127.0.0.1:2379,http://127.0.0.1:2378"})
    assert both.advertise_client_urls == ("https://127.0.0.1:2379", "http://127.0.0.1:2378")
    other = resolve({"advertise-client-urls": "https://db1.example:443"})
    assert (other.tls, other.advertise_client_urls) == (None, ("https://db1.example:443",)), "somebody else does it"


def test_tls_of_the_metrics() -> None:
    """The same files are used for both ports, and either port alone can need them."""
    metrics = {"listen-metrics-urls": "http://127.0.0.1:1,https://127.0.0.1:2"}
    config = resolve({**CERTIFIED, **metrics, "listen-client-urls": "http://127.0.0.1:2379"})
    assert config.listen_metrics == ("tcp://127.0.0.1:1", "tls://127.0.0.1:2")
    assert config.tls == resolve({**CERTIFIED, **metrics}).tls == resolve(CERTIFIED).tls


def test_sockets_in_the_file_system_are_for_etcds_clients(tmp_path: Path) -> None:
    """All of etcd's spellings. A relative path is relative to the node's working directory, as in etcd."""
    config = resolve({"listen-client-urls": "unix:///run/s1,unix:/run/s2,unix://local:2379,http://127.0.0.1:1"})
    here = str(Path.cwd() / "local:2379")
    assert config.listen_client == ("unix:///run/s1", "unix:///run/s2", f"unix://{here}", "tcp://127.0.0.1:1")
    assert config.advertise_client_urls == (*config.listen_client[:3], "http://127.0.0.1:1")
    assert config.tls is None
    config.save(str(tmp_path / "node.json"))
    assert NodeConfig.load(str(tmp_path / "node.json")) == config
    both = resolve({**CERTIFIED, "listen-client-urls": "unixs:///run/s", "advertise-client-urls": "unixs:/run/s"})
    assert both.listen_client == both.advertise_client_urls == ("unixs:///run/s",)
    assert both.tls == resolve(CERTIFIED).tls


def test_hosts_whose_certificates_are_accepted() -> None:
    mutual = {**CERTIFIED, "trusted-ca-file": "/ca.pem"}
    tls = resolve({**mutual, "client-cert-allowed-hostname": "web.example., 10.0.0.1,[::0001]"}).tls
    assert tls is not None
    assert tls.hosts == "web.example,10.0.0.1,::1"


def test_files_are_absolute_paths() -> None:
    tls = resolve({**CERTIFIED, "cert-file": "c.pem"}).tls
    assert tls is not None
    assert tls.certificate == str(Path.cwd() / "c.pem")


def test_auto_tls_makes_a_certificate() -> None:
    """--cert-file goes before --auto-tls, as with etcd."""
    automatic = {"listen-client-urls": "https://127.0.0.1:2379", "auto-tls": "true", "data-dir": "/d"}
    made = Tls("/d/fixtures/client/cert.pem", "/d/fixtures/client/key.pem", "", "", "", "", 12, 0, 1)
    assert resolve(automatic).tls == made
    assert resolve({**automatic, "self-signed-cert-validity": "3"}).tls == made._replace(make_years=3)
    assert resolve({**automatic, **CERTIFIED}).tls == resolve(CERTIFIED).tls


@pytest.mark.parametrize(
    ("chosen", "meant"),
    [
        ({}, ("", 12, 0)),
        ({"tls-min-version": "TLS1.3", "tls-max-version": "TLS1.3"}, ("", 13, 13)),
        ({"tls-min-version": "", "tls-max-version": "TLS1.2"}, ("", 0, 12)),
        (
            {"cipher-suites": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, TLS_RSA_WITH_AES_256_CBC_SHA"},
            ("ECDHE-RSA-AES128-GCM-SHA256:AES256-SHA", 12, 0),
        ),
        (
            {"cipher-suites": "TLS_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"},
            ("ECDHE-ECDSA-CHACHA20-POLY1305", 12, 0),
        ),
        ({"cipher-suites": "TLS_AES_128_GCM_SHA256"}, ("", 13, 0)),
    ],
)
def test_versions_and_suites(chosen: dict[str, str], meant: tuple[str, int, int]) -> None:
    """A list without suites of TLS 1.2 leaves only TLS 1.3, whose suites can't be chosen (Go's crypto/tls)."""
    tls = resolve({**CERTIFIED, **chosen}).tls
    assert tls is not None
    assert (tls.ciphers, tls.version_min, tls.version_max) == meant


def test_names_of_the_gateways() -> None:
    assert resolve({}).gateways == ("gateway",)
    assert resolve({"gateway-processes": "3"}).gateways == ("gateway", "gateway-2", "gateway-3")
    assert resolve({"gateway-processes": "3", "listen-client-urls": ""}).gateways == ()


def test_the_largest_request_fits_into_a_segment_of_the_log() -> None:
    """With what else is in its batch, and beside the room that a leader leaves."""
    largest = Limits(max_request_bytes=REQUEST_BYTES_LIMIT).batch_bytes_max
    assert largest + ENTRY_OVERHEAD_BYTES + WAL_RESERVE_BYTES + VOTES_BYTES < SEGMENT_BYTES <= PEER_BYTES_MAX


THREE = "a=http://h1:2380,b=http://h2:2380,c=http://h3:2380"


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"election-timeout": "400"}, "at least 5 times --heartbeat-interval 100"),
        ({"election-timeout": "50001"}, "at most 50000 ms"),
        ({"heartbeat-interval": "0"}, "at least 1 ms"),
        ({"heartbeat-interval": "fast"}, "--heartbeat-interval 'fast': expected a whole number"),
        ({"max-txn-ops": "0128"}, "A leading zero means octal, so remove it"),
        ({"max-txn-ops": "-1"}, "--max-txn-ops -1: expected 0 or more"),
        ({"max-request-bytes": "0"}, "--max-request-bytes 0: expected at least 1"),
        ({"watch-progress-notify-interval": "5"}, "expected a duration like 5s"),
        ({"log-format": "xml"}, "--log-format 'xml': expected one of console, json"),
        ({"cache-bytes": "1048575"}, "--cache-bytes 1048575: expected 1048576 to 1099511627776"),
        ({"cache-bytes": "1099511627777"}, "--cache-bytes 1099511627777: expected 1048576 to 1099511627776"),
        ({"value-cache-bytes": "1099511627777"}, "--value-cache-bytes 1099511627777: expected 0 to 1099511627776"),
        ({"gateway-processes": "0"}, "--gateway-processes 0: expected 1 to 64"),
        ({"log-level": "loud"}, "expected one of debug, info, warn, error"),
        ({**TRACED, "distributed-tracing-sampling-rate": "1000001"}, "expected 0 to 1000000"),
        ({"initial-cluster-state": "old"}, "expected one of new, existing"),
        ({"name": ""}, "--name ''"),
        ({"name": "a,b"}, "--name 'a,b'"),
        ({"name": "d", "initial-cluster": THREE}, 'couldn\'t find local name "d" in the initial cluster'),
        ({"name": "a", "initial-cluster": THREE + ",d=http://h3:2380"}, "gives tcp://h3:2380 to 'c' and to 'd'"),
        ({"initial-cluster": "http://h1:2380"}, "expected NAME=URL,NAME=URL"),
        ({"initial-cluster": "a=h1:2380"}, "expected http://HOST:PORT or https://HOST:PORT"),
        (
            {"listen-native-url": "https://127.0.0.1:2381"},
            "https is for etcd's clients, the metrics and the other members",
        ),
        (
            {"listen-peer-urls": "unix:///s", "initial-cluster-state": "existing"},
            "On one machine, use http://127.0.0.1:PORT",
        ),
        ({"listen-metrics-urls": "https://127.0.0.1:1"}, "are needed for https in --listen-metrics-urls"),
        ({"listen-client-urls": "unix://"}, "expected a file path"),
        ({"listen-client-urls": "unix:///directory/"}, "expected a file path"),
        ({"listen-client-urls": f"unix:///{'s' * 107}"}, "expected a file path of at most 107 bytes"),
        ({"listen-client-urls": "unix:///s,unixs:/s", **AUTOMATIC}, "are the same address"),
        ({"listen-client-urls": "unixs:///s"}, "--cert-file and --key-file, or --auto-tls, are needed"),
        ({"listen-peer-urls": "http://127.0.0.1"}, "expected HOST:PORT"),
        ({"listen-peer-urls": "http://127.0.0.1:65536"}, "'65536' is not a port"),
        ({"listen-peer-urls": "http://127.0.0.1:x"}, "'x' is not a port"),
        ({"listen-peer-urls": "http://127.0.0.1:2380/path"}, "not a port|expected HOST:PORT"),
        ({"listen-peer-urls": "http://::1:2380"}, "expected HOST:PORT"),
        ({"listen-peer-urls": ""}, "expected at least one URL"),
        ({"listen-native-url": "tcp://db1.example:2381"}, "expected an IP address or localhost to listen on"),
        ({"listen-native-url": "tcp://127.0.0.1:2380"}, "are the same address: tcp://127.0.0.1:2380"),
        ({"listen-metrics-urls": "http://localhost:2379"}, "are the same address"),
        ({"listen-client-urls": "https://127.0.0.1:1"}, "--cert-file and --key-file, or --auto-tls, are needed"),
        ({**CERTIFIED, "key-file": ""}, "--cert-file and --key-file go together"),
        ({**CERTIFIED, "auto-tls": "perhaps"}, "--auto-tls 'perhaps': expected true or false"),
        ({**CERTIFIED, "tls-min-version": "TLS1.1"}, "expected one of TLS1.2, TLS1.3"),
        ({**CERTIFIED, "tls-min-version": "TLS1.3", "tls-max-version": "TLS1.2"}, "is above --tls-max-version"),
        ({**CERTIFIED, "cipher-suites": "TLS_FOO"}, "--cipher-suites: 'TLS_FOO' is not one of"),
        (
            {**CERTIFIED, "cipher-suites": "TLS_RSA_WITH_AES_128_CBC_SHA", "tls-min-version": "TLS1.3"},
            "which --tls-min-version rules out",
        ),
        (
            {**CERTIFIED, "cipher-suites": "TLS_AES_128_GCM_SHA256", "tls-max-version": "TLS1.2"},
            "names none of TLS 1.2",
        ),
        (
            {"listen-client-urls": "https://127.0.0.1:1", "auto-tls": "1", "self-signed-cert-validity": "0"},
            "expected 1 to 100 years",
        ),
    ],
)
def test_invalid_settings_are_refused_with_the_reason(settings: dict[str, str], reason: str) -> None:
    """A node that starts with another configuration than its owner intended is worse than one that doesn't start."""
    with pytest.raises(ConfigError, match=reason):
        resolve(settings)


@pytest.mark.parametrize(
    ("mode", "text", "kept"),
    [
        ("periodic", "0", 0), ("periodic", "1", 3600), ("periodic", "1h30m", 5400), ("periodic", "1.5m", 90),
        ("periodic", "2000ms", 2), ("periodic", "0s", 0), ("revision", "1000", 1000), ("revision", "0", 0),
        ("periodic", "10ms", 1), ("periodic", "+1", 3600), ("periodic", "-1h", 0), ("revision", "1h", 0),
    ],
)  # fmt: skip
def test_the_retention_of_auto_compaction(mode: str, text: str, kept: int) -> None:
    """etcd's: hours, a duration, or revisions."""
    config = resolve({"auto-compaction-mode": mode, "auto-compaction-retention": text})
    assert (config.auto_compaction_mode, config.auto_compaction_retention) == (mode, kept)


@pytest.mark.parametrize(("mode", "text"), [("periodic", "-1"), ("periodic", "1x"), ("revision", "1x"), ("", "1")])
def test_a_wrong_retention_is_refused(mode: str, text: str) -> None:
    with pytest.raises(ConfigError, match="--auto-compaction"):
        resolve({"auto-compaction-mode": mode, "auto-compaction-retention": text})
