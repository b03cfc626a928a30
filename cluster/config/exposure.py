"""Decides whom the listeners that etcd lacks admit, and finds the ports that are exposed without encryption.

With the same settings, a node admits no one whom etcd would refuse. Every local account can connect to loopback. So if
etcd's API has no TCP address without client certificates, `restrict` changes the defaults:

    native ports   require the *node key*, a CURVE key pair in the data directory (kvorum/keys.py). The credential is
                   the permission to read that file, not an address or a user ID
    metrics port   is not opened. The client port serves the same metrics and health checks

A metrics port that the operator has named serves metrics as in etcd. It has the status page only if all its clients
could also get that data from an API.

An *exposed* port is one that other machines can reach without encryption, so the operator has named it. The node starts
and logs a warning, as etcd does. The exception is a plain native port next to an etcd port that requires client
certificates: the native port would give clients without a certificate the same data, so the node refuses to start.
--insecure overrides the restrictions and the refusal, and silences the warnings.

Only the node's settings count, not whether authentication is enabled. That is cluster state, which a new member cannot
know, and without encryption the passwords are readable on the network. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_address
from typing import NamedTuple

from cluster.config import listeners
from cluster.config.curve import Curve
from cluster.config.node import NodeConfig
from kvorum.keys import NODE_KEY_NAME, Referral


class Port(NamedTuple):
    """A listener. `url` has a literal IP address."""

    setting: str
    url: str
    encrypted: bool


def restrict(config: NodeConfig) -> NodeConfig:
    """A copy of `config` in which the default native and metrics listeners admit no client that etcd would refuse."""
    # `movable_ports` has the settings of kvorum's own listeners that the operator has neither set nor advertised.
    if config.curve is None and "listen-native-url" in config.movable_ports and _bypasses_etcd(config):
        config = config._replace(curve=Curve(f"{config.data_dir}/{NODE_KEY_NAME}"))
    if "listen-metrics-urls" in config.movable_ports:
        config = config._replace(
            listen_metrics=tuple(url for url in config.listen_metrics if shows_status(config, url))
        )
    return config


def shows_status(config: NodeConfig, url: str) -> bool:
    """Whether the metrics listener `url` may serve the status page, which shows more than etcd's metrics port."""
    plain_native = [config.listen_native] if config.curve is None else []
    return config.insecure or _admit_clients_of(config, [*config.listen_client, *plain_native], url)


def _bypasses_etcd(config: NodeConfig) -> bool:
    """Whether an unencrypted loopback port would admit clients that etcd's API refuses, and --insecure is not set."""
    return not config.insecure and not _admit_clients_of(config, config.listen_client, "tcp://127.0.0.1:0")


def _admit_clients_of(config: NodeConfig, urls: Iterable[str], other: str) -> bool:
    """Whether every client that can use the listener `other` could also use one of the listeners `urls`.

    It compares who can reach them, and whether they need a certificate. Unix sockets among `urls` do not count, because
    their file permissions are unknown.
    """
    return any(
        not listeners.path(url)
        and (_is_local(other) or not _is_local(url))
        and (needs_certificate(config, other) or not needs_certificate(config, url))
        for url in urls
    )


def needs_certificate(config: NodeConfig, url: str) -> bool:
    """Whether the client or metrics listener `url` requires client certificates."""
    return listeners.encrypted(url) and bool(config.tls and config.tls.ca)


