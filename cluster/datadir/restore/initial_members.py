"""Detects a stale --initial-cluster in a node's settings, which must not be used for a restore.

Each member is restored on its own machine, and members with different lists form different clusters. A node reads the
setting only while its data directory is empty, so after a membership change every machine keeps the list from its first
start:

    n1, n2    initial-cluster = n1, n2, n3                 lacks n4, which a later backup records
    n4        initial-cluster = n1, n2, n4    "existing"   shows the change even if the backup is older

Both cases are rejected, unless the list is given on the command line. A cluster that shares no peer address with the
backup is a copy on other machines, and may have any members. If the lists differ anyway, a member that is left without
a quorum stops as soon as its peers have formed a different cluster (cluster/ipc/join.py).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from urllib.parse import urlsplit

from cluster.config.node import NodeConfig
from kvorum._shared.bbolt import Damaged, Database

_REMEDY = (
    "Machines with different lists would form different clusters. Give the flag "
    "--initial-cluster NAME=URL,NAME=URL,... with all members of the restored cluster, the same on every machine"
)


def inherits_members(settings: Mapping[str, str], flags: Mapping[str, str]) -> bool:
    """Whether the member list comes from the node's file or environment.

    Without a list, the node's peer URL defines the only member.
    """
    deciding = ("initial-cluster", "listen-peer-urls", "initial-advertise-peer-urls")
    return not flags.get("initial-cluster") and any(settings.get(name) and name not in flags for name in deciding)


def stale_members(config: NodeConfig, snapshot: Database) -> str:
    """Why the members in `config` may differ from those on the other machines. "" if nothing suggests that.

    Raises:
      Damaged: the snapshot's record of a member is malformed.
    """
    if config.initial_cluster_state == "existing":
        return (
            'these are the settings of a member that joined later (initial-cluster-state is "existing"), so the '
            f"other members' initial-cluster is likely to differ. {_REMEDY}"
        )
    configured = {_host_and_port(address) for member in config.members for address in member.addresses}
    recorded = _recorded(snapshot)
    missing = [urls for urls in recorded if configured.isdisjoint(map(_host_and_port, urls))]
    # If all recorded members are missing, this is a copy on other machines, which may have any members.
    if 0 < len(missing) < len(recorded):
        named = ", ".join(url for urls in missing for url in urls)
        return f"initial-cluster in the settings lacks a member of the snapshot's cluster: {named}. {_REMEDY}"
    return ""


def _recorded(snapshot: Database) -> list[list[str]]:
    """The peer URLs of each member. kvorum records them from the first membership change on, etcd always."""
    peer_urls = []
    for id, member in snapshot.entries(b"members"):
        try:
            urls = json.loads(member)["peerURLs"]
            peer_urls.append([urlsplit(url).geturl() for url in urls])
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise Damaged(f"the record of member {id!r} is malformed: {error}") from error
    return peer_urls


def _host_and_port(url: str) -> str:
    """The URL without its scheme, which changes when a cluster enables TLS."""
    return urlsplit(url).netloc.lower()
