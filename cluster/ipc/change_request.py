"""A membership change request to the leader, and the reasons for refusing it.

    | u64 base | u64 member | u8 kind | context ... |      little-endian

`base` is the index of the membership that the change is based on. The leader accepts the request only while that
membership is in force and no entry in the log can replace it. So a duplicate request is accepted at most once, and the
second of two concurrent changes is refused as outdated. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

from cluster.config.initial_cluster import PEER_URLS_MAX
from cluster.config.settings import ConfigError
from cluster.config.urls import peer_address
from cluster.raft.membership import ChangeKind
from kvorum import errors

URL_BYTES_MAX = 512
"""The limit for all peer URLs of a member together: twice the longest host name. A membership keeps the URLs of removed
members, and must fit into a message."""

_HEAD = struct.Struct("<QQB")
_KINDS = (None, ChangeKind.VOTER, ChangeKind.LEARNER, ChangeKind.REMOVED)


class Refusal(IntEnum):
    """Why a request was refused. These numbers never change."""

    BUSY = 1
    """Refused because there is no leader, or it can't change the membership yet. The same request may succeed later."""
    OUTDATED = 2
    """Refused because the request is based on a membership that is no longer in force."""
    UNHEALTHY = 3
    """Refused because too few members are reachable (--strict-reconfig-check)."""
    LEARNER_NOT_READY = 4
    NO_SPACE = 5


class ChangeRequest(NamedTuple):
    """A request to give `member` the role `kind`, based on the membership of log entry `base`. `context` is the encoded
    list of members, with their URLs, after the change. With `kind` None no role changes, only that list, as when a
    member gets new peer URLs."""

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


def check_urls(urls: Sequence[str]) -> None:
    """Check the number, size and syntax of a member's peer URLs. Raises MemberBadURLs."""
    if len(urls) > PEER_URLS_MAX:
        raise errors.MemberBadURLs(f"kvorum: a member has at most {PEER_URLS_MAX} peer URLs")
    if sum(len(url.encode()) for url in urls) > URL_BYTES_MAX:
        what = "a peer URL has" if len(urls) == 1 else "the peer URLs of a member together have"
        raise errors.MemberBadURLs(f"kvorum: {what} at most {URL_BYTES_MAX} bytes")
    if not urls or any("," in url for url in urls):
        raise errors.MemberBadURLs
    try:
        for url in urls:
            peer_address(url)
    except ConfigError:
        raise errors.MemberBadURLs from None
