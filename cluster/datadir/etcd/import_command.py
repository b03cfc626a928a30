"""The command that a node prints for data of etcd that it does not import by itself.

Each member of a cluster prints its own command, and together they must restore one cluster. So all that determines the
cluster is the same in each, and none of it comes from a node's settings, which differ once members have been added:

    the file      a copy of one member's database, which does not exist until the operator has made it
    the members   those in etcd's data that have ever started
    the IDs       etcd's cluster ID, and the default token, because etcd does not record its own

The settings are used only for a single member, and if etcd's data has no usable members.
"""

from __future__ import annotations

import shlex
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.config.initial_cluster import DEFAULT_TOKEN
from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from cluster.config.urls import peer_address
from cluster.datadir import access, container
from cluster.datadir.etcd.etcd_files import DATABASE
from cluster.datadir.ownership import own_entry
from storage.log.configuration import MEMBERS_MAX

if TYPE_CHECKING:
    from cluster.datadir.etcd.etcd_members import Members
    from cluster.datadir.etcd.etcd_state import State

COMMON_FILE = "import.db"
"""The name of the database copy that all members import. It goes into etcd's folder `member`, where it disturbs neither
etcd nor a restore."""


def remedy(config: NodeConfig, database: Path | None, state: State | None) -> str:
    """The instructions for a manual import: the steps, and then the command, so that it is easy to copy. `database` and
    `state` are None if they are unknown."""
    source = database or Path("ETCD-DATA-DIR", DATABASE)
    if config.peers or (state is not None and has_peers(state)):
        source = source.parents[1] / COMMON_FILE
        steps = (
            "To import it, stop etcd's clients, and then all members of etcd with SIGTERM. All must import the same "
            f"file: take the {DATABASE} of the member whose message has the highest index{_position(state)}, and copy "
            f"it to member/{COMMON_FILE} on every member{access.where_to_act(source)}.{_if_behind(state)} On every "
            f"member, run its command {access.where_to_run()}. The commands must have the same --initial-cluster and "
            "--initial-cluster-token. When all have succeeded, start the nodes again."
        )
    else:
        steps = (
            "To import it, stop etcd's clients, stop etcd with SIGTERM, run the command below "
            f"{access.where_to_run()}, and start this node again."
        )
    if database is None:
        steps += " Replace ETCD-DATA-DIR by etcd's data directory."
    words = ["kvorum", "snapshot", "restore", str(source), "--skip-hash-check", "--data-dir", config.data_dir]
    if Path(config.wal_dir) != Path(config.data_dir, "wal"):
        words += ["--wal-dir", config.wal_dir]
    words += _flags_from_etcd(state) or _flags_from_settings(config)
    return f"{steps} etcd's files stay as they are. Command: {shlex.join(words)}"


def catch_up(state: State) -> str:
    """The remedy that makes etcd apply its whole WAL to its database."""
    program = "etcd from its own image" if container.in_image() else "etcd"  # in this image, `etcd` is kvorum
    where = "on this data" if len(state.members) == 1 else "on this member and on the others"
    return (
        f"Stop etcd's clients, start {program} {where}, wait until it is healthy, and stop it with SIGTERM. With "
        "etcd 3.4, put any key before you stop it"
    )


def has_peers(state: State) -> bool:
    """Whether another member has ever started, and so has a database too."""
    return len(_started(state)) > 1


def _position(state: State | None) -> str:
    """The words that name the index of this member's database, if that is final."""
    return "" if state is None or state.is_running else f" (this member's is {state.reached})"


def _if_behind(state: State | None) -> str:
    """The sentences for a member whose WAL has writes that its database lacks, as after a kill; "" for any other."""
    if state is None or not state.needed:
        return ""
    return (
        f" This member's WAL is ahead of its database, up to index {state.needed}. Only if no member's index is that "
        f"high, etcd must first apply it: {catch_up(state)}. Then begin again."
    )


def _started(state: State) -> Members:
    """The members that have ever started, which gives them a name, and this member."""
    return {id: (name, urls) for id, (name, urls) in state.members.items() if name or id == state.member_id}


def _flags_from_etcd(state: State | None) -> list[str]:
    """The restore flags for the members in etcd's data. Empty unless the data has a cluster of several members that
    includes this one, and kvorum can form it."""
    if state is None:
        return []
    members = _started(state)
    if not 1 < len(members) <= MEMBERS_MAX or state.member_id not in members or not _has_usable_urls(members):
        return []
    uses = Counter(name for name, _ in members.values())  # etcd lets members share a name
    names = {id: name if name and uses[name] == 1 else f"{id:x}" for id, (name, _) in members.items()}
    entries = sorted(f"{names[id]}={url}" for id, (_, urls) in members.items() for url in urls)
    flags = _flags(names[state.member_id], members[state.member_id][1], entries, DEFAULT_TOKEN)
    return [*flags, "--cluster-id", f"{state.cluster_id:x}"]


def _flags_from_settings(config: NodeConfig) -> list[str]:
    entries = [f"{member.name}={url}" for member in config.members for url in member.peer_urls]
    return _flags(config.name, list(own_entry(config).peer_urls), entries, config.initial_cluster_token)


def _flags(name: str, urls: list[str], entries: list[str], token: str) -> list[str]:
    own = ["--name", name, "--initial-advertise-peer-urls", ",".join(urls)]
    return [*own, "--initial-cluster", ",".join(entries), "--initial-cluster-token", token]


def _has_usable_urls(members: Members) -> bool:
    try:
        for _, urls in members.values():
            for url in urls:
                peer_address(url)
    except ConfigError:
        return False
    return True