def advice(config: NodeConfig, *, at_metrics_port: bool = False) -> bytes:
    """The error text for a native client that has no CURVE key or, with `at_metrics_port`, has dialled that port.

    If the client can correct that itself, an encoded Referral with the right address or key file follows the text.
    """
    text = "kvorum:"
    referral = Referral()
    if at_metrics_port:
        native = config.listen_native.replace(f"//{listeners.WILDCARD}:", "//127.0.0.1:")
        text += f" this is the node's metrics port; connect to {native}"
        if config.curve is not None:
            text += ", where"
        referral = Referral(native, config.member_id)
    if config.curve is not None and config.curve.is_node_key:
        text += (
            " the node requires its key, because its settings restrict etcd's API. Run kvorumctl or the Python client"
            " as root or as the node's user, pass the key file as both the server's and the client's"
            " CURVE key, or set --listen-native-url on the node. A restart replaces a missing or damaged key"
        )
        referral = referral._replace(key_file=config.curve.secret_key)
    elif config.curve is not None:
        text += " the node needs CURVE keys: pass the cluster's public key, and a client key that the node allows"
    return text.encode() + (b" " + referral.encode() if any(referral) else b"")


def exposed(ports: Iterable[Port]) -> list[str]:
    """The flags that configure those of `ports` which other machines can reach without encryption."""
    found = [f"--{port.setting}" for port in ports if not port.encrypted and not _is_local(port.url)]
    return list(dict.fromkeys(found))


def _is_local(url: str) -> bool:
    return bool(listeners.path(url)) or ip_address(listeners.host_and_port(url)[0]).is_loopback


def refusal(config: NodeConfig) -> str:
    """The reason to refuse to start with these settings; "" if there is none."""
    settings = exposed(_native_ports(config))
    if config.insecure or not settings or not _requires_client_certificates(config):
        return ""
    return (
        f"{' and '.join(settings)}: other machines could connect here without the client certificate that "
        "--trusted-ca-file requires at --listen-client-urls. Listen on localhost, protect these ports with "
        "--native-curve-secret-key, or set --insecure if only machines that you trust can reach them"
    )


def warnings(config: NodeConfig) -> list[str]:
    """The warnings about unprotected ports: at most one for the native ports, and one for those that etcd also has."""
    if config.insecure:
        return []
    found = []
    if settings := exposed(_native_ports(config)):
        found.append(
            f"WITHOUT ENCRYPTION: other machines can connect to {' and '.join(settings)}. Everything is sent as plain "
            "text, including passwords, and every client has full access until authentication is enabled. Encrypt "
            "these ports with --native-curve-secret-key, or set --insecure if you trust the network"
        )
    elif config.curve is None and _bypasses_etcd(config):
        found.append(
            "EVERY LOCAL ACCOUNT can connect to --listen-native-url, although etcd's API is restricted. Remove that "
            "setting, protect the native ports with --native-curve-secret-key, or set --insecure if you trust them all"
        )
    if settings := exposed(_etcd_ports(config)):
        found.append(
            f"WITHOUT ENCRYPTION: other machines can connect to the http:// addresses in {' and '.join(settings)}, and "
            "anyone on the network path can read and modify the traffic. Use https://, or set --insecure if you trust "
            "the network"
        )
    return found


def _requires_client_certificates(config: NodeConfig) -> bool:
    """Whether other machines need a certificate to use etcd's API.

    False if that API also has an unencrypted address that they can reach.
    """
    ports = _client_ports(config)
    return bool(config.tls and config.tls.ca) and any(port.encrypted for port in ports) and not exposed(ports)


def _native_ports(config: NodeConfig) -> list[Port]:
    urls = {
        "listen-native-url": config.listen_native,
        "listen-watch-url": config.listen_watch,
        "listen-broadcast-url": config.listen_broadcast,
    }
    return [Port(setting, url, encrypted=config.curve is not None) for setting, url in urls.items()]


def _client_ports(config: NodeConfig) -> list[Port]:
    return _ports("listen-client-urls", config.listen_client)


def _etcd_ports(config: NodeConfig) -> list[Port]:
    peers = _ports("listen-peer-urls", config.listen_peers)
    http = _ports("listen-client-http-urls", config.listen_http)
    return peers + _client_ports(config) + http + _ports("listen-metrics-urls", config.listen_metrics)


def _ports(setting: str, urls: Iterable[str]) -> list[Port]:
    return [Port(setting, url, listeners.encrypted(url)) for url in urls]
