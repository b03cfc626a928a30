"""What users, an audit log and encryption cost.

A new cluster of three nodes of each kind takes turns with a new plain one:

    plain        no users, no encryption
    users        auth is enabled, and the client is a user who may write this range only
    audited      the same, and each write is in the audit log
    tls          members encrypt what they send each other
    curve        clients encrypt what they send to members
"""

from __future__ import annotations

import tempfile
from pathlib import Path

from cluster.cli import keygen
from kvorum import Client
from ops.bench.bursts import END, PREFIX, compare
from ops.bench.figures import Options, Row
from ops.bench.systems import Member, created, running

USER, PASSWORD = "writer", "secret"
PAIRS = 20
KINDS = {
    "users": "authentication",
    "audited": "authentication and an audit log of all writes",
    "tls": "peer TLS",
    "curve": "CURVE",
}


def configure(member: Member, kind: str, keys: Path) -> None:
    if kind == "audited":
        member.settings["audit-log"] = member.data.with_suffix(".audit")
    elif kind == "tls":
        member.peer_url = f"https://{member.address['peer']}"
        member.settings |= {"listen-peer-urls": member.peer_url, "peer-auto-tls": "true"}
    elif kind == "curve":
        member.settings |= {"native-curve-secret-key": keys / "server.key_secret", "native-curve-allowed-keys": keys}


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


def measure(kind: str, pairs: int, under: Path) -> Row:
    """Both sides write at the leader, because forwarding costs more than some of the features."""
    print(KINDS[kind])
    with (
        running("kvorum", 3, under) as baseline,
        Client(baseline.leader().native, discover=False, timeout=30) as plain,
        created("kvorum", 3, under) as cluster,
    ):
        for member in cluster.members:
            configure(member, kind, under)
        cluster.start()
        leader, who = cluster.leader().native, {}
        if kind in ("users", "audited"):
            enable_users(leader)
            who = {"user": USER, "password": PASSWORD}
        elif kind == "curve":
            who = {"curve_server_key": f"{under}/server.key", "curve_client_key": f"{under}/server.key_secret"}
        with Client(leader, discover=False, timeout=30, **who) as client:
            client.get(PREFIX)  # logs in
            return compare(f"puts/s, {KINDS[kind]}", plain, client, pairs)


def rows(options: Options) -> list[Row]:
    with tempfile.TemporaryDirectory(dir=options.directory) as directory:
        under = Path(directory)
        keygen.main(f"{under}/server", "")
        return [measure(kind, 1 if options.quick else PAIRS, under) for kind in KINDS]
