"""The messages between the processes of a node. Those between members are in cluster/ipc/peer_messages.py.

    apply ──▶ raft    Attach, Propose, ReadIndex, Applied, MoveLeader, ForwardRequest, RelayRequest, ForwardResponse,
                      MembershipApplied, ChangeMembership, SnapshotOffer, SnapshotReady, Replay, Damaged, Priorities,
                      Stopping
    raft  ──▶ apply   Attached, Fenced, Committed, Status, ReadReady, ReadFailed, Rejected, ForwardedRequest,
                      ForwardedResponse, ChangeRefused, SnapshotWanted, Fetch, Install, Discard, Upcoming, Resend,
                      ReadDelayed, Withheld
    watch ──▶ apply   WatchAttach, WatchAck, WatchDetach, HistoryRequest, RevisionRequest, Identify, AuditLines
    apply ──▶ watch   WatchAttached, WatchLost, Changes, Progress, History, RevisionPart, Rules, Identified

Either process can restart at any time, and ZeroMQ reconnects without notice. So messages belong to a *session*. The
client side opens it with an attach message, and the serving side (raft for apply, apply for watch) numbers it. A
message of another session dates from before a restart. The client side drops it. The serving side responds with Fenced
or WatchLost, and the sender attaches again.

cluster/ipc/messages.py encodes the messages. Pure.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from storage.keyspace import Change
from storage.log.entry import Entry


class Tick(NamedTuple):
    """Signals that the heartbeat interval has passed. A link creates it; it is never sent."""


class PeerLost(NamedTuple):
    """Signals that the connection to `member` has ended, or was refused. A link creates it; it is never sent.

    `refusals` counts the new attempts that found the member's port closed. It is 0 while the member's own connection to
    this one is open.
    """

    member: int
    refusals: int


class PeerReconnected(NamedTuple):
    """Signals that a connection to or from `member` was replaced, so messages may have been lost. A link creates it; it
    is never sent."""

    member: int


class CopyWithheld(NamedTuple):
    """Signals that a repeated proposal was not sent, because it already went out on the present connection to the
    leader. A link creates it; it is never sent."""


class FromRemoved(NamedTuple):
    """Stands in for any message from a member that was removed from the cluster."""

    sender: int


class FromOutsider(NamedTuple):
    """Stands in for any message to this member whose sender has the same cluster (NodeConfig.history_id), but is in no
    membership that this member knows."""

    sender: int


# ---- apply to raft


class Attach(NamedTuple):
    """Asks raft to open a session with the apply process that has this `epoch`, a number that grows with each start.

    The store has applied the entries up to `applied`, and needs all later ones. `data` is its membership, encoded as in
    an entry of kind CONFIG (storage/state/membership.py), and `base` is the index of that entry. `snapshot` is the last
    index of a snapshot that is ready to replace the store, 0 without one.
    """

    epoch: int
    applied: int
    snapshot: int
    base: int
    data: bytes


class Replay(NamedTuple):
    """Tells raft that entry `upto` of `term` is committed, because an earlier apply process has applied it. The log
    might not record that, because its commit index is written only together with other data."""

    session: int
    upto: int
    term: int


class MembershipApplied(NamedTuple):
    """Reports that the store has applied the membership of entry `base`."""

    session: int
    base: int
    data: bytes


class ChangeMembership(NamedTuple):
    """Ask the leader to change the membership. `request` is a packed ChangeRequest
    (cluster/ipc/change_request.py). A ChangeRefused carries the same `number`."""

    session: int
    number: int
    request: bytes


@dataclass(init=False, slots=True, unsafe_hash=True)
class Propose:
    """Asks raft to append `data`, a batch of writes that also names its proposer, to the log. `number` identifies the
    batch in a Rejected response."""

    session: int
    number: int
    data: bytes

    def __init__(self, session: int, number: int, data: bytes) -> None:
        self.session = session
        self.number = number
        self.data = data


class ReadIndex(NamedTuple):
    """Request the index that the store must apply before it serves the linearizable reads that have already arrived.
    Each request has a new `context`."""

    session: int
    context: int


REPORT_TICKS = 3


class Applied(NamedTuple):
    """Reports that the store has applied all entries up to `upto`, and is on disk up to `durable`. Sent on progress,
    and at least every REPORT_TICKS ticks as a heartbeat.

    `is_impaired` is 1 while the store is damaged or its disk is full.
    """

    session: int
    upto: int
    durable: int
    is_impaired: int = 0


class Damaged(NamedTuple):
    """Reports that the store is damaged, and needs a replacement. `stalled` is 1 if it applies no more entries. Sent
    every tick."""

    session: int
    stalled: int


class MoveLeader(NamedTuple):
    """Transfer leadership to the member `target`, at a client's request."""

    session: int
    target: int


