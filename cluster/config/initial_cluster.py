"""The first members of a cluster, from --initial-cluster, and their ids.

Ids are computed, as in etcd, so all members get the same ones without communication. The id of a member is a hash of
its peer URLs and the cluster's token; the id of the cluster is a hash of the ids of its first members. If two clusters
use the same ports by mistake, the members detect it by the differing ids before they mix data.

The list matters only for a first start. Afterwards, the members recorded in the data directory take precedence
(cluster/datadir/ownership.py).
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha1
from typing import Any, NamedTuple

from cluster.config import data_names
from cluster.config.settings import BY_NAME, ConfigError
from cluster.config.urls import for_clients, peer_address
from kvorum._shared import host_port
from storage.log.configuration import MEMBERS_MAX

DEFAULT_TOKEN = BY_NAME["initial-cluster-token"].default
DEFAULT_LIST = "default=http://localhost:2380"
"""etcd's default for --initial-cluster. With another --name it means a cluster of that member alone."""
PEER_URLS_MAX = 8
"""Maximum number of peer URLs of one member."""


class Unresolved(ConfigError):
    """Raised when DNS lacks a name or a record that a first start needs.

    A later attempt may succeed: the name of a new pod, for example, appears after a delay.
    """


class AddressConflict(ConfigError):
    """Raised when --initial-cluster has a member without data at other addresses than it advertises."""


class Member(NamedTuple):
    """A member in --initial-cluster. `address` is its first peer address: tcp://host:port, or tls://host:port."""

    id: int
    name: str
    address: str
    more_addresses: tuple[str, ...] = ()

    @classmethod
    def at(cls, id: int, name: str, addresses: Iterable[str]) -> Member:
        """Create a member with these peer addresses, sorted as etcd sorts their URLs."""
        first, *more = sorted(addresses, key=for_clients)
        return cls(id, name, first, tuple(more))

    @classmethod
    def from_json(cls, fields: Sequence[Any]) -> Member:
        id, name, address, more = fields
        return cls(id, name, address, tuple(more))

    @property
    def addresses(self) -> tuple[str, ...]:
        return (self.address, *self.more_addresses)

    @property
    def peer_url(self) -> str:
        """The first address in the form that etcd's clients expect."""
        return for_clients(self.address)

    @property
    def peer_urls(self) -> list[str]:
        return [for_clients(address) for address in self.addresses]


class InitialCluster(NamedTuple):
    """The first members of a cluster, sorted by id, and the id of this member.

    If --initial-cluster is invalid for a first start, `error` is the reason, and `members` contains only this member.
    """

    members: tuple[Member, ...]
    member_id: int
    error: str = ""

    @property
    def cluster_id(self) -> int:
        return cluster_id([member.id for member in self.members])


def member_id(peer_urls: list[str], token: str) -> int:
    """A member's id, as in etcd: the first 8 bytes, big-endian, of SHA-1 over its sorted peer URLs and the token."""
    return int.from_bytes(sha1(("".join(sorted(peer_urls)) + token).encode()).digest()[:8], "big")


def cluster_id(member_ids: list[int]) -> int:
    """A cluster's id, as in etcd: the first 8 bytes of SHA-1 over the sorted member ids, 8 bytes big-endian each."""
    return int.from_bytes(sha1(b"".join(id.to_bytes(8, "big") for id in sorted(member_ids))).digest()[:8], "big")


def resolve(name: str, advertised: Sequence[str], data_dir: str, values: Mapping[str, str]) -> InitialCluster:
    """The first members of the cluster and their ids, from the settings `values`.

    `name` is this member's name, and `advertised` are its peer addresses. Invalid settings raise ConfigError only if
    `data_dir` has no member yet. Otherwise the reason is returned in InitialCluster.error.
    """
    token = values.get("initial-cluster-token", DEFAULT_TOKEN)
    has_member = data_names.names_its_members(data_dir)
    alone = {name: list(dict.fromkeys(advertised))}
    text = given_list(name, values.get("initial-cluster", ""))
    try:
        cluster = _with_ids(name, _parse(name, text) if text else alone, token)
    except ConfigError as error:
        if not has_member:
            raise
        member = _member(name, alone[name], token)
        return InitialCluster((member,), member.id, str(error))
    if not has_member and values.get("initial-cluster-state") != "existing":  # as in etcd, not for a joining member
        own = next(member for member in cluster.members if member.name == name)
        check_advertised(own, alone[name], values)
    return cluster


