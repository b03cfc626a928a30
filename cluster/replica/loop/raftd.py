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

**A member participates only when it knows that it has its whole log** (cluster/replica/identity/participation.py).
First, apply attaches and reports the store's applied index: the log must not end before it. So a raft process that
starts while apply is down waits for it; later it continues without apply. Then, if the log is empty, the member asks
its peers whether they have known it with another log.

**A WAL error ends the process** (Exit.DISK_FAILED). It never retries, because after a failed fsync the content of the
page cache is unknown. A full disk is different: the core knows the WAL's free space and stays within it. The process
exits only when terms and votes have used up the space reserved for them (Exit.NO_SPACE), and is then restarted.

**The log keeps entries for members that are behind**, up to a limit (cluster/replica/loop/log_retention.py). A member
that lacks more gets a snapshot of the store (cluster/replica/loop/snapshots.py).

Whether this member can lead, and the status that it reports, are decided in cluster/replica/loop/monitor.py. It
learns of the other members in cluster/replica/identity/member_exchange.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

from cluster.ipc.change_request import unpack
from cluster.ipc.message_types import (
    Applied,
    Attach,
    Attached,
    ChangeMembership,
    ChangeRefused,
    Damaged,
    Fenced,
    ForwardedRequest,
    ForwardedResponse,
    ForwardRequest,
    ForwardResponse,
    FromOutsider,
    FromRemoved,
    MembershipApplied,
    Message,
    MoveLeader,
    PeerLost,
    PeerReconnected,
    Priorities,
    Propose,
    ReadDelayed,
    ReadFailed,
    ReadIndex,
    ReadReady,
    Rejected,
    RelayRequest,
    Replay,
    Resend,
    SnapshotOffer,
    SnapshotReady,
    Status,
    Stopping,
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
)
from cluster.ipc.priorities import unpack_priorities
from cluster.ipc.sighting import Sighting
from cluster.raft import message as peer
from cluster.raft.core import Append, ProposalDropped, Raft, SnapshotMetadata
from cluster.raft.validation import validate_message
from cluster.replica.health.cluster_log import ClusterLog
from cluster.replica.health.crash_detector import CrashDetector
from cluster.replica.health.distances import Distances
from cluster.replica.health.handover import Handover
from cluster.replica.health.leader_contact import LeaderContact
from cluster.replica.identity.auto_join.applicant import Applicant
from cluster.replica.identity.auto_join.messages import unpack_application
from cluster.replica.identity.auto_join.sponsor import Policy, Sponsor
from cluster.replica.identity.cluster_tokens import ClusterTokens
from cluster.replica.identity.listening import Listening
from cluster.replica.identity.lookout import Lookout
from cluster.replica.identity.lost_entries import LostEntries, sign_of_life
from cluster.replica.identity.member_changes import MemberChanges
from cluster.replica.identity.member_exchange import MemberExchange
from cluster.replica.identity.participation import Participation, PeerLogIds, check_log
from cluster.replica.identity.second_cluster import SecondCluster
from cluster.replica.links.interface import FromPeer, Link
from cluster.replica.loop.apply_feed import ApplyFeed
from cluster.replica.loop.log_retention import LogRetention
from cluster.replica.loop.monitor import Health, Vitals
from cluster.replica.loop.reporter import RaftReporter
from cluster.replica.loop.request_ids import RequestIds
from cluster.replica.loop.snapshots import Snapshots
from cluster.replica.peers import Peers
from cluster.runtime import log as logger
from cluster.runtime.metrics import RaftMetrics
from storage.failpoint import hit
from storage.log.configuration import decode
from storage.log.entry import Entry, HardState
from storage.log.wal import WalStats
from storage.sizes.disk import RELEASE_BYTES, VOTES_BYTES

RELAYS = 2
"""The members that get a RelayRequest. One of them may be the leader that this member has just lost."""
DURABLE_INDEX_TICKS = 10
LOG_BYTES_MAX = 128 << 20
"""The size limit for the WAL's segments, not counting one spare segment."""
SLOW_TICKS = 2
"""The disk is slow if a write is in flight at this many ticks."""
REACH_TICKS = 3 * DURABLE_INDEX_TICKS
"""A member is unreachable after this time without a message. Followers send each other only `DurableIndex`."""


