"""The raft process: it runs the consensus core, and links it to the log, the peers and this node's apply process.

    peers ──▶ ┐                 ┌─▶ peers      at once: messages that claim nothing about this disk
    apply ──▶ ┤  Raft (pure)    ├─▶ WAL        entries and hard state. Its thread syncs, and an eventfd reports it
    tick  ──▶ ┤                 ├─▶ peers      votes and acknowledgements, once the WAL has made them durable
    disk  ──▶ ┘                 └─▶ apply      committed entries that are durable here, and read indexes

`turn()` is one pass. Its order is the safety argument:
  1. Read all input. Completed WAL writes come last, so that the messages they release are sent in this turn.
  2. Send apply the entries that are committed and also durable here. A store must never be ahead of its log.
  3. Send the messages that need no disk. A leader's appends are among them, because they claim nothing about its disk.
  4. Append to the WAL. The core holds back the messages that depend on it until `_collect_syncs`
     finds the write durable. So after a crash at any moment, no peer relies on something that this member has lost.
Steps 2 and 3 do not depend on each other. The member that made the newest proposal is served first: its client waits.

**A member participates only when it knows that it has its whole log** (cluster/replica/identity/). Until then the core
gets no message of a peer. The check needs the store's applied index, so a raft process that starts while apply is down
waits for it; later it continues without apply.

**A WAL error ends the process.** It never retries, because after a failed fsync the content of the page cache is
unknown. If space was lacking (Exit.NO_SPACE), the process is restarted; otherwise the node stops (Exit.DISK_FAILED).
The core stays within the WAL's allocated space, so only terms, votes and a copy-on-write file system can run out of it.

**The log releases only entries that this member's store has on disk.** It keeps more for members that are behind, up to
a limit (log_retention.py). A member that lacks more gets a snapshot of the store (snapshots.py).

The file has this order: the turn with its four steps, the inputs of step 1, the release of entries, and the tick.

The calls of `hit` are failpoints, which do nothing unless they are switched on.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

from cluster.ipc.message_types import (
    Applied,
    Attach,
    ChangeMembership,
    ChangeRefused,
    CopyWithheld,
    Damaged,
    ForwardRequest,
    ForwardResponse,
    MembershipApplied,
    MoveLeader,
    PeerLost,
    PeerReconnected,
    Priorities,
    Propose,
    ReadIndex,
    RelayRequest,
    Replay,
    Resend,
    SnapshotOffer,
    SnapshotReady,
    Status,
    Stopping,
    Tick,
    Withheld,
)
from cluster.ipc.peer_messages import (
    DurableIndex,
    Introduced,
    Introduction,
    PeerRefusal,
    PeerRequest,
    PeerResponse,
    QuorumSilence,
    SnapshotNeeded,
)
from cluster.ipc.priorities import unpack_priorities
from cluster.raft import message as peer
from cluster.raft.core import Append, Raft, SnapshotMetadata
from cluster.replica.health.monitor import Health, Vitals
from cluster.replica.identity.guard import IdentityGuard
from cluster.replica.links.interface import Input, Link
from cluster.replica.loop.apply_feed import ApplyFeed
from cluster.replica.loop.apply_session import ApplySession
from cluster.replica.loop.call_relay import CallRelay
from cluster.replica.loop.log_retention import LogRetention
from cluster.replica.loop.snapshots import Snapshots
from cluster.replica.peers import Peers
from cluster.runtime.metrics import RaftMetrics
from storage.failpoint import hit
from storage.log.configuration import decode
from storage.log.entry import Entry, HardState
from storage.sizes.disk import RELEASE_BYTES, VOTES_BYTES

DURABLE_INDEX_TICKS = 10
LOG_BYTES_MAX = 128 << 20
"""The size limit for the WAL's segments, not counting one spare segment."""
SLOW_TICKS = 2
"""For how many ticks a WAL write must be in flight before the disk counts as slow."""
REACH_TICKS = 3 * DURABLE_INDEX_TICKS
"""The ticks without a message after which a member counts as unreachable. They span three `DurableIndex` reports,
because followers send each other no heartbeats."""


_OF_A_SESSION: Final = (
    Propose, ReadIndex, Applied, ForwardRequest, RelayRequest, ForwardResponse, Replay, MembershipApplied,
    ChangeMembership, Damaged, SnapshotOffer, SnapshotReady, MoveLeader, Priorities, Stopping,
)  # fmt: skip
"""The messages that only the attached apply process may send, the most frequent first."""