class Priorities(NamedTuple):
    """The members' --leader-priority (cluster/ipc/priorities.py). Sent in each session, and when one changes."""

    session: int
    data: bytes


class Stopping(NamedTuple):
    """Tells raft that this node is shutting down, so that it hands over the leadership whenever it has it."""

    session: int


class ForwardRequest(NamedTuple):
    """A request to the leader's apply process, which gets it as ForwardedRequest. If it is lost, it is sent again."""

    session: int
    number: int
    body: bytes


class RelayRequest(NamedTuple):
    """A request to the leader's apply process, for a member that cannot reach the leader itself. Raft sends it to other
    followers, which pass it on to their leader."""

    session: int
    number: int
    body: bytes


class ForwardResponse(NamedTuple):
    """The response to request `number` of `member`, whose apply process gets it as ForwardedResponse."""

    session: int
    member: int
    number: int
    body: bytes


class SnapshotOffer(NamedTuple):
    """The response to SnapshotWanted: asks raft to tell `member` that it can fetch a snapshot with entry `index` from
    the members in `sources` (cluster/ipc/snapshot_sources.py)."""

    session: int
    member: int
    index: int  # type: ignore[assignment]
    sources: bytes


class SnapshotReady(NamedTuple):
    """Reports that a snapshot is on disk beside the store. `index` is its last entry, and `membership` its membership,
    encoded as in Attach. Repeated until Install or Discard."""

    session: int
    index: int  # type: ignore[assignment]
    term: int
    membership: bytes


# ---- raft to apply


class Attached(NamedTuple):
    """The response to Attach: the session is open."""

    session: int


class Fenced(NamedTuple):
    """The response to a message whose sender has no session. `epoch` is that of the newest apply process that has
    attached. An older one must exit."""

    epoch: int


@dataclass(init=False, slots=True, unsafe_hash=True)
class Committed:
    """The next entries of the session, without gaps. They are committed, and in the log on this member's disk."""

    session: int
    entries: list[Entry]

    def __init__(self, session: int, entries: list[Entry]) -> None:
        self.session = session
        self.entries = entries


NEVER_IN_TOUCH = 1 << 31
"""The value of `Status.out_of_touch` and `Status.leaderless`, in ticks, for a process that has had no contact with a
leader since it started."""

NO_TROUBLE: Final = 0
BEHIND: Final = 1
"""The `trouble` of a member that cannot serve for now, but should recover by itself: it catches up or repairs its
store, or one of its processes hangs."""
DISK_FULL: Final = 2
"""The `trouble` of a member that has no disk space for the next entries. It needs an operator."""
WAL_STALLED: Final = 3
"""The `trouble` of a member whose raft and apply processes work, but whose write to the WAL has been pending for too
long. It is expected to pass."""
WAITING: Final = 4
"""The `trouble` of a member that has just started and has no data to serve yet: its peers have not admitted it, or its
store lacks the entry that added it. Its clients may wait for it, as long as the other members do not serve."""
WAITING_LONG: Final = 5
"""The `trouble` of a member that has no data to serve yet, like WAITING, but that is not expected to have any soon. It
turns clients away."""

ADMITTED: Final = 0
"""The admission state of a member that participates in Raft (cluster/replica/identity/participation.py)."""
AWAITS_PEERS: Final = 1
"""The admission state of a member with an empty log whose peers may still admit it under its present ID."""
AWAITS_NEW_ID: Final = 2
"""The admission state of a member with an empty log that can join its cluster only under a new ID
(cluster/replica/identity/auto_join/)."""


