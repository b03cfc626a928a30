"""The cluster's membership as of the last applied entry.

    m | cluster  ->  u64 index (big-endian) | data of the last applied CONFIG entry   (storage/log/configuration.py)

The data holds the ids of the voters and learners, and a Membership message as its context: the peer URLs of all
members, and the removed members. The consensus core reads the ids, and everything else reads the message. One entry
changes both, so they cannot disagree.

When a leader leaves a joint configuration automatically, its entry has no context. The member list then stays the same,
apart from the learner flags.

If the row is missing, the cluster still has its initial members. They come from each member's settings (`first`), and
their index is 0. The index identifies a membership: a change request names the index that it is based on, so two
concurrent changes cannot both succeed. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from storage.log.configuration import Configuration, decode, encode

ROW = b"mcluster"
_INDEX_BYTES = 8


class Membership(NamedTuple):
    """The cluster's members as of one configuration entry.

    `index` is the log index of that entry, or 0 for the initial members. `roster` lists the current and the removed
    members, each sorted by id.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    configuration: Configuration
    roster: pb.Membership

    @property
    def members(self) -> dict[int, pb.Member]:
        return {member.ID: member for member in self.roster.members}

    @property
    def removed(self) -> dict[int, pb.Member]:
        return {member.ID: member for member in self.roster.removed}

    @property
    def data(self) -> bytes:
        """This membership, encoded as the data of a configuration entry."""
        return encode(self.configuration, self.roster.SerializeToString())


def first(members: Iterable[pb.Member], *, joins: bool = False) -> Membership:
    """The initial membership, in which all members are voters. With `joins`, the voters are left empty: a member that
    joins an existing cluster learns them from the log."""
    by_id = {member.ID: member for member in members}
    roster = pb.Membership(members=[by_id[id] for id in sorted(by_id)])
    voters = () if joins else tuple(member.ID for member in roster.members)
    return Membership(0, Configuration(voters), roster)


NOBODY = first([])


class Contents(NamedTuple):
    """Describes a store: it reflects the log up to entry `index`@`term`, and has this membership."""

    index: int  # type: ignore[assignment]
    term: int
    membership: bytes
    """The membership row; empty while the cluster has its initial members."""


def after(before: Membership, index: int, data: bytes) -> Membership:
    """The membership after applying configuration entry `index`. Raises MalformedConfiguration."""
    configuration, context = decode(data)
    if context:
        return Membership(index, configuration, pb.Membership.FromString(context))
    # The automatic end of a joint configuration: the members stay, and only their learner flags can change.
    roster = pb.Membership(members=before.roster.members, removed=before.roster.removed, forced=before.roster.forced)
    for member in roster.members:
        member.isLearner = member.ID in configuration.learners
    return Membership(index, configuration, roster)


def pack(membership: Membership) -> bytes:
    return membership.index.to_bytes(_INDEX_BYTES, "big") + membership.data


def unpack(row: bytes) -> Membership:
    configuration, context = decode(row[_INDEX_BYTES:])
    return Membership(int.from_bytes(row[:_INDEX_BYTES], "big"), configuration, pb.Membership.FromString(context))