def given_list(name: str, text: str) -> str:
    """The value of --initial-cluster; "" if it is etcd's default, which implies a cluster of `name` alone."""
    return "" if text == DEFAULT_LIST and name != "default" else text


def same_addresses(ours: Sequence[str], theirs: Sequence[str]) -> bool:
    """Whether two lists name the same peer addresses, as written or after name resolution. Raises Unresolved."""
    if len(ours) != len(theirs):
        return False
    left = set(ours) - set(theirs)
    right = set(theirs) - set(ours)
    return all(any(_same_address(one, other) for other in right) for one in left) and all(
        any(_same_address(one, other) for one in left) for other in right
    )


def _same_address(one: str, other: str) -> bool:
    scheme, host, port = _split(one)
    other_scheme, other_host, other_port = _split(other)
    if (scheme, port) != (other_scheme, other_port):
        return False
    return host == other_host or not _ips(host).isdisjoint(_ips(other_host))


def _split(address: str) -> tuple[str, str, str]:
    scheme = address.partition("://")[0]
    host, port = host_port.split(address)
    return scheme, host.lower(), port


def _ips(host: str) -> set[object]:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        raise Unresolved(f"cannot resolve {host}: {error}") from error
    return {ipaddress.ip_address(address[0]) for *_, address in found}


def _parse(name: str, text: str) -> dict[str, list[str]]:
    """Parse --initial-cluster into the peer addresses of each member name. Raises ConfigError.

    Another member's name may be empty, as `member add` prints it for a member that has not started.
    """
    addresses: dict[str, list[str]] = {}
    owners: dict[str, str] = {}
    for part in filter(None, map(str.strip, text.split(","))):
        member, equals, url = part.partition("=")
        if not equals:
            raise ConfigError(f"--initial-cluster: expected NAME=URL,NAME=URL..., not {part!r}")
        address = peer_address(url)
        if address in owners:
            raise ConfigError(f"--initial-cluster gives {address} to {owners[address]!r} and to {member!r}")
        owners[address] = member
        addresses.setdefault(member, []).append(address)
    if name not in addresses:
        raise ConfigError(
            f'couldn\'t find local name "{name}" in the initial cluster configuration: --initial-cluster {text!r}'
        )
    return addresses


def _with_ids(name: str, addresses: Mapping[str, Sequence[str]], token: str) -> InitialCluster:
    if len(addresses) > MEMBERS_MAX:
        raise ConfigError(f"--initial-cluster names {len(addresses)} members; a cluster has at most {MEMBERS_MAX}")
    for member, own in addresses.items():
        if len(own) > PEER_URLS_MAX:
            raise ConfigError(f"{member!r} has {len(own)} peer URLs; a member has at most {PEER_URLS_MAX}")
    members = {member: _member(member, own, token) for member, own in addresses.items()}
    ids = {member.id for member in members.values()}
    if 0 in ids or len(ids) != len(members):
        raise ConfigError("--initial-cluster: two members have the same id, or one has id 0; choose another token")
    return InitialCluster(tuple(sorted(members.values())), members[name].id)


def _member(name: str, addresses: Sequence[str], token: str) -> Member:
    return Member.at(member_id([for_clients(address) for address in addresses], token), name, addresses)


def check_advertised(own: Member, advertised: Sequence[str], values: Mapping[str, str]) -> None:
    """Check that the entry `own` of --initial-cluster has the `advertised` addresses. Raises AddressConflict or
    Unresolved."""
    source = "--initial-advertise-peer-urls" if values.get("initial-advertise-peer-urls") else "--listen-peer-urls"
    difference = (
        f"--initial-cluster says {own.name}={','.join(own.addresses)}, but {source} says {','.join(advertised)}"
    )
    try:
        if not same_addresses(own.addresses, advertised):
            raise AddressConflict(difference)
    except Unresolved as error:
        raise Unresolved(f"{difference}, and kvorum {error}") from error
