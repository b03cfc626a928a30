"""--discovery-srv: reads the members of a new cluster from DNS SRV records, as etcd does.

    _etcd-server._tcp.example.com.      SRV  0 0 2380 infra1.example.com.      one record for each member
    _etcd-server-ssl._tcp.example.com.  SRV  0 0 2380 infra1.example.com.      ... whose peer URL begins with https://

A member finds its own record by its peer URL, literally or after name resolution. DNS is queried only until the member
has a data directory. After that, the membership comes from the cluster. For the same reason only a new member refuses
etcd's discovery service (--discovery-endpoints), which kvorum lacks.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping

from cluster.config import data_names
from cluster.config.etcd_settings import NO_DISCOVERY
from cluster.config.initial_cluster import Unresolved
from cluster.config.settings import BY_NAME, ConfigError
from kvorum._shared import host_port

Lookup = Callable[[str], list[tuple[str, int]]]
"""A function that returns the hosts and ports of a name's SRV records; empty if the name does not exist.

It raises ConfigError if the query fails.
"""


def find_members(values: Mapping[str, str], lookup: Lookup | None = None) -> dict[str, str]:
    """The settings `values`, with the members from DNS if --discovery-srv is set. Raises ConfigError.

    "data-dir" must name the directory that the node will use (cluster/startup/configuration.py).
    """
    domain = values.get("discovery-srv", "")
    suffix = values.get("discovery-srv-name", "")
    has_data = data_names.names_its_members(values["data-dir"])
    if not has_data and (values.get("discovery-endpoints") or values.get("discovery-token")):
        raise ConfigError(f"--discovery-endpoints and --discovery-token are not supported: {NO_DISCOVERY}")
    if not domain:
        if suffix and not has_data and not values.get("initial-cluster"):
            raise ConfigError("--discovery-srv-name needs --discovery-srv: the domain that has the records")
        return dict(values)
    if values.get("initial-cluster"):
        raise ConfigError("--initial-cluster and --discovery-srv both name the members: give one of them")
    if has_data:
        return dict(values)
    lookup = lookup or _srv
    services = {scheme: f"_{name}{suffix and '-'}{suffix}._tcp.{domain}" for scheme, name in _SERVICES.items()}
    record_schemes = {record: scheme for scheme, service in services.items() for record in lookup(service)}
    if not record_schemes:
        raise Unresolved(f"--discovery-srv {domain}: DNS has no SRV records {' or '.join(services.values())}")
    return {**values, **_cluster(record_schemes, values, domain)}


_SERVICES = {"http": "etcd-server", "https": "etcd-server-ssl"}


def _cluster(found: Mapping[tuple[str, int], str], values: Mapping[str, str], domain: str) -> dict[str, str]:
    """The values of initial-cluster and initial-advertise-peer-urls that the SRV records imply.

    `found` maps the host and port of each record to its URL scheme. Raises ConfigError unless exactly one record
    matches this member's peer URL.
    """
    peer = (
        values.get("initial-advertise-peer-urls")
        or values.get("listen-peer-urls")
        or BY_NAME["listen-peer-urls"].default
    )
    host, port = host_port.split(peer.rstrip("/"))
    # Find this member's record: by its literal host and port. If none matches, compare the resolved addresses.
    own = [record for record in found if record == (host, int(port or 0))] if port.isdecimal() else []
    if not own:
        own_addresses = _addresses(host, port)
        own = [record for record in found if own_addresses & _addresses(record[0], str(record[1]))]
    if len(own) != 1:
        records = ", ".join(f"{host}:{port}" for host, port in found)
        raise (ConfigError if own else Unresolved)(
            f"--discovery-srv {domain}: {len(own)} of the records ({records}) are for this member, {peer}"
        )
    name = values.get("name") or BY_NAME["name"].default
    urls = {record: f"{scheme}://{record[0]}:{record[1]}" for record, scheme in found.items()}
    # The records have no member names, so each other member is named by its HOST:PORT.
    members = [f"{name if record in own else urls[record].partition('//')[2]}={url}" for record, url in urls.items()]
    return {"initial-cluster": ",".join(members), "initial-advertise-peer-urls": urls[own[0]]}


def _addresses(host: str, port: str) -> set[object]:
    try:
        return {found[4][:2] for found in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)}
    except OSError:
        return set()


def _srv(name: str) -> list[tuple[str, int]]:
    import dns.exception  # only for this setting
    import dns.resolver

    try:
        response = dns.resolver.resolve(name, "SRV")
    except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
        return []
    except dns.exception.DNSException as error:
        raise Unresolved(f"--discovery-srv: the DNS query for {name} failed: {error}") from error
    return sorted((str(record.target).rstrip("."), int(record.port)) for record in response)
