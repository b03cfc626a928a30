"""The entry point of this package: judges the health of this member and of its leader, from what the loop observes.

The *loop* is that of the raft process, and the *core* is its Raft state machine. *Apply* is the process that applies
committed entries to the store, and reports its progress to the raft process.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from cluster.ipc.message_types import BEHIND, DISK_FULL, NO_TROUBLE, REPORT_TICKS, WAL_STALLED, PeerLost, Status
from cluster.raft.core import Raft
from cluster.raft.message import Message, MessageType
from cluster.replica.health.cluster_log import ClusterLog
from cluster.replica.health.crash_detector import CrashDetector
from cluster.replica.health.distances import Distances
from cluster.replica.health.handover import Handover
from cluster.replica.health.leader_contact import LeaderContact
from cluster.replica.health.reporter import RaftReporter, Wal
from cluster.replica.identity.guard import IdentityGuard
from cluster.replica.peers import Peers
from cluster.runtime import log as logger
from cluster.runtime.metrics import RaftMetrics
from storage.sizes.disk import HANDOVER_BYTES

LARGE_BYTES = 8 << 20
"""The entry size that earns the apply process extra time. While it applies large entries, it may be silent for one more
election timeout per this many bytes before this member counts as unable to lead."""


class Vitals(NamedTuple):
    """What the raft process observes of apply, the store and the WAL at one moment."""

    is_attached: bool
    silent_ticks: int
    """The ticks since apply's last report."""
    store_applies: bool
    is_store_impaired: bool
    """Whether the store is damaged, or its disk is full."""
    write_ticks: int
    """How long the oldest WAL write has been in flight."""
    largest_bytes: int
    """The size of the largest batch of committed entries that was sent to apply, and is not applied yet."""


