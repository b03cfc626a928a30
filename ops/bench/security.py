"""What users, an audit log and encryption cost.

A new cluster of three nodes of each kind takes turns with a new plain one:

    plain        no users, no encryption
    users        auth is enabled, and the client is a user who may write this range only
    audited      the same, and each write is in the audit log
    tls          members encrypt what they send each other
    curve        clients encrypt what they send to members
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from cluster.cli import keygen, local
from kvorum import Client
from ops.bench.bursts import END, PREFIX, compare
from ops.bench.figures import Options, Row
from ops.bench.systems import Cluster, free_block, running, spawn

USER, PASSWORD = "writer", "secret"
PAIRS = 20
KINDS = {
    "users": "authentication",
    "audited": "authentication and an audit log of all writes",
    "tls": "peer TLS",
    "curve": "CURVE",
}


class Nodes:
    """A cluster of kvorum of this kind, whose members find their keys in `keys`."""

    name = "kvorum"

    def __init__(self, kind: str, keys: Path) -> None:
        self._kind, self._keys = kind, keys

    def version(self) -> str:
        return ""

    def start(self, nodes: int, data: Path) -> Cluster:
        places = local.layout(nodes, str(data), free_block(20 * nodes))
        urls = {place.name: place.url(local.STEP_PEER, "https") for place in places}
        roots = []
        for place in places:
            settings = {
                "audited": {"audit-log": str(data / f"{place.name}.audit")},
                "tls": {
                    "listen-peer-urls": urls[place.name],
                    "initial-advertise-peer-urls": urls[place.name],
                    "initial-cluster": ",".join(f"{name}={url}" for name, url in urls.items()),
                    "peer-auto-tls": "true",
                },
                "curve": {
                    "native-curve-secret-key": str(self._keys / "server.key_secret"),
                    "native-curve-allowed-keys": str(self._keys),
                },
            }
            words = local.arguments(places, place, settings.get(self._kind, {}))
            roots.append(spawn([sys.executable, "-m", "cluster.cli.main", *words], data / "log"))
        endpoints = [place.url(local.STEP_NATIVE) for place in places]
        health = [place.url(local.STEP_METRICS, "http") + "/health" for place in places]
        return Cluster(endpoints, health, roots, data / "log", per_node=True)


def enable_users(endpoint: str) -> None:
    with Client(endpoint, discover=False, timeout=30) as client:
        client.add_user("root", "root")
        client.add_role("root")
        client.grant_role("root", "root")
        client.add_user(USER, PASSWORD)
        client.add_role(USER)
        client.grant_permission(USER, "readwrite", PREFIX, END)
        client.grant_role(USER, USER)
        client.enable_auth()


def leader(cluster: Cluster, who: dict[str, str]) -> str:
    """Both sides write at the leader, because forwarding costs more than some of the features."""
    for endpoint in cluster.endpoints:
        with Client(endpoint, discover=False, timeout=30, **who) as client:
            status = client.status()
            if status.leader == status.header.member_id:
                return endpoint
    raise RuntimeError("the cluster has no leader")


def measure(kind: str, pairs: int, under: Path) -> Row:
    print(KINDS[kind])
    with (
        running(Nodes("plain", under), 3, under) as baseline,
        Client(leader(baseline, {}), discover=False, timeout=30) as plain,
        running(Nodes(kind, under), 3, under) as cluster,
    ):
        who = {}
        if kind in ("users", "audited"):
            enable_users(cluster.endpoints[0])
            who = {"user": USER, "password": PASSWORD}
        elif kind == "curve":
            who = {"curve_server_key": f"{under}/server.key", "curve_client_key": f"{under}/server.key_secret"}
        with Client(leader(cluster, who), discover=False, timeout=30, **who) as client:
            client.get(PREFIX)  # logs in
            return compare(f"puts/s, {KINDS[kind]}", plain, client, pairs)


def rows(options: Options) -> list[Row]:
    with tempfile.TemporaryDirectory(dir=options.directory) as directory:
        under = Path(directory)
        keygen.main(f"{under}/server", "")
        return [measure(kind, 1 if options.quick else PAIRS, under) for kind in KINDS]
