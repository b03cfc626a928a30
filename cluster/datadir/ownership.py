"""Compares the settings with the member that a data directory records.

As in etcd, the directory decides the ids and the members. The --initial-* settings may be removed, stale or invalid,
and the member may have a new name and address; differences are only logged. Unlike etcd, a node refuses a directory if
the settings show that the directory belongs to another node. It would otherwise serve another cluster's data, or vote
as a member that may be running elsewhere:

    another cluster   the settings have another token, or a member list that shares no member with the directory's
    another member    both name and address are new, and the settings or the directory assign them to another member

--force-new-cluster accepts any directory, so that it can move a surviving disk to another machine. Pure.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from cluster.config.initial_cluster import DEFAULT_TOKEN, Member, member_id
from cluster.config.node import NodeConfig
from cluster.config.urls import for_clients, peer_address, without_scheme


class Owner(NamedTuple):
    """The member that a data directory belongs to, as member.json records it. `name` is that of the last start;
    `members` are those of the first start. `joined` says that the member got its ID from a running cluster, and
    `snapshot_id` is 0 unless the cluster was restored from a snapshot."""

    cluster_id: int
    member_id: int
    name: str
    token: str
    joined: bool
    members: tuple[Member, ...]
    snapshot_id: int

    @property
    def member(self) -> Member:
        return next(member for member in self.members if member.id == self.member_id)._replace(name=self.name)


def mismatch_reason(owner: Owner, config: NodeConfig) -> str:
    """Why the directory of `owner` is not this node's, as the rest of a sentence after its path; "" if it is."""
    if config.force_new_cluster:
        return ""
    own = own_entry(config)
    # The settings give this member the name or an address that the directory records.
    is_known = _overlap(own, owner.member)
    if _has_other_token(owner, config, is_known=is_known):
        return (
            f"belongs to cluster {owner.cluster_id:x} ({owner.name}), whose token is {owner.token!r}, but "
            f"--initial-cluster-token is {config.initial_cluster_token!r}. Remove that setting if this is the right "
            "directory, or give another --data-dir"
        )
    if is_known:
        return ""
    remedy = f"If this is the right directory, use --name {shlex.quote(owner.name)}; otherwise give another --data-dir"
    if any(_overlap(own, recorded) for recorded in owner.members if recorded.id != owner.member_id) or any(
        _overlap(owner.member, peer) for peer in config.peers
    ):
        return (
            f"belongs to member {owner.member_id:x} ({owner.name}), but the settings describe another member of its "
            f"cluster ({config.name}). {remedy}"
        )
    # A restore without --name and --initial-cluster records only a default member, which says nothing about its
    # cluster.
    is_unnamed_restore = bool(owner.snapshot_id) and owner.name == "default" and len(owner.members) == 1
    shares_a_member = any(_overlap(peer, recorded) for peer in config.peers for recorded in owner.members)
    if config.peers and not shares_a_member and not is_unnamed_restore:
        return (
            f"belongs to cluster {owner.cluster_id:x} ({_listed(owner.members)}), but --initial-cluster has none of "
            f"its members. {remedy}"
        )
    return ""


def differences(owner: Owner, config: NodeConfig, roster: Mapping[int, str]) -> list[str]:
    """A warning for each --initial-* setting that is given and differs from what the directory records.

    `roster` has the present members' peer URLs, separated by commas; it is empty if they are the first ones.
    """
    warnings = []
    present = _present_members(owner, roster)
    ignored = "is ignored, because this member has data"
    if config.initial_cluster_error:
        warnings.append(f"--initial-cluster {ignored}; a first start would fail: {config.initial_cluster_error}")
    elif config.initial_cluster_text and not _lists_the_cluster(config, owner, present):
        warnings.append(
            f"--initial-cluster {ignored}. The member list has {_listed(present)}, and only `member add`, "
            "`member remove` and `member update` change that"
        )
        if owner.snapshot_id and len(owner.members) == 1 and config.peers:
            warnings.append(
                "this member was restored as a cluster of its own. For one cluster of several members, restore each "
                "of them with --name, --initial-cluster and --initial-advertise-peer-urls"
            )
    advertised = {without_scheme(url.strip()) for url in config.initial_peer_urls_text.split(",") if url.strip()}
    own = next(member for member in present if member.id == owner.member_id)
    if advertised and advertised != set(map(without_scheme, own.addresses)):
        warnings.append(
            f"--initial-advertise-peer-urls {ignored}. The member list has it at {','.join(own.peer_urls)}, and "
            f"only `member update {owner.member_id:x}` gives it other peer URLs"
        )
    # Another token does not change the cluster's ID. But the member shows it to its peers from now on
    # (`with_recorded_identity`), and an empty node recognizes its cluster by the token.
    if is_explicit(config.initial_cluster_token) and config.initial_cluster_token != owner.token:
        warnings.append(
            f"--initial-cluster-token {ignored}. It belongs to cluster {owner.cluster_id:x}, and empty nodes with this "
            "token will now take that cluster for their own"
        )
    return warnings