class Status(NamedTuple):
    """The state of this member's raft process, sent at every tick, and when the term or the leader changes.

    Attributes:
      leader: 0 if none is known.
      commit: can be ahead of the entries that Committed has delivered.
      full: 1 while the disk of the log is full.
      alone: 1 while this is a single-member cluster, according to both the core and the store.
      out_of_touch: the ticks since this member could last both learn of new commits and apply them
        (cluster/replica/health/leader_contact.py).
      is_voter, is_learner: this member's role in the newest membership that raft has heard of. Both are 0 until a new
        member has heard of its own addition.
      leaderless: the ticks since the last contact with a leader that has a majority.
      others_can_serve: 1 unless the other voters that can lead are too few for a majority.
      is_overtaken: 1 while the other members commit entries that this one does not apply.
      trouble: why this member cannot serve: BEHIND, DISK_FULL or WAL_STALLED; otherwise NO_TROUBLE.
      age: the ticks since this raft process started.
      admission: ADMITTED, AWAITS_PEERS or AWAITS_NEW_ID.

    cluster/serving/availability.py decides by these fields when clients should move to another member.
    """

    session: int
    term: int
    leader: int
    commit: int
    full: int = 0
    alone: int = 0
    out_of_touch: int = NEVER_IN_TOUCH
    is_voter: int = 0
    is_learner: int = 0
    leaderless: int = NEVER_IN_TOUCH
    others_can_serve: int = 1
    is_overtaken: int = 0
    is_leader: int = 0
    trouble: int = NO_TROUBLE
    age: int = 0
    admission: int = ADMITTED


class Upcoming(NamedTuple):
    """A preview of entries that a slow disk holds up. Apply must not apply them, but uses them to keep renewing leases
    (cluster/apply/leases/lookahead.py) and to foresee a compaction (cluster/apply/watch_feed.py). Unless the term
    changes, Committed brings them again."""

    session: int
    entries: list[Entry]


class Resend(NamedTuple):
    """Tells apply to send its pending proposals, membership changes and forwarded requests again. They, or their
    responses, may have been lost with a connection."""

    session: int


class Withheld(NamedTuple):
    """Tells apply that raft did not forward a repeated proposal, because the original is already on the connection to
    the leader. The leader may have refused the original without apply's knowledge. So apply proposes an empty batch
    after it, whose result settles the fate of the earlier ones (`Proposals.follow_up`)."""

    session: int


class ReadReady(NamedTuple):
    """The response to ReadIndex: the reads can be served when entry `upto` is applied."""

    session: int
    context: int
    upto: int


class ReadDelayed(NamedTuple):
    """An interim response to ReadIndex: the leadership is confirmed, and the read index will be at most `bound`, but
    the read waits for a follower's disk (cluster/raft/offers.py). The final response follows."""

    session: int
    context: int
    bound: int


class ReadFailed(NamedTuple):
    """The response to ReadIndex if no leader has confirmed it. The apply process asks again."""

    session: int
    context: int


class Rejected(NamedTuple):
    """Reports that this attempt to append proposal `number` has failed for certain.
    An earlier attempt might have succeeded."""

    session: int
    number: int
    reason: str


class ChangeRefused(NamedTuple):
    """Reports that the leader has refused change `number`, for the reason `refusal` (Refusal). It might have accepted
    an earlier attempt."""

    session: int
    number: int
    refusal: int


class ForwardedRequest(NamedTuple):
    """A request from the apply process of `member` (ForwardRequest or RelayRequest)."""

    session: int
    member: int
    number: int
    body: bytes


class ForwardedResponse(NamedTuple):
    """The leader's response to this apply process's request `number` (ForwardResponse)."""

    session: int
    number: int
    body: bytes


class SnapshotWanted(NamedTuple):
    """Tells apply that `member` needs a snapshot that contains entry `index`.
    `source` is the best member to get it from."""

    session: int
    member: int
    index: int  # type: ignore[assignment]
    source: int


class Fetch(NamedTuple):
    """Tells apply to fetch a snapshot that contains entry `index`, because the store is damaged, or needs entries that
    the log lacks."""

    session: int
    index: int  # type: ignore[assignment]
    sources: bytes


class Install(NamedTuple):
    """Tells apply to replace the store with the snapshot at `index`, which the log now durably continues. Index 0 is
    the empty store."""

    session: int
    index: int  # type: ignore[assignment]


class Discard(NamedTuple):
    """Tells apply to discard the snapshot at `index`, because the log is ahead of it."""

    session: int
    index: int  # type: ignore[assignment]


# ---- watch to apply


class WatchAttach(NamedTuple):
    """Open a session. `prev` is 1 if a watcher wants previous values, which costs a look-up for each change."""

    epoch: int
    prev: int