class Health:
    """Judges the health of this member and of its leader. It sends nothing itself. `clock` returns seconds."""

    def __init__(
        self,
        core: Raft,
        wal: Wal,
        metrics: RaftMetrics,
        peers: Peers,
        identity: IdentityGuard,
        *,
        clock: Callable[[], float],
        tick_seconds: float = 0.1,
    ) -> None:
        self._core = core
        self._wal = wal
        self._peers = peers
        self._identity = identity
        self._election_ticks = core.config.election_ticks
        self._hang_ticks = 2 * self._election_ticks  # if a WAL write takes longer, the disk is considered hung
        self._handover = Handover(core, peers, self._hang_ticks)
        self._handover_log = logger.RateLimited()
        self._contact = LeaderContact(core)
        self._distances = Distances(core, clock)
        self._crashes = CrashDetector(core)
        cluster_log = ClusterLog(core.id, peers.reach_ticks, tick_seconds)
        self._reporter = RaftReporter(core, wal, metrics, peers, identity, self._handover, cluster_log, tick_seconds)

    # ---- the peers

    def before_step(self, message: Message) -> None:
        """Observe a message that the core is about to get."""
        if message.type is MessageType.HEARTBEAT_REPLY or message.type is MessageType.REPORT:
            self._distances.on_response(message.sender, message.context)
        elif message.type is MessageType.TIMEOUT_NOW:
            self._handover.on_handed_over(message.sender)
        if self._handover.is_stopping:
            self._handover.note_leader()
        self._crashes.on_message(message)

    def after_step(self, message: Message) -> None:
        """Observe a message that the core has just processed."""
        self._contact.on_message(message)

    def on_peer_eligibility(self, member: int, can_lead: bool) -> None:
        self._handover.record_eligibility(member, can_lead)

    def on_peer_lost(self, lost: PeerLost) -> None:
        self._crashes.on_lost(lost)
        self._handover.on_disconnected(lost.member)

    def on_quorum_silence(self, sender: int, ticks: int) -> None:
        self._contact.on_quorum_silence(sender, ticks)

    def on_snapshot_needed(self, index: int) -> None:
        self._contact.on_snapshot_needed(index)

    def on_leader_changed(self) -> None:
        self._reporter.leader()
        self._contact.check_election()

    # ---- apply

    def on_attached(self) -> None:
        self._handover.cancel_stop()

    def on_applied(self, index: int) -> None:
        self._contact.on_applied(index)

    def on_stopping(self) -> None:
        """Record that the node is shutting down. It hands the leadership over now if it leads, and again if it is
        elected later."""
        self._handover.is_stopping = True
        self._handover.transfer_if_due()

    # ---- time, in the order of a tick

    @property
    def can_lead(self) -> bool:
        return not self._handover.problem

    def update_eligibility(self, vitals: Vitals) -> bool:
        """Check whether this member can lead. Returns whether the other members must be notified of a change."""
        has_changed = self._handover.update_eligibility(
            participates=self._identity.participates,
            serves=vitals.is_attached and vitals.silent_ticks <= self._apply_patience(vitals) and vitals.store_applies,
            is_impaired=vitals.is_store_impaired,
            write_ticks=vitals.write_ticks,
            free_bytes=self._wal.free_bytes(),
        )
        if not has_changed or not self._identity.participates:
            return False
        why = self._handover.problem
        if why:
            logger.warn(f"this member can't lead: {why}")
        else:
            logger.info("this member can lead again")
        return True

    def tick(self) -> int:
        """Advance the time; call this after the core's tick. If this member leads and no majority responds, returns for
        how many ticks that has lasted, which the caller reports to the other members. Otherwise returns 0."""
        self._distances.tick()
        self._crashes.campaign_after_restart()
        return self._contact.tick()

    def hand_over_if_due(self) -> None:
        """Transfer the leadership if this member leads and should not."""
        successor = self._handover.transfer_if_due()
        problem = self._handover.problem
        if successor and problem:
            self._handover_log.warn(f"this member hands the leadership over to member {successor:x}: {problem}")

    def report(self, ticks: int, stuck_peers: Sequence[int], durable: Callable[[int], int]) -> None:
        """Update the metrics and the log. `durable` returns the durable index of a member's store."""
        self._reporter.tick(ticks, stuck_peers, durable)

    # ---- whether this member should serve clients

    def status(self, vitals: Vitals, *, session: int, age: int) -> Status:
        """The status for the other processes of this node. `age` counts the ticks of the raft process."""
        core = self._core
        is_leader_healthy = core.leader not in (0, core.id) and self._handover.can_lead(core.leader)
        return Status(
            session,
            core.term,
            core.leader,
            core.commit,
            full=int(self._reporter.full),
            # Alone only if neither another member nor a node with --auto-join can request a membership change.
            alone=int(core.alone and not self._peers.urls and not self._identity.accepts_applicants),
            # An apply process that is silent beyond its reporting interval counts as out of touch, too.
            out_of_touch=max(self._contact.out_of_touch, vitals.silent_ticks - REPORT_TICKS),
            is_voter=int(core.id in self._peers.newest.voters),
            is_learner=int(core.id in self._peers.newest.learners),
            leaderless=self._contact.leaderless,
            others_can_serve=int(self._handover.others_can_serve()),
            is_overtaken=int(self._contact.is_overtaken(self._hang_ticks, is_leader_healthy=is_leader_healthy)),
            is_leader=int(core.leader == core.id),
            trouble=self._trouble(vitals),
            age=age,
            admission=self._identity.admission,
        )

    def _apply_patience(self, vitals: Vitals) -> int:
        """For how many ticks apply may be silent before this member counts as unable to lead. The limit grows with the
        size of the pending entries: a very large one keeps apply busy on every member, so a handover would not help."""
        return REPORT_TICKS - 1 + self._election_ticks * (1 + vitals.largest_bytes // LARGE_BYTES)

    def _trouble(self, vitals: Vitals) -> int:
        """The reason why this member cannot serve clients, for `Status.trouble`: DISK_FULL, BEHIND or WAL_STALLED;
        NO_TROUBLE if there is none.

        DISK_FULL begins shortly before the WAL is full, so that the writes in flight are still applied here when the
        clients move. A silent apply process counts as BEHIND one election timeout after it has made this member unable
        to lead. In that time, the other members report whether their apply processes are silent too.
        """
        if self._reporter.full or self._wal.free_bytes() < HANDOVER_BYTES:
            return DISK_FULL
        if vitals.silent_ticks > self._apply_patience(vitals) + self._election_ticks or not vitals.store_applies:
            return BEHIND
        return WAL_STALLED if vitals.write_ticks > self._hang_ticks else NO_TROUBLE