class Wal(Protocol):
    """The part of storage.log.wal.WriteAheadLog that is used here."""

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> int: ...
    def durable(self) -> int: ...
    def restore(self, index: int, term: int) -> int: ...
    def release(self, index: int) -> None: ...
    def excess(self, bytes_max: int) -> int: ...
    def free_bytes(self) -> int: ...
    def stats(self) -> WalStats: ...

    @property
    def log_id(self) -> int: ...

    newest: int
    """The segment of the last entry."""


class MembersFound(Exception):
    """The store now has the current membership, so the raft process must restart to load it."""


def _first_to(member: int, messages: Sequence[peer.Message]) -> list[peer.Message]:
    """The messages to this member, then the others. Each member gets its own in the same order as before."""
    first = [message for message in messages if message.to == member]
    others = [message for message in messages if message.to != member]
    return first + others


class Raftd:
    """Drives the consensus core, and tracks the WAL writes in flight and the session with apply."""

    def __init__(
        self,
        core: Raft,
        wal: Wal,
        link: Link,
        metrics: RaftMetrics,
        peer_logs: PeerLogIds,
        *,
        membership: tuple[int, bytes],
        election_ticks: int,
        catch_up_entries: int,
        clock: Callable[[], float],
        session: int = 0,
        nonce: int = 0,
        strict_reconfig: bool = True,
        members_unknown: bool = False,
        has_damaged_store: bool = False,
        tick_seconds: float = 0.1,
        listening: Listening | None = None,
        second_cluster: SecondCluster | None = None,
        auto_join: Policy | None = None,
        applicant: Applicant | None = None,
        may_found: bool = True,
        lookout: Lookout | None = None,
        tokens: ClusterTokens | None = None,
    ) -> None:
        self.core = core
        self.wal = wal
        self.link = link
        self.metrics = metrics
        self._peers = Peers(core.config.id, *membership, reach_ticks=REACH_TICKS)
        # The store lacks entries that precede the log, so its membership may be outdated. This member must not lead.
        self._members_unknown = members_unknown
        self._has_damaged_store = has_damaged_store
        self._listening = listening
        self._store_indexes = (0, 0)  # the applied index and the ready snapshot of the last Attach
        self._syncing: deque[tuple[int, int, Append]] = deque()  # position, tick, and what is being written
        # Session numbers must differ from all earlier ones, also from those of earlier processes. So the first one,
        # `session`, comes from the epoch.
        self._session = session
        self._appended = (0, 0, 0, 0)  # the last own batch that it appended as the leader: term, session, number, index
        self._attached = False
        self._participation = Participation(
            core,
            link,
            peer_logs,
            logger,
            log_id=wal.log_id,
            peers=self._peers,
            election_ticks=election_ticks,
            listening=listening,
            applicant=applicant,
            may_found=may_found,
            lookout=lookout,
        )
        self._changes = MemberChanges(
            core, link, self._peers, logger, strict=strict_reconfig, election_ticks=election_ticks
        )
        self._sponsor = Sponsor(auto_join or Policy(), core, self._peers, self._changes, logger)
        self._second_cluster = second_cluster or SecondCluster(logger)
        self._epoch = 0
        self._nonce = nonce
        self._ids = RequestIds(0, nonce)
        self._feed = ApplyFeed(core, link)
        self._proposer = 0  # the peer that has forwarded the newest proposal; 0: it came from this node
        self._silent_ticks = 0
        self._status = Status(0, 0, 0, 0)
        self._contact = LeaderContact(core)
        self._distances = Distances(core, clock)
        self._lost_entries = LostEntries(core)
        self._crashes = CrashDetector(core)
        self._has_old_members = False
        self._is_store_impaired = False
        self._retention = LogRetention(core.config.id, catch_up_entries)
        self._released = 0
        self._newest_segment = 0
        self._snapshots = Snapshots(self, link, self._peers)
        hang_ticks = 2 * election_ticks
        self._handover = Handover(core, self._peers, hang_ticks)
        self._handover_log = logger.RateLimited()
        self._ticks = 0
        self._implausible = logger.RateLimited()
        self._exchange = MemberExchange(
            core,
            link,
            metrics,
            peers=self._peers,
            participation=self._participation,
            changes=self._changes,
            second_cluster=self._second_cluster,
            tokens=tokens,
            implausible=self._implausible,
            members_unknown=members_unknown,
        )
        cluster_log = ClusterLog(core.config.id, REACH_TICKS, tick_seconds)
        self._reporter = RaftReporter(
            core, wal, metrics, self._peers, self._participation, self._handover, self._retention, cluster_log
        )
        self._health = Health(
            core,
            wal,
            peers=self._peers,
            participation=self._participation,
            handover=self._handover,
            contact=self._contact,
            feed=self._feed,
            sponsor=self._sponsor,
            reporter=self._reporter,
            election_ticks=election_ticks,
            hang_ticks=hang_ticks,
        )

    def turn(self) -> None:
        """Run one pass of the event loop. Raises the WAL's OSError, after which the process must exit."""
        self.core.writes.free_bytes = self.wal.free_bytes() - VOTES_BYTES
        for item in self.link.receive():
            if isinstance(item, peer.Message):
                self._peers.record_contact(item.sender, self._ticks)
                if not self._participation.participates:
                    self._participation.on_early_message(item)
                elif item.sender not in self._participation.unconfirmed:
                    self._step(item)
            else:
                self.handle(item)
        self._collect_syncs()
        if not self._proposer:
            self._feed.send()  # before anything else is sent, because clients wait for it
        ready = self.core.ready()
        if ready.messages:
            hit("raftBeforeSend")
            self.link.send(_first_to(self._proposer, ready.messages) if self._proposer else ready.messages)
        if self._proposer:
            self._feed.send()
        if ready.append is not None:
            hit("raftBeforeSave")
            if ready.append.snapshot is not None:
                self.wal.restore(ready.append.snapshot.index, ready.append.snapshot.term)
            self.metrics.wal_batch_entries.observe(len(ready.append.entries))
            position = self.wal.append(ready.append.hard_state, ready.append.entries)
            self._syncing.append((position, self._ticks, ready.append))
            if self.wal.newest != self._newest_segment:  # recycle the oldest one before a spare is allocated
                self._newest_segment = self.wal.newest
                self._release()
            elif self.core.writes.free_bytes < RELEASE_BYTES:  # the rest may be used up before the next tick
                self._release()
            hit("raftAfterSave")
        for member, index in ready.snapshots:
            self._snapshots.on_wanted(member, index)
        if self._attached:
            for context, index in ready.reads:
                if number := self._ids.number_of(context):
                    self.link.to_apply(ReadReady(self._session, number, index))
            for context in ready.failed_reads:
                self.metrics.read_indexes_failed.add()
                if number := self._ids.number_of(context):
                    self.link.to_apply(ReadFailed(self._session, number))
            for context, reason in ready.rejected:
                if number := self._ids.number_of(context):
                    self.link.to_apply(Rejected(self._session, number, reason))
            self._send_status()

    def _step(self, message: peer.Message) -> None:
        """Pass a peer's message to the core, unless it is invalid (cluster/raft/validation.py)."""
        problem = validate_message(self.core, message)
        if problem:
            self.metrics.implausible_messages.add()
            self._implausible.warn(f"dropped a {message.type.name} message of peer {message.sender:x}: {problem}")
            has_commit = message.type in (peer.MessageType.HEARTBEAT, peer.MessageType.COMMIT)
            if not has_commit or validate_message(self.core, sign_of_life(message)):
                return
            # Only the commit index is impossible, so this member may have lost entries.
        message = self._lost_entries.screen(message)
        if message.type is peer.MessageType.PROPOSE:
            self._proposer = message.sender
        elif message.type is peer.MessageType.HEARTBEAT_REPLY or message.type is peer.MessageType.REPORT:
            self._distances.on_response(message.sender, message.context)
        elif message.type is peer.MessageType.TIMEOUT_NOW:
            self._handover.on_handed_over(message.sender)
        if self._handover.is_stopping:
            self._handover.note_leader()
        self._crashes.on_message(message)
        self.core.step(message)
        self._contact.on_message(message)

    def _collect_syncs(self) -> None:
        if not self._syncing and not self.link.wal_readable:
            return
        durable = self.wal.durable()
        while self._syncing and self._syncing[0][0] <= durable:
            hit("raftBeforeAcknowledge")
            _, _, append = self._syncing.popleft()
            self.core.appended(append)
            self._snapshots.durable(append)

    # ---- inputs

    def handle(
        self, item: Tick | PeerLost | PeerReconnected | FromPeer | Message | JoinRequest | ApplicationRequest
    ) -> None:
        match item:
            case Propose():
                if self._check_session(item.session):
                    self._propose(item.number, item.data)
            case ReadIndex(session, context):
                if self._check_session(session):
                    self.core.read_index(self._ids.id_of(context))
            case Applied(session, index, durable, has_old_members, is_upgraded, is_impaired):
                if self._check_session(session):
                    self._has_old_members = bool(has_old_members)
                    self._is_store_impaired = bool(is_impaired)
                    if is_upgraded:
                        self.link.require_sessions()
                    self._applied(index, durable)
            case Damaged(session, stalled):
                if self._check_session(session):
                    self._snapshots.on_damaged(stalled=bool(stalled))
            case Tick():
                self._tick()
            case DurableIndex(sender, index, can_lead):
                self._peers.record_contact(sender, self._ticks)
                self._handover.record_eligibility(sender, can_lead)
                self._on_durable_index(sender, index)
            case PeerLost():
                self._crashes.on_lost(item)
                self._handover.on_disconnected(item.member)
            case PeerReconnected(member):
                self._resend(member)
            case QuorumSilence(sender, ticks):
                self._contact.on_quorum_silence(sender, ticks)
            case Introduction(sender, log_id):
                self._participation.on_introduction(sender, log_id, self._retention.durable(sender))
            case Introduced(sender, log_id, verdict, held):
                if log_id == self.wal.log_id:  # otherwise the response is about an earlier log of this member
                    self._participation.on_introduced(sender, verdict, held)
            case Members(sender, base, data):
                self._exchange.on_members(sender, base, data)
            case FromOutsider(sender):
                self._participation.on_outsider(sender)
            case Sighting():
                self._participation.on_sighting(item)
            case Attach():
                self._attach(*item)
            case Replay(session, index, term):
                if self._check_session(session):
                    self.core.learn_commit(index, term)
            case MembershipApplied(session, base, data):
                if self._check_session(session):
                    self._exchange.on_applied(base, data)
            case ChangeMembership(session, number, request):
                if self._check_session(session):
                    refusal = self._changes.submit(self._ids.id_of(number), unpack(request))
                    if refusal is not None:
                        self.link.to_apply(ChangeRefused(session, number, refusal))
            case PeerChange(sender, number, request):
                refusal = self._changes.propose(unpack(request))
                if refusal is not None:
                    self.link.send_refusal(sender, number, refusal)
            case PeerRefusal(_, request_id, refused):
                if number := self._ids.number_of(request_id):
                    self.link.to_apply(ChangeRefused(self._session, number, refused))
            case Removed(sender, base):
                self._participation.on_contact()
                if self._participation.applicant is None:
                    self._changes.on_removed(sender, base)
            case ForcedOut(sender, age_ms):
                self._changes.on_forced_out(sender)
                self._second_cluster.on_forced_out(self._peers, sender, age_ms)
            case FromRemoved(sender):
                self._exchange.notify_removed(sender)
            case JoinRequest(identity):
                if self.has_begun and self._peers.newest.voters:  # a new member may not know them yet
                    members = self._exchange.membership_to_send()
                    self.link.send_join_response(identity, members + self._second_cluster.times())
            case ApplicationRequest(identity, data):
                application = unpack_application(data)
                if application is not None and self.has_begun:
                    response = self._sponsor.on_application(application, self._ticks)
                    self.link.send_application_response(identity, response.pack())
            case ForwardRequest(session, number, body):
                if self._check_session(session) and self.core.leader not in (0, self.core.config.id):
                    self.link.send_request(self.core.leader, number, body)
            case RelayRequest(session, number, body):
                if self._check_session(session):
                    relays = [active for active in self.active_peers() if active != self.core.leader]
                    for relay in relays[:RELAYS]:
                        self.link.send_request(relay, number, body)
            case ForwardResponse(session, member, number, body):
                if self._check_session(session) and member in self._peers.urls:
                    self.link.send_response(member, number, body)
            case PeerRequest(sender, number, body):
                if self._attached:
                    self.link.to_apply(ForwardedRequest(self._session, sender, number, body))
            case PeerResponse(_, number, body):
                if self._attached:
                    self.link.to_apply(ForwardedResponse(self._session, number, body))
            case SnapshotNeeded():
                self._snapshots.on_needed(item)
                if item.sources:
                    self._contact.on_snapshot_needed(item.index)
            case SnapshotOffer(session, member, index, sources):
                if self._check_session(session) and member in self._peers.urls:
                    self.link.send_snapshot_needed(member, index, sources)
            case SnapshotReady(session, index, term, membership):
                if self._check_session(session):
                    self._snapshots.on_ready(item, SnapshotMetadata(index, term, decode(membership)[0]))
            case MoveLeader(session, target):
                if self._check_session(session) and target in self.core.other_voters():
                    self.core.transfer_leadership(target)
            case Priorities(session, data):
                if self._check_session(session):
                    self.core.succession.priorities = unpack_priorities(data)
            case Stopping(session):
                if self._check_session(session):
                    self._handover.is_stopping = True
                    self._handover.transfer_if_due()
            case _:
                raise AssertionError(f"not for raft: {item!r}")

    def _resend(self, member: int) -> None:
        """Repeat the requests to this member that have no response yet. Their timers would do the same, but only after
        an election timeout."""
        if not self._participation.participates:
            return
        self.core.resend(member)
        self._snapshots.resend(member)
        if self._attached and self.core.leader in (0, member):  # without a leader, any member relays lease calls
            self.link.to_apply(Resend(self._session))

    def _check_session(self, session: int) -> bool:
        if self._attached and session == self._session:
            return True
        self.link.reply(Fenced(self._epoch))
        return False

    def _attach(self, epoch: int, applied: int, snapshot: int, base: int, data: bytes) -> None:
        if epoch < self._epoch:  # an old apply process that was paused: its successor owns the store
            self.link.reply(Fenced(self._epoch))
            return
        log = self.core.log
        self._store_indexes = (applied, snapshot)
        self._check_log()
        if self._members_unknown and applied >= log.first_index - 1:
            raise MembersFound(
                "the store has caught up with the log: restarting raft to read the members from the store"
            )
        self._session += 1
        if epoch != self._epoch:
            self._ids = RequestIds(epoch, self._nonce)
        self._epoch = epoch
        self._attached = True
        self._silent_ticks = 0
        self._feed.begin(self._session, applied)
        self._handover.cancel_stop()
        self._snapshots.attached()
        self._retention.rewind(applied)
        self._changes.attached(applied)
        self._lost_entries.attached(applied)
        self.link.reply(Attached(self._session))
        self._status = Status(self._session, 0, 0, 0)
        self._exchange.on_applied(base, data)
        self._participation.on_log_checked()
        self.core.eligible = self._participation.participates and not self.store_has_gap

    def _check_log(self) -> None:
        """Raise LogLost if the log does not continue the store. A lost store has only the initial membership. If that
        is this member alone, the cluster may have grown since and have a snapshot for it, so the member listens for
        others before it gives up. If the store is damaged, it waits for them: apply exits if that store had no other
        members."""
        log = self.core.log
        listening = self._listening
        listens = self._has_damaged_store or (listening is not None and not listening.is_over(self._ticks, 0))
        awaits_others = self._members_unknown and listens
        alone = self._peers.newest.voters == {self.core.id} and not awaits_others
        applied, snapshot = self._store_indexes
        check_log(log.first_index, log.last_index, applied, snapshot, alone=alone)

    @property
    def session(self) -> int:
        """The number of the session with apply; 0 while no apply process is attached."""
        return self._session if self._attached else 0

    @property
    def store_has_gap(self) -> bool:
        """Whether there is a gap between the store's applied index and the first entry of the log."""
        return self._feed.store_has_gap

    def active_peers(self) -> list[int]:
        """The other members that were recently active, those with the highest durable index first."""
        active = [member for member in self._peers.urls if self._peers.reachable(member, self._ticks)]
        return sorted(active, key=self._retention.durable, reverse=True)

    # ---- the log

    def _propose(self, number: int, data: bytes) -> None:
        """Apply repeats a batch that takes long. A leader ignores it while its log has that batch or a later one
        uncommitted: the copy could never be applied (cluster/apply/proposer/proposals.py), and would slow the link."""
        core = self.core
        term, session, last_number, index = self._appended
        is_repeat = number <= last_number and term == core.term and session == self._session
        if is_repeat and index > core.commit:
            return
        self._proposer = 0
        try:
            core.propose(data, self._ids.id_of(number))
        except ProposalDropped as dropped:
            self.link.to_apply(Rejected(self._session, number, str(dropped)))
            return
        if core.leader == core.id:
            self._appended = (core.term, self._session, number, core.log.last_index)

    def _applied(self, index: int, durable: int) -> None:
        self._silent_ticks = 0
        self._feed.applied(index)
        self._contact.on_applied(index)
        self._on_durable_index(self.core.config.id, durable)

    def _on_durable_index(self, sender: int, index: int) -> None:
        if self._retention.record_durable_index(sender, index):
            self._release()

    def _release(self) -> None:
        """Release the entries that this member's store has applied durably, but none above the commit index, which can
        lag after a restart. Without a spare segment, free space matters more than keeping entries for other members."""
        active = self.active_peers()
        bytes_max = LOG_BYTES_MAX if self.wal.free_bytes() >= RELEASE_BYTES else 0
        up_to = self._retention.up_to(active=active, excess=self.wal.excess(bytes_max), keep=self._snapshots.damaged)
        up_to = min(up_to, self.core.applicable, self._snapshots.installing)
        if up_to > self._released:
            self._released = up_to
            self.core.release(up_to)
            self.wal.release(up_to)

    # ---- time

    def _tick(self) -> None:
        self._ticks += 1
        self._silent_ticks += 1
        self._lost_entries.tick()
        if self._members_unknown and self._attached and self._peers.up_to_date:
            self._check_log()
        if self._participation.applicant is None:  # a removed member that holds nothing applies again
            self._changes.tick(self._ticks)
        self._second_cluster.tick(self._peers, has_leader=self.core.leader != 0)
        if self._health.update_eligibility(self._vitals()):
            self._send_durable_index()
        self.core.tick()
        self._distances.tick()
        self._crashes.campaign_after_restart()
        silence = self._contact.tick()
        if silence and not self._has_old_members:  # they would count the message as a failure
            self.link.send_quorum_silence(silence)
        if self._participation.campaigns:
            self._participation.campaigns = False
            self.core.campaign()
        successor = self._handover.transfer_if_due()
        if successor and self._handover.problem:
            problem = self._handover.problem
            self._handover_log.warn(f"this member hands the leadership over to member {successor:x}: {problem}")
        self._participation.tick()
        if self._participation.participates and self._ticks % DURABLE_INDEX_TICKS == 0:
            self._participation.introduce()
            self._send_durable_index()
            self.link.send_members(self._peers.newest.base, self._exchange.membership_to_send())
            self._release()
            self._sponsor.promote_self()
        self._snapshots.tick()
        self._look_ahead()
        self._send_status(always=True)
        self._reporter.tick(self._ticks, self.link.stuck_peers())

    def _look_ahead(self) -> None:
        """Show apply the entries that wait for a disk, so that it can renew leases (cluster/apply/leases/lookahead.py)
        and save watches from a compaction (cluster/apply/watch_feed.py)."""
        delayed = self.core.delayed_reads() if self.core.leader == self.core.id else []
        if delayed:
            context, bound = delayed[-1]
            self._feed.announce(bound)
            if number := self._ids.number_of(context):
                self.link.to_apply(ReadDelayed(self._session, number, bound))
        elif self._write_ticks >= SLOW_TICKS:
            self._feed.announce(self.core.commit)

    @property
    def _write_ticks(self) -> int:
        """How long the oldest WAL write has been in flight."""
        return self._ticks - self._syncing[0][1] if self._syncing else 0

    def _vitals(self) -> Vitals:
        return Vitals(
            is_attached=self._attached,
            silent_ticks=self._silent_ticks,
            store_applies=self._snapshots.store_applies,
            is_store_impaired=self._is_store_impaired,
            write_ticks=self._write_ticks,
        )

    def _send_durable_index(self) -> None:
        self.link.send_durable_index(self._retention.durable(self.core.config.id), not self._handover.problem)

    def _send_status(self, always: bool = False) -> None:
        core = self.core
        previous = self._status
        if core.leader != previous.leader:
            self._reporter.leader()
            self._contact.check_election()
        if always or core.term != previous.term or core.leader != previous.leader:
            self._status = self._health.status(self._vitals(), session=self._session, age=self._ticks)
            self.link.share_status(self._status)
            if self._attached:
                self.link.to_apply(self._status)

    @property
    def participates(self) -> bool:
        return self._participation.participates

    @property
    def has_begun(self) -> bool:
        return self._participation.has_begun

    @property
    def waits_for_peers(self) -> bool:
        """Whether this member has waited an election timeout for its peers to admit it."""
        return self._participation.waits

    @property
    def idle(self) -> bool:
        """Whether there is nothing to do until input arrives."""
        return not self.core.has_ready and not self._feed.due
