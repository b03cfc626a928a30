"""Finds the ports of a node that other machines can reach without encryption.

Every port listens on loopback by default, so an exposed port is one that the operator has named. The node starts and
logs a warning, as etcd does. The exception is a plain native port next to an etcd port that requires client
certificates: the native port would give clients without a certificate the same data, so the node refuses to start.
--insecure overrides the refusal and silences the warnings.

Only the node's settings count, not whether authentication is enabled. That is cluster state, which a new member cannot
know, and without encryption the passwords are readable on the network. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_address
from typing import NamedTuple

from cluster.config import listeners
from cluster.config.node import NodeConfig


class Port(NamedTuple):
    """A listener. `url` has a literal IP address."""

    setting: str
    url: str
    encrypted: bool


def exposed(ports: Iterable[Port]) -> list[str]:
    """The settings of the ports that other machines can reach, and that aren't encrypted, as flags."""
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
    """At most two: one for the exposed native ports, and one for the exposed ports that etcd also has."""
    if config.insecure:
        return []
    found = []
    if settings := exposed(_native_ports(config)):
        found.append(
            f"WITHOUT ENCRYPTION: other machines can connect to {' and '.join(settings)}. Everything is sent as plain "
            "text, including passwords, and every client has full access until authentication is enabled. Encrypt "
            "these ports with --native-curve-secret-key, or set --insecure if you trust the network"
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
