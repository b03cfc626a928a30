"""The raft process's I/O interface and its input types. cluster/replica/links/raft_link.py implements it. Pure.

cluster/ipc/peer_messages.py describes the messages that the `send_*` methods send, such as Introduction. The *core* is
the Raft state machine (cluster/raft/), and a membership's `base` is the index of its log entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

from cluster.ipc.message_types import (
    CopyWithheld,
    FromOutsider,
    FromRemoved,
    Message,
    PeerLost,
    PeerReconnected,
    Status,
    Tick,
)
from cluster.ipc.peer_messages import (
    ApplicationRequest,
    DurableIndex,
    ForcedOut,
    Introduced,
    Introduction,
    JoinRequest,
    Members,
    PeerChange,
    PeerRefusal,
    PeerRequest,
    PeerResponse,
    QuorumSilence,
    Removed,
    SnapshotNeeded,
    Verdict,
)
from cluster.ipc.sighting import Sighting
from cluster.raft import message as peer

FromPeer = (
    DurableIndex
    | QuorumSilence
    | Introduction
    | Introduced
    | Members
    | PeerRequest
    | PeerResponse
    | PeerChange
    | PeerRefusal
    | Removed
    | ForcedOut
    | FromRemoved
    | FromOutsider
    | Sighting
    | SnapshotNeeded
)
Input = (
    Tick
    | PeerLost
    | PeerReconnected
    | CopyWithheld
    | FromPeer
    | peer.Message
    | Message
    | JoinRequest
    | ApplicationRequest
)


class Link(Protocol):
    """The connections of the raft process."""

    def receive(self) -> Iterable[Input]:
        """Everything that has arrived, then at most one Tick. A process that was paused gets one Tick for the whole
        pause, after the messages of the pause, so that it does not mistake the pause for an unresponsive leader."""
        ...

    @property
    def wal_readable(self) -> bool:
        """Whether the WAL's eventfd is readable. It stays readable until `Wal.durable` is called."""
        ...

    def connections(self) -> int:
        """The number of connections at the peer port."""
        ...

    def stuck_peers(self) -> Sequence[int]:
        """The members whose connection for entries has gone silent, even if their heartbeats still
        arrive on another one."""
        ...

    def send(self, messages: Sequence[peer.Message]) -> None:
        """Send each message to its receiver. Any of them may get lost."""
        ...

    def send_durable_index(self, index: int, can_lead: bool) -> None: ...

    def send_quorum_silence(self, ticks: int) -> None: ...

    def send_request(self, to: int, number: int, body: bytes) -> None:
        """Send a request of this node's apply process to that of member `to`.
        It may get lost, and so may the response."""
        ...

    def send_response(self, to: int, number: int, body: bytes) -> None: ...

    def send_snapshot_needed(self, to: int, index: int, sources: bytes) -> None:
        """Tell member `to` to fetch a snapshot that contains entry `index` from `sources`
        (cluster/replica/loop/snapshots.py)."""
        ...

    def send_introduction(self, to: int, log_id: int) -> None: ...

    def send_introduced(self, to: int, log_id: int, verdict: Verdict, held: int) -> None: ...

    def send_members(self, base: int, data: bytes) -> None:
        """Send a membership to all other members."""
        ...

    def send_change(self, to: int, number: int, request: bytes) -> None:
        """Send a packed ChangeRequest to the leader."""
        ...

    def send_refusal(self, to: int, number: int, refusal: int) -> None: ...

    def send_forced_out(self, to: int, age_ms: int) -> None: ...

    def send_removed(self, to: int, base: int) -> None: ...

    def connect(self, urls: Mapping[int, str], removed: Mapping[int, str]) -> None:
        """Set the peer URLs of the other members and of the removed ones."""
        ...

    def send_join_response(self, identity: bytes, data: bytes) -> None: ...

    def send_application_response(self, identity: bytes, data: bytes) -> None: ...

    def share_status(self, status: Status) -> None:
        """Make the status readable for all processes of this node."""
        ...

    def to_apply(self, message: Message) -> None:
        """Send to the apply process that attached last."""
        ...

    def reply(self, message: Message) -> None:
        """Send to the apply process that sent the message which is being handled, even if that
        process is not attached."""
        ...


class Logger(Protocol):
    """Writes lines to the log file (cluster/runtime/log.py)."""

    def info(self, text: str) -> None: ...
    def warn(self, text: str) -> None: ...
    def error(self, text: str) -> None: ...