class WatchAck(NamedTuple):
    """Acknowledges the session's messages up to number `sequence`. Sent at least every tick. `needed` is the oldest
    revision that a current watcher might still be sent, and apply postpones deleting the compacted history from there
    on. It is 0 until the watch process has learned of a compaction in this session."""

    session: int
    sequence: int
    needed: int


class WatchDetach(NamedTuple):
    """End the session, because there are no watchers."""

    session: int


class HistoryRequest(NamedTuple):
    """Asks for the stored changes from revision `first` on. The response ends after about `bytes_max` bytes, where each
    row that is read counts storage.mvcc.history.ROW_BYTES extra. A `selection` (storage.mvcc.selected_history.pack)
    describes the changes that the watchers want, and the response may then omit all others."""

    session: int
    id: int
    first: int
    bytes_max: int
    selection: bytes = b""


class RevisionRequest(NamedTuple):
    """Ask for the individual changes of a large revision. A new `id` requests the first part, and the same `id` the
    next one."""

    session: int
    id: int
    revision: int


class Identify(NamedTuple):
    """Ask for the user of this token. Identified has the same `number`."""

    session: int
    number: int
    token: bytes


class AuditLines(NamedTuple):
    """Lines that the watch process has for the audit log, which only apply writes. `number` is their count."""

    number: int
    lines: bytes


# ---- apply to watch


class WatchAttached(NamedTuple):
    """The response to WatchAttach. The session has all changes after `revision`; HistoryRequest gets earlier ones."""

    session: int
    revision: int
    compacted: int
    term: int
    guarded: int = 0  # 1: permissions are checked, and the first message of the session is Rules
    prev: int = 0  # 1: the changes of the session have the previous states of their keys


class WatchLost(NamedTuple):
    """Tells the watch process to attach again, because its session has ended: apply does not know it, or the watch
    process is too far behind."""

    session: int


@dataclass(init=False, slots=True, unsafe_hash=True)
class Changes:
    """The changes since the last message of the session, up to `revision`."""

    session: int
    sequence: int
    revision: int
    changes: list[Change]

    def __init__(self, session: int, sequence: int, revision: int, changes: list[Change]) -> None:
        self.session = session
        self.sequence = sequence
        self.revision = revision
        self.changes = changes


class Rules(NamedTuple):
    """A change of users and roles (storage.state.auth.packed). Rules and Changes share one sequence."""

    session: int
    sequence: int
    rules: bytes


class Identified(NamedTuple):
    """The response to Identify: the user's name in UTF-8, or nothing if the token is invalid."""

    session: int
    number: int
    user: bytes


class Progress(NamedTuple):
    """Reports that apply has sent all changes up to `revision` in this session. Sent every tick. `upcoming_compaction`
    is the revision of a compaction that this member has yet to apply, while other members may have done so; 0 if there
    is none."""

    session: int
    sequence: int
    revision: int
    compacted: int
    term: int
    upcoming_compaction: int = 0


class History(NamedTuple):
    """The response to HistoryRequest: the requested changes in the revisions [first, covered]. There are none if
    revision `first` has been compacted and its changes are deleted. `compacted` is the store's compaction revision."""

    session: int
    id: int
    first: int
    covered: int
    compacted: int
    changes: list[Change]


class RevisionPart(NamedTuple):
    """The response to RevisionRequest: the next changes, possibly none. `more` is 0 in the last part. There are no
    changes if the revision is below `compacted`."""

    session: int
    id: int
    revision: int
    more: int
    compacted: int
    changes: list[Change]


Message = (
    Attach | Propose | ReadIndex | Applied | MoveLeader | ForwardRequest | ForwardResponse | MembershipApplied
    | RelayRequest | Resend | Priorities | Stopping
    | ChangeMembership | ChangeRefused | Attached | Fenced | Committed | Status | ReadReady | ReadFailed | Rejected
    | ForwardedRequest | ForwardedResponse | SnapshotOffer | SnapshotReady | SnapshotWanted | Fetch | Install | Discard
    | Replay | WatchAttach | WatchAck | WatchDetach | HistoryRequest | RevisionRequest | WatchAttached | WatchLost
    | Changes | Progress | History | RevisionPart | Identify | Identified | Rules | AuditLines | Damaged | Upcoming
    | ReadDelayed | Withheld
)  # fmt: skip
