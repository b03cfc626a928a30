"""A membership change request to the leader, and the reasons for refusing it.

    | u64 base | u64 member | u8 kind | context ... |      little-endian

`base` is the index of the membership that the change is based on. The leader accepts the request only while that
membership is in force and no entry in the log can replace it. So a duplicate request is accepted at most once, and the
second of two concurrent changes is refused as outdated. Pure.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import NamedTuple

from cluster.raft.membership import ChangeKind

_HEAD = struct.Struct("<QQB")
_KINDS = (None, ChangeKind.VOTER, ChangeKind.LEARNER, ChangeKind.REMOVED)


class Refusal(IntEnum):
    """Why a request was refused. These numbers never change."""

    BUSY = 1
    """There is no leader, or it can't change the membership yet. The same request may succeed later."""
    OUTDATED = 2
    """Another membership is in force."""
    UNHEALTHY = 3
    """Too few members are reachable (--strict-reconfig-check)."""
    LEARNER_NOT_READY = 4
    NO_SPACE = 5


class ChangeRequest(NamedTuple):
    """`kind` None changes only the context: a member's URL."""

    base: int
    kind: ChangeKind | None
    member: int
    context: bytes

    def pack(self) -> bytes:
        return _HEAD.pack(self.base, self.member, _KINDS.index(self.kind)) + self.context


def is_request(data: bytes) -> bool:
    """Whether `unpack` can decode `data`."""
    return len(data) >= _HEAD.size and data[_HEAD.size - 1] < len(_KINDS)


def unpack(data: bytes) -> ChangeRequest:
    base, member, kind = _HEAD.unpack_from(data)
    return ChangeRequest(base, _KINDS[kind], member, data[_HEAD.size :])
