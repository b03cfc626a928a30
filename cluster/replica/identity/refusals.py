"""The error with which a member refuses to run, and the texts that tell the operator what to do.

A *sighting* is a message from a member of a running cluster, which shows this node that the cluster exists. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.config.node import NodeConfig
from cluster.datadir.files import REFUSED
from cluster.ipc.sighting import Sighting

REMEDY: Final = (
    "Start this member with the --data-dir and --wal-dir that it had last, and check that they are mounted. If they "
    "are lost, leave the member stopped: the others continue without it. Remove it with `kvorumctl member remove` "
    "and add a new one"
)
BEGIN_AGAIN: Final = (
    "To replace that cluster by a new one, give all new members another --initial-cluster-token, with which no member "
    "of that cluster has ever been started"
)


class LogLost(Exception):
    """The error for a log that is not the one that this member had before: it doesn't fit the store, or a peer knows
    another one.

    `by_peers`: only a peer could detect it, so the refusal must be recorded for later starts
    (cluster/datadir/own_log.py). `blames_settings`: the likely cause is a wrong --initial-cluster, because the other
    members that it lists form a cluster without this member's ID. `is_intact`: the peers have lost entries, and this
    member has not, so it may continue alone.
    """

    def __init__(
        self, reason: str, by_peers: bool = False, *, blames_settings: bool = False, is_intact: bool = False
    ) -> None:
        super().__init__(reason)
        self.by_peers = by_peers
        self.blames_settings = blames_settings
        self.is_intact = is_intact


def already_bootstrapped(own: int, evidence: str, *, has_served: bool) -> LogLost:
    """The error for member `own`, which its peers have known with another log. `evidence` is the text that says how
    this is known. `has_served` says that the member has already participated with its present log, so the text warns of
    lost writes."""
    if has_served:
        harm = "This member has begun a second history: the cluster lacks the writes that it has acknowledged since"
    else:
        harm = "Without that log this member could help to undo acknowledged writes"
    return LogLost(
        f"member {own:x} has already been bootstrapped: {evidence}. {harm}. {REMEDY}. To begin again with an empty "
        "cluster, stop all members and remove their data directories",
        True,
    )


def without_place(config: NodeConfig, sighting: Sighting) -> str:
    """The text for a member whose own cluster has no member with its ID, and that cannot apply for a new one."""
    forget = f"If that cluster is gone for good, delete {config.data_dir}/{REFUSED} and restart this member"
    remedy = f"{how_to_join(config, sighting)}. {BEGIN_AGAIN}. {forget}"
    former = _former_id(config, sighting)
    if not former:
        return (
            f"the others in --initial-cluster already form a cluster, which doesn't know this member. To join it, "
            f"run {remedy}"
        )
    return (
        f"member {former:x} has already been bootstrapped: member {sighting.sender:x} has this peer address in its "
        "cluster, whose data this member lacks. If it was just added, start with --initial-cluster-state existing. "
        "Otherwise start it with the --data-dir and --wal-dir that it had last, and check that they are mounted. "
        f"If they are lost, run {remedy}"
    )


def how_to_join(config: NodeConfig, sighting: Sighting) -> str:
    """The commands that add this node to the sighted cluster."""
    former = _former_id(config, sighting)
    remove = f"`kvorumctl member remove {former:x}` and then " if former else ""
    add = f"`kvorumctl member add {config.name} --peer-urls={','.join(_own_urls(config))}`"
    return f"{remove}{add} on a running member, and start this one with the settings that it prints"


def _former_id(config: NodeConfig, sighting: Sighting) -> int:
    """The ID of the sighted cluster's member at this node's address; 0 if it has none."""
    if sighting.receiver:
        return sighting.receiver
    for id, urls in sighting.urls.items():
        if not set(_own_urls(config)).isdisjoint(urls.split(",")):
            return id
    return 0


def _own_urls(config: NodeConfig) -> list[str]:
    return [url for member in config.members if member.id == config.member_id for url in member.peer_urls]
