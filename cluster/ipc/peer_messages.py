"""The messages between members, apart from those of the consensus core (cluster/raft/message.py).

Members of different releases exchange them during an upgrade, so their meaning and their encoding never change.
cluster/ipc/peer_protocol.py numbers them, and cluster/replica/links/peer_codec.py encodes them. Pure.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple


class DurableIndex(NamedTuple):
    """The store of `sender` has all entries up to `upto` on disk, so it will not need them
    again. `can_lead`: see cluster/replica/health/handover.py."""

    sender: int
    upto: int
    can_lead: bool = True


class QuorumSilence(NamedTuple):
    """No majority has responded to the leader `sender` for this many ticks
    (cluster/replica/health/leader_contact.py)."""

    sender: int
    ticks: int


class Introduction(NamedTuple):
    """`sender` has the log with this id (cluster/replica/identity/participation.py)."""

    sender: int
    log_id: int


class Verdict(IntEnum):
    """A peer's response to an introduction. The numbers never change."""

    EMPTY = 0
    STARTED = 1
    REPLACED = 2


class Introduced(NamedTuple):
    """The response to Introduction: the verdict of `sender` on the receiver's log id. `held` is
    the last durable index that `sender` knows for the receiver's store."""

    sender: int
    log_id: int
    verdict: Verdict
    held: int = 0


class Members(NamedTuple):
    """Periodically: the newest membership that `sender` has (see MembershipApplied). A member
    that is new or was down for long might know only members that have left, but the current members know its
    address."""

    sender: int
    base: int
    data: bytes


class Removed(NamedTuple):
    """The receiver was removed from the cluster. `base` is the index of the newest membership
    that `sender` has."""

    sender: int
    base: int


class ForcedOut(NamedTuple):
    """--force-new-cluster removed the receiver from the sender's cluster `age_ms` ago."""

    sender: int
    age_ms: int


class JoinRequest(NamedTuple):
    """A node that wants to join asks for the membership. It waits for the response on the connection `identity`."""

    identity: bytes


class ApplicationRequest(NamedTuple):
    """An empty member asks to be added (cluster/replica/identity/auto_join/). It waits on the connection `identity`."""

    identity: bytes
    data: bytes


class PeerChange(NamedTuple):
    """A ChangeMembership on its way to the leader."""

    sender: int
    number: int
    request: bytes


class PeerRefusal(NamedTuple):
    """A ChangeRefused on its way back. `refusal` is a Refusal."""

    sender: int
    number: int
    refusal: int


class PeerRequest(NamedTuple):
    """A ForwardRequest or RelayRequest on its way to the leader."""

    sender: int
    number: int
    body: bytes


class PeerResponse(NamedTuple):
    """A ForwardResponse on its way back."""

    sender: int
    number: int
    body: bytes


class SnapshotNeeded(NamedTuple):
    """The receiver needs a snapshot that contains entry `index`, and `sources` have one. From a
    member of release 0.2.0 or earlier to the leader, without sources: `sender` needs one."""

    sender: int
    index: int  # type: ignore[assignment]  # hides tuple.index
    sources: bytes
