"""The messages between members, apart from those of the consensus core (cluster/raft/message.py).

Each member's log gets a random *log id* when it is created. Peers remember it, and so notice a member that has lost its
data and returns with a new log.

Members of different releases exchange these messages during an upgrade, so their meaning and encoding never change.
cluster/ipc/peer_protocol.py numbers them, and cluster/replica/links/peer_codec.py encodes them. Pure.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple


class DurableIndex(NamedTuple):
    """Reports that the store of `sender` has all entries up to `upto` on disk, so it will not need them again.
    `can_lead` is False while a problem keeps it from leading (cluster/replica/health/handover.py)."""

    sender: int
    upto: int
    can_lead: bool = True


class QuorumSilence(NamedTuple):
    """Reports for how many ticks no majority has responded to the leader `sender`
    (cluster/replica/health/leader_contact.py)."""

    sender: int
    ticks: int


class Introduction(NamedTuple):
    """Tells a peer the random id of the log that `sender` has, so that the peer can compare it with the id that it has
    recorded for that member (cluster/replica/identity/participation.py)."""

    sender: int
    log_id: int


class Verdict(IntEnum):
    """A peer's response to an introduction. EMPTY and STARTED accept the log id, and tell whether the peer itself has
    data (STARTED) or not. REPLACED means that the peer has recorded another log id for the introduced member, which has
    therefore lost its earlier log. The numbers never change."""

    EMPTY = 0
    STARTED = 1
    REPLACED = 2


class Introduced(NamedTuple):
    """The response to Introduction: whether `sender` accepts `log_id` as the receiver's log. `held` is the last durable
    index that `sender` knows for the receiver's store. If the receiver's log ends before it, the receiver runs on an
    old copy of its data."""

    sender: int
    log_id: int
    verdict: Verdict
    held: int = 0


class Members(NamedTuple):
    """The newest membership that `sender` has: the index of its log entry (`base`), and that entry's `data`.

    Members send it periodically. A receiver that is new, or was down for long, might know only members that have left,
    and learns of the current ones this way.
    """

    sender: int
    base: int
    data: bytes


class Removed(NamedTuple):
    """Tells the receiver that it was removed from the cluster. `base` is the index of the newest membership that
    `sender` has."""

    sender: int
    base: int


class ForcedOut(NamedTuple):
    """Tells the receiver that --force-new-cluster removed it from the sender's cluster `age_ms` ago."""

    sender: int
    age_ms: int


class JoinRequest(NamedTuple):
    """A joining node's request for the membership. The node waits for the response on the connection `identity`."""

    identity: bytes


class ApplicationRequest(NamedTuple):
    """An empty member's request to be added (cluster/replica/identity/auto_join/).
    It waits on the connection `identity`."""

    identity: bytes
    data: bytes


class PeerChange(NamedTuple):
    """A request to change the membership, which `sender` forwards to the leader. `request` is a packed ChangeRequest
    (change_request.py), and `number` identifies it in a PeerRefusal."""

    sender: int
    number: int
    request: bytes


class PeerRefusal(NamedTuple):
    """The leader's refusal of the PeerChange `number`. `refusal` is the reason, a change_request.Refusal."""

    sender: int
    number: int
    refusal: int


class PeerRequest(NamedTuple):
    """A call from the apply process of `sender` to the leader's, such as a lease renewal. The raft processes carry it
    without reading `body`."""

    sender: int
    number: int
    body: bytes


class PeerResponse(NamedTuple):
    """The response to the PeerRequest `number`, for the receiver's apply process."""

    sender: int
    number: int
    body: bytes


class SnapshotNeeded(NamedTuple):
    """Tells the receiver that it needs a snapshot that contains entry `index`, and that `sources` have one."""

    sender: int
    index: int  # type: ignore[assignment]  # hides tuple.index
    sources: bytes
