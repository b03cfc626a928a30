"""The two messages of type APPLICATION, after the header (cluster/ipc/peer_protocol.py). Pure.

Application   | u64 applicant | u64 token | u8 is_approved | u64 cluster | u64 base | peer URLs, separated by commas |
Response      | u64 applicant | u64 sender | u64 cluster | u64 snapshot | u64 base | u8 consent | u8 is_leader |
              | the membership, as the data of its entry |

An *applicant* is a member without data that asks to be added under a new ID (--auto-join). `token` is a hash of its
cluster token. `base` is the log index of a membership, and `snapshot` the ID of the snapshot from which the cluster was
restored, if any.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from hashlib import sha256
from typing import NamedTuple

from google.protobuf.message import DecodeError

from cluster.config.initial_cluster import DEFAULT_TOKEN
from cluster.replica.peers import KnownMembership, read_membership

_APPLICATION = struct.Struct("<QQ?QQ")
_RESPONSE = struct.Struct("<QQQQQB?")


class Consent(IntEnum):
    """Whether a member consents to an application, or why not. The numbers never change."""

    GIVEN = 0
    SETTING_IS_OFF = 1
    OTHER_TOKEN = 2
    BAD_URLS = 3
    NOT_SILENT = 4
    """Refused, because a member at the applicant's URL may still be running."""
    TOO_MANY_LEARNERS = 5
    TOO_MANY_MEMBERS = 6
    VOTER_IS_MISSING = 7
    """Refused, because a voter is unreachable and the applicant's URL is new. That URL may be another spelling of the
    lost voter's, which would then stay for ever."""


class Application(NamedTuple):
    """An empty member's request to be added under the ID `applicant`. Once a majority has consented, `approved` has the
    cluster's ID and the index of the membership that the consent is for."""

    applicant: int
    token: int
    urls: tuple[str, ...]
    approved: tuple[int, int] | None = None

    def pack(self) -> bytes:
        head = _APPLICATION.pack(self.applicant, self.token, self.approved is not None, *(self.approved or (0, 0)))
        return head + ",".join(self.urls).encode()


class Response(NamedTuple):
    applicant: int
    sender: int
    cluster_id: int
    snapshot_id: int
    consent: Consent
    is_leader: bool
    membership: KnownMembership

    def pack(self) -> bytes:
        ids = (self.applicant, self.sender, self.cluster_id, self.snapshot_id)
        return _RESPONSE.pack(*ids, self.membership.base, self.consent, self.is_leader) + self.membership.data


def token_digest(token: str) -> int:
    """The form in which --initial-cluster-token is compared; 0 if the operator has not set it."""
    return 0 if token in ("", DEFAULT_TOKEN) else int.from_bytes(sha256(token.encode()).digest()[:8], "big")


def unpack_application(data: bytes) -> Application | None:
    """Decode an Application; None if it is malformed."""
    try:
        applicant, token, is_approved, cluster_id, base = _APPLICATION.unpack_from(data)
        urls = tuple(data[_APPLICATION.size :].decode().split(","))
    except struct.error, UnicodeDecodeError:
        return None
    if not applicant:
        return None
    approval = (cluster_id, base) if is_approved else None
    return Application(applicant, token, urls, approval)


def unpack_response(data: bytes) -> Response | None:
    """Decode a Response; None if it is malformed."""
    try:
        applicant, sender, cluster_id, snapshot_id, base, consent, is_leader = _RESPONSE.unpack_from(data)
        membership = read_membership(base, data[_RESPONSE.size :])
        return Response(applicant, sender, cluster_id, snapshot_id, Consent(consent), is_leader, membership)
    except struct.error, ValueError, DecodeError:
        return None
