"""The members of a cluster: the configuration, and its encoding in an entry of kind CONFIG.

    | u8 version | u8 flags | u16 voters | u16 outgoing | u16 learners | u16 learners_next | u64 id ... | context ... |

    little-endian; flags: 1 is auto_leave; the ids of the four lists follow each other, each list ascending

An entry holds the whole new configuration, not the difference, so a member needs only the newest committed one.
`context` belongs to the layer that requested the change (a member's name and addresses, the caller that waits for the
response). The consensus core stores it and never reads it. Pure.
"""

from __future__ import annotations

import struct
from itertools import pairwise
from typing import NamedTuple

VERSION = 1
_HEAD = struct.Struct("<BBHHHH")
_AUTO_LEAVE = 1
MEMBERS_MAX = 40
"""The limit on voters plus learners. The raft process has a socket for each (cluster/replica/links/link_limits.py)."""


class Configuration(NamedTuple):
    """The ids of a cluster's voters and learners, like etcd's ConfState. Each tuple is ascending, without duplicates.

    With `outgoing` voters the configuration is joint: a decision needs a majority of `voters` and a majority of
    `outgoing`. A new member has a configuration without voters until it learns the cluster's.
    """

    voters: tuple[int, ...] = ()
    outgoing: tuple[int, ...] = ()
    """The voters of the previous configuration, if this one is joint. Otherwise empty."""
    learners: tuple[int, ...] = ()
    """Members that get the log and have no vote."""
    learners_next: tuple[int, ...] = ()
    """Outgoing voters that will be learners once the configuration is no longer joint."""
    auto_leave: bool = False
    """Whether the leader ends the joint configuration automatically."""


class MalformedConfiguration(ValueError):
    """The bytes are not exactly one valid configuration with its context."""


def members(configuration: Configuration) -> list[int]:
    """All members that get the log, ascending."""
    return sorted({*configuration.voters, *configuration.outgoing, *configuration.learners})


def encode(configuration: Configuration, context: bytes = b"") -> bytes:
    """Encode a configuration and its context as the data of a CONFIG entry.
    The configuration must be one that `decode` accepts."""
    *lists, auto_leave = configuration
    ids = [id for group in lists for id in group]
    head = _HEAD.pack(VERSION, _AUTO_LEAVE * auto_leave, *map(len, lists))
    return head + struct.pack(f"<{len(ids)}Q", *ids) + context


def decode(data: bytes, *, joins: bool = False) -> tuple[Configuration, bytes]:
    """Decode the data of a CONFIG entry into the configuration and its context. Raises MalformedConfiguration if no
    leader can have written it. With `joins`, the empty configuration of a joining member is accepted too."""
    if len(data) < _HEAD.size:
        raise MalformedConfiguration(f"a configuration of {len(data)} bytes")
    version, flags, *lengths = _HEAD.unpack_from(data)
    if version != VERSION or flags & ~_AUTO_LEAVE:
        raise MalformedConfiguration(f"a configuration of version {version} with flags {flags:#x}")
    at = _HEAD.size
    lists: list[tuple[int, ...]] = []
    for length in lengths:
        if len(data) < at + 8 * length:
            raise MalformedConfiguration(f"a configuration of {sum(lengths)} ids in {len(data)} bytes")
        lists.append(struct.unpack_from(f"<{length}Q", data, at))
        at += 8 * length
    configuration = Configuration(lists[0], lists[1], lists[2], lists[3], bool(flags))
    if not is_valid(configuration) and not (joins and configuration == Configuration()):
        raise MalformedConfiguration(f"{configuration} is impossible")
    return configuration, data[at:]


def is_configuration(data: bytes) -> bool:
    """Whether `data` encodes a valid configuration, or the empty one of a joining member."""
    try:
        decode(data, joins=True)
    except MalformedConfiguration:
        return False
    return True


def is_valid(configuration: Configuration) -> bool:
    """Whether the configuration is consistent.

    It must have voters, no member may be both a voter and a learner, and only outgoing voters may be in
    `learners_next`. Ids must be nonzero and ascending, and only a joint configuration may have `auto_leave`.
    """
    voters, outgoing, learners, learners_next, auto_leave = configuration
    for ids in (voters, outgoing, learners, learners_next):
        if 0 in ids or any(a >= b for a, b in pairwise(ids)):
            return False
    if not voters or not {*voters, *outgoing}.isdisjoint(learners) or not {*voters}.isdisjoint(learners_next):
        return False
    return {*learners_next} <= {*outgoing} and (bool(outgoing) or not auto_leave)