class Wal(Protocol):
    """The part of storage.log.wal.WriteAheadLog that is used here."""

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> int: ...
    def durable(self) -> int: ...
    def restore(self, index: int, term: int) -> int: ...
    def release(self, index: int) -> None: ...
    def excess(self, bytes_max: int) -> int: ...
    def free_bytes(self) -> int: ...

    newest: int
    """The WAL segment that holds the last entry."""


class Parts(NamedTuple):
    """The collaborators that the loop drives beside the core. main.py builds them."""

    peers: Peers
    identity: IdentityGuard
    health: Health
    session: ApplySession
    retention: LogRetention


class Raftd:
    """Drives the consensus core, and tracks the WAL writes in flight."""

    def __init__(self, core: Raft, wal: Wal, link: Link, metrics: RaftMetrics, parts: Parts) -> None:
        self.core = core
        self.wal = wal
        self.link = link
        self.metrics = metrics
        self.identity = parts.identity
        self._peers = parts.peers
        self._health = parts.health
        self._apply = parts.session
        self._retention = parts.retention
        self._feed = ApplyFeed(core, link)
        self._calls = CallRelay(core, link, parts.peers, parts.session)
        self._syncing: deque[tuple[int, int, Append]] = deque()  # position, tick, and what is being written
        self._proposer = 0  # the peer that has forwarded the newest proposal; 0: it came from this node
        self._released = 0
        self._newest_segment = 0
        self._ticks = 0
        self._has_met_peer = False  # a link has begun to work since the last DurableIndex was sent
        self._status = Status(0, 0, 0, 0)
        self._snapshots = Snapshots(self, link, parts.peers)

    @property
    def idle(self) -> bool:
        """Whether there is nothing to do until input arrives."""
        return not self.core.has_ready and not self._feed.due

    # ---- the turn

    def turn(self) -> None:
        """Run one pass of the event loop. Raises the WAL's OSError, after which the process must exit."""
        self.core.writes.free_bytes = self.wal.free_bytes() - VOTES_BYTES
        # 1. Read all input.
        for item in self.link.receive():
            self.handle(item)
        self._collect_syncs()
        # 2. and 3. Send committed entries to apply, and messages to the peers. The member that made the newest proposal
        # is served first, because its client waits.
        if not self._proposer:
            self._feed.send()
        ready = self.core.ready()
        if ready.messages:
            hit("raftBeforeSend")
            self.link.send(_first_to(self._proposer, ready.messages) if self._proposer else ready.messages)
        if self._proposer:
            self._feed.send()
        # 4. Append to the WAL.
        if ready.append is not None:
            self._save(ready.append)
        # Snapshot requests, responses to apply and the status do not depend on the write.
        for member, index in ready.snapshots:
            self._snapshots.on_wanted(member, index)
        if self._apply.is_attached:
            self._apply.respond(ready)
            self._send_status()

    def _save(self, append: Append) -> None:
        """Begin a WAL write. The core learns of it only in `_collect_syncs`."""
        hit("raftBeforeSave")
        if append.snapshot is not None:
            self.wal.restore(append.snapshot.index, append.snapshot.term)
        self.metrics.wal_batch_entries.observe(len(append.entries))
        position = self.wal.append(append.hard_state, append.entries)
        self._syncing.append((position, self._ticks, append))
        if self.wal.newest != self._newest_segment:  # recycle the oldest one before a spare is allocated
            self._newest_segment = self.wal.newest
            self._release()
        elif self.core.writes.free_bytes < RELEASE_BYTES:  # the rest may be used up before the next tick
            self._release()
        hit("raftAfterSave")

    def _collect_syncs(self) -> None:
        """Tell the core which writes are durable, so that it sends the votes and acknowledgements that were waiting for
        those writes."""
        if not self._syncing and not self.link.wal_readable:
            return
        durable = self.wal.durable()
        while self._syncing and self._syncing[0][0] <= durable:
            hit("raftBeforeAcknowledge")
            _, _, append = self._syncing.popleft()
            self.core.appended(append)
            self._snapshots.durable(append)

    # ---- inputs

    def handle(self, item: Input) -> None:
        """Dispatch one input to the handler for its source."""
        if isinstance(item, peer.Message):
            self._step(item)
        elif isinstance(item, _OF_A_SESSION):
            if self._apply.check(item.session):
                self._from_apply(item)
        elif isinstance(item, Tick):
            self._tick()
        elif isinstance(item, Attach):
            if self._apply.check_epoch(item.epoch):
                self._attach(item)
        else:
            self._from_peer(item)

    def _step(self, received: peer.Message) -> None:
        """Pass a peer's Raft message to the core and the health monitor. The identity guard screens it first, and may
        drop it or replace it by a harmless one."""
        self._peers.record_contact(received.sender, self._ticks)
        message = self.identity.screen(received)
        if message is None:
            return
        if message.type is peer.MessageType.PROPOSE:
            self._proposer = message.sender
        self._health.before_step(message)
        self.core.step(message)
        self._health.after_step(message)

    def _from_peer(self, item: Input) -> None:
        """Handle what the links report about the peers, apart from the core's messages."""
        self._has_met_peer |= isinstance(item, Introduction | Introduced | PeerReconnected)
        match item:
            case PeerRequest():
                self._calls.on_request(item)
            case PeerResponse():
                self._calls.on_response(item)
            case DurableIndex(sender, index, can_lead):
                self._peers.record_contact(sender, self._ticks)
                self._health.on_peer_eligibility(sender, can_lead)
                self._on_durable_index(sender, index)
            case QuorumSilence(sender, ticks):
                self._health.on_quorum_silence(sender, ticks)
            case PeerLost():
                self._health.on_peer_lost(item)
            case PeerReconnected(member):
                self._resend(member)
            case CopyWithheld():
                if self._apply.is_attached:
                    self.link.to_apply(Withheld(self._apply.number))
            case SnapshotNeeded():
                self._snapshots.on_needed(item)
                self._health.on_snapshot_needed(item.index)
            case PeerRefusal(_, request_id, refusal):
                self._apply.report_refusal(request_id, refusal)
            case Introduction():
                self.identity.on_introduction(item, self._retention.durable(item.sender))
            case _:
                self.identity.handle(item)

    def _resend(self, member: int) -> None:
        """Repeat the requests to `member` that have no response yet. Their timers would do the same, but only after an
        election timeout."""
        if not self.identity.participates:
            return
        self.core.resend(member)
        self._snapshots.resend(member)
        if self._apply.is_attached and self.core.leader in (0, member):  # without a leader, any member relays calls
            self.link.to_apply(Resend(self._apply.number))

    def _attach(self, attach: Attach) -> None:
        """Begin a session with apply, provided that the log continues its store."""
        self.identity.check_store(attach)
        self._apply.open(attach.epoch)
        self._status = Status(self._apply.number, 0, 0, 0)
        self._feed.begin(self._apply.number, attach.applied)
        self._retention.rewind(attach.applied)
        self._snapshots.attached()
        self._health.on_attached()
        self.identity.on_attached(attach)
        self.core.eligible = self.identity.participates and not self.store_has_gap

    def _from_apply(self, item: Input) -> None:
        """Handle a message of the present session."""
        match item:
            case Propose():
                if not self._apply.is_repeat(item.number):
                    self._proposer = 0
                    self._apply.propose(item.number, item.data)
            case ReadIndex(_, context):
                self.core.read_index(self._apply.request_id(context))
            case Applied():
                self._on_applied(item)
            case ForwardRequest():
                self._calls.to_leader(item)
            case RelayRequest():
                self._calls.to_followers(item, self.active_peers())
            case ForwardResponse():
                self._calls.to_caller(item)
            case Replay(_, index, term):
                self.core.learn_commit(index, term)
            case MembershipApplied(_, base, data):
                self.identity.on_membership_applied(base, data)
            case ChangeMembership(session, number, request):
                refusal = self.identity.change_members(self._apply.request_id(number), request)
                if refusal is not None:
                    self.link.to_apply(ChangeRefused(session, number, refusal))
            case Damaged(_, stalled):
                self._snapshots.on_damaged(stalled=bool(stalled))
            case SnapshotOffer(_, member, index, sources):
                if sources and member in self._peers.urls:
                    self.link.send_snapshot_needed(member, index, sources)
            case SnapshotReady(_, index, term, membership):
                self._snapshots.on_ready(item, SnapshotMetadata(index, term, decode(membership)[0]))
            case MoveLeader(_, target):
                if target in self.core.other_voters():
                    self.core.transfer_leadership(target)
            case Priorities(_, data):
                self.core.succession.priorities = unpack_priorities(data)
            case Stopping():
                self._health.on_stopping()
            case _:
                raise AssertionError(f"not for raft: {item!r}")

    def _on_applied(self, report: Applied) -> None:
        self._apply.on_report(report)
        self._feed.applied(report.upto)
        self._health.on_applied(report.upto)
        self._on_durable_index(self.core.id, report.durable)

    # ---- releasing entries

    def _on_durable_index(self, member: int, index: int) -> None:
        if self._retention.record_durable_index(member, index):
            self._release()

    def _release(self) -> None:
        """Compact the log, in the core and in the WAL, as far as log_retention.py allows.

        Only entries that this member's store has applied durably are released. They must also be known to be committed,
        and the commit index can lag after a restart. If the disk is short of space, no entries are
        kept for other members.
        """
        active = self.active_peers()
        bytes_max = LOG_BYTES_MAX if self.wal.free_bytes() >= RELEASE_BYTES else 0
        up_to = self._retention.up_to(active=active, excess=self.wal.excess(bytes_max), keep=self._snapshots.damaged)
        up_to = min(up_to, self.core.applicable, self._snapshots.installing)
        if up_to > self._released:
            self._released = up_to
            self.core.release(up_to)
            self.wal.release(up_to)

    # ---- the tick

    def _tick(self) -> None:
        """Do the periodic work, in this order:

        - Check whether this member must exit, and whether it can lead.
        - Tick the core, and then start the campaign or the handover that is due.
        - Seek this member's admission. Once it participates, send its periodic reports, and compact the log.
        - Repeat snapshot requests, show apply the entries that wait for a disk, and publish the status and the metrics.
        """
        self._ticks += 1
        self._apply.silent_ticks += 1
        self.identity.check(self._ticks)
        if self._health.update_eligibility(self._vitals()):
            self._send_durable_index()
        self.core.tick()
        if silence := self._health.tick():
            self.link.send_quorum_silence(silence)
        self.identity.campaign_if_first()
        self._health.hand_over_if_due()
        self.identity.seek_admission()
        if self.identity.participates and self._ticks % DURABLE_INDEX_TICKS == 0:
            self.identity.introduce()
            self._send_durable_index()
            self.identity.send_members()
            self._release()
            self.identity.promote_self()
        elif self.identity.participates and self._has_met_peer:
            self._send_durable_index()  # until it arrives, another follower reports the link as broken
        self._snapshots.tick()
        self._look_ahead()
        self._send_status(always=True)
        self._health.report(self._ticks, self.link.stuck_peers(), self._retention.durable)

    def _look_ahead(self) -> None:
        """Send apply a preview of the entries that a slow disk holds up, be it a follower's disk or this member's.
        Apply needs it to keep renewing leases (cluster/apply/leases/lookahead.py), and to warn watches of a coming
        compaction (cluster/apply/watch_feed.py)."""
        delayed = self.core.delayed_reads() if self.core.leader == self.core.id else []
        if delayed:
            # A read's bound is the highest index that a follower may already have committed. The newest read has the
            # highest bound, so its preview covers the earlier reads too.
            context, bound = delayed[-1]
            self._feed.announce(bound)
            self._apply.report_delay(context, bound)
        elif self._write_ticks >= SLOW_TICKS:
            self._feed.announce(self.core.commit)

    @property
    def _write_ticks(self) -> int:
        """How long the oldest WAL write has been in flight."""
        return self._ticks - self._syncing[0][1] if self._syncing else 0

    def _vitals(self) -> Vitals:
        return Vitals(
            is_attached=self._apply.is_attached,
            silent_ticks=self._apply.silent_ticks,
            store_applies=self._snapshots.store_applies,
            is_store_impaired=self._apply.is_store_impaired,
            write_ticks=self._write_ticks,
            largest_bytes=self._feed.largest_bytes,
        )

    def _send_durable_index(self) -> None:
        self._has_met_peer = False
        self.link.send_durable_index(self._retention.durable(self.core.id), self._health.can_lead)

    def _send_status(self, always: bool = False) -> None:
        """Publish the status if the term or the leader has changed, or `always`."""
        core = self.core
        previous = self._status
        if core.leader != previous.leader:
            self._health.on_leader_changed()
        if always or core.term != previous.term or core.leader != previous.leader:
            self._status = self._health.status(self._vitals(), session=self._apply.number, age=self._ticks)
            self.link.share_status(self._status)
            if self._apply.is_attached:
                self.link.to_apply(self._status)

    # ---- the `Host` of snapshots.py

    @property
    def session(self) -> int:
        """The number of the session with apply; 0 while no apply process is attached."""
        return self._apply.number if self._apply.is_attached else 0

    @property
    def store_has_gap(self) -> bool:
        """Whether there is a gap between the store's applied index and the first entry of the log."""
        return self._feed.store_has_gap

    def active_peers(self) -> list[int]:
        """The other members that were recently active, those with the highest durable index first."""
        active = [member for member in self._peers.urls if self._peers.reachable(member, self._ticks)]
        return sorted(active, key=self._retention.durable, reverse=True)


def _first_to(member: int, messages: Sequence[peer.Message]) -> list[peer.Message]:
    """The messages, reordered so that those to `member` come first. Each receiver's messages keep their order."""
    first = [message for message in messages if message.to == member]
    others = [message for message in messages if message.to != member]
    return first + others