def rejoining(config: NodeConfig, roster: Mapping[int, str]) -> str:
    """The remedy for a member without which another has continued by --force-new-cluster. `config` has the recorded
    identity, and `roster` is that of `differences`."""
    first_urls = [url for member in config.members if member.id == config.member_id for url in member.peer_urls]
    urls = roster.get(config.member_id) or ",".join(first_urls)
    is_wal_inside = config.wal_dir.startswith(f"{config.data_dir}/")
    data = config.data_dir if is_wal_inside else f"{config.data_dir} and {config.wal_dir}"
    add = shlex.join(["kvorumctl", "member", "add", config.name, f"--peer-urls={urls}"])
    return (
        f"Disable this member. To reuse the machine, move {data} away, run `{add}` on a member of the surviving "
        "cluster, and start this one with the settings that it prints"
    )


def _present_members(owner: Owner, roster: Mapping[int, str]) -> tuple[Member, ...]:
    """The members in `roster`, or the first ones if it lacks the owner. A later member is named after its ID."""
    if owner.member_id not in roster:
        return owner.members
    names = {member.id: member.name for member in owner.members}
    return tuple(
        Member.at(id, names.get(id, f"{id:x}"), map(peer_address, urls.split(","))) for id, urls in roster.items()
    )


def _lists_the_cluster(config: NodeConfig, owner: Owner, present: tuple[Member, ...]) -> bool:
    """Whether --initial-cluster is the list from which the cluster was founded, or has the owner's first members or the
    `present` ones. Members move one at a time, so each may be listed at its first or at its present addresses."""
    if config.cluster_id == owner.cluster_id:
        return True
    listed = _addresses(config.members)
    for members in (owner.members, present):
        ids = {member.id for member in members}
        found = [member for member in (*owner.members, *present) if member.id in ids and member.addresses in listed]
        if _addresses(found) == listed and {member.id for member in found} == ids and len(listed) == len(ids):
            return True
    return False


def with_recorded_identity(owner: Owner, config: NodeConfig) -> NodeConfig:
    """The settings with the identity of `owner`. An explicit cluster token replaces the recorded one."""
    token = config.initial_cluster_token
    return config._replace(
        cluster_id=owner.cluster_id,
        member_id=owner.member_id,
        initial_cluster_token=token if is_explicit(token) else owner.token,
        joined=owner.joined,
        members=owner.members,
        snapshot_id=owner.snapshot_id,
    )


def _has_other_token(owner: Owner, config: NodeConfig, *, is_known: bool) -> bool:
    """Whether the cluster token in the settings indicates another cluster.

    The check is lenient for a restored or added member, because those procedures often use a different token than the
    member's settings, or none.
    """
    if not is_explicit(config.initial_cluster_token) or config.initial_cluster_token == owner.token:
        return False
    if derives_id(owner.member, config.initial_cluster_token):  # a founder that started late, without the token
        return False
    if owner.snapshot_id or owner.joined:
        return is_explicit(owner.token) and not is_known
    return True


def derives_id(member: Member, token: str) -> bool:
    """Whether the member's ID is the one derived from its peer URLs and `token`, which shows that it has founded a
    cluster with that token."""
    return member.id == member_id(member.peer_urls, token)


def is_explicit(token: str) -> bool:
    """Whether the operator has set this token, as opposed to leaving it out."""
    return token not in ("", DEFAULT_TOKEN)


def own_entry(config: NodeConfig) -> Member:
    """This member among `config.members`."""
    return next(member for member in config.members if member.id == config.member_id)


def _overlap(one: Member, other: Member) -> bool:
    """Whether the two members share their name or an address."""
    if one.name == other.name:
        return True
    addresses = set(map(without_scheme, one.addresses))
    return not addresses.isdisjoint(map(without_scheme, other.addresses))


def _addresses(members: Iterable[Member]) -> set[tuple[str, ...]]:
    return {member.addresses for member in members}


def _listed(members: tuple[Member, ...]) -> str:
    return ",".join(sorted(f"{member.name}={for_clients(url)}" for member in members for url in member.addresses))
