"""Judges the health of this member from what the raft process observes.

    Vitals ──▶ whether it can lead ──▶ the core and the other members (cluster/replica/health/handover.py)
           ──▶ Status              ──▶ this node's other processes, which decide whether it should serve clients

The raft process (cluster/replica/loop/raftd.py) asks at each tick, and for a Status also when the term or the leader
has changed. It sends the results itself. Nothing here runs for each request.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from cluster.ipc.message_types import (
    ADMITTED,
    AWAITS_NEW_ID,
    AWAITS_PEERS,
    BEHIND,
    DISK_FULL,
    NO_TROUBLE,
    REPORT_TICKS,
    WAL_STALLED,
    Status,
)
from cluster.raft.core import Raft
from cluster.replica.health.handover import Handover
from cluster.replica.health.leader_contact import LeaderContact
from cluster.replica.identity.auto_join.sponsor import Sponsor
from cluster.replica.identity.participation import Participation
from cluster.replica.loop.apply_feed import ApplyFeed
from cluster.replica.loop.reporter import RaftReporter
from cluster.replica.peers import Peers
from cluster.runtime import log as logger
from storage.sizes.disk import HANDOVER_BYTES

LARGE_BYTES = 8 << 20
"""apply can be unresponsive for one more election timeout per LARGE_BYTES of the entry that it is applying."""


class Wal(Protocol):
    def free_bytes(self) -> int: ...


class Vitals(NamedTuple):
    """What the raft process observes of apply, the store and the WAL at one moment."""

    is_attached: bool
    silent_ticks: int
    """How long ago apply has last reported."""
    store_applies: bool
    is_store_impaired: bool
    """The store is damaged, or its disk is full."""
    write_ticks: int
    """How long the oldest WAL write has been in flight."""


class Health:
    """`hang_ticks`: if a WAL write takes longer, the disk is considered hung."""

    def __init__(
        self,
        core: Raft,
        wal: Wal,
        *,
        peers: Peers,
        participation: Participation,
        handover: Handover,
        contact: LeaderContact,
        feed: ApplyFeed,
        sponsor: Sponsor,
        reporter: RaftReporter,
        election_ticks: int,
        hang_ticks: int,
    ) -> None:
        self._core = core
        self._wal = wal
        self._peers = peers
        self._participation = participation
        self._handover = handover
        self._contact = contact
        self._feed = feed
        self._sponsor = sponsor
        self._reporter = reporter
        self._election_ticks = election_ticks
        self._hang_ticks = hang_ticks

    def update_eligibility(self, vitals: Vitals) -> bool:
        """Check whether this member can lead. Returns whether the other members must be notified of a change."""
        has_changed = self._handover.update_eligibility(
            participates=self._participation.participates,
            serves=vitals.is_attached and vitals.silent_ticks <= self._apply_patience and vitals.store_applies,
            is_impaired=vitals.is_store_impaired,
            write_ticks=vitals.write_ticks,
            free_bytes=self._wal.free_bytes(),
        )
        if not has_changed or not self._participation.participates:
            return False
        why = self._handover.problem
        if why:
            logger.warn(f"this member can't lead: {why}")
        else:
            logger.info("this member can lead again")
        return True

    def status(self, vitals: Vitals, *, session: int, age: int) -> Status:
        """`age` counts the ticks of the raft process."""
        core = self._core
        is_leader_healthy = core.leader not in (0, core.id) and self._handover.can_lead(core.leader)
        return Status(
            session,
            core.term,
            core.leader,
            core.commit,
            full=int(self._reporter.full),
            # No other member and no applicant can ask for a change.
            alone=int(core.alone and not self._peers.urls and not self._sponsor.policy.is_enabled),
            out_of_touch=max(self._contact.out_of_touch, vitals.silent_ticks - REPORT_TICKS),
            is_voter=int(core.id in self._peers.newest.voters),
            is_learner=int(core.id in self._peers.newest.learners),
            leaderless=self._contact.leaderless,
            others_can_serve=int(self._handover.others_can_serve()),
            is_overtaken=int(self._contact.is_overtaken(self._hang_ticks, is_leader_healthy=is_leader_healthy)),
            is_leader=int(core.leader == core.id),
            trouble=self._trouble(vitals),
            age=age,
            admission=self._admission(),
        )

    @property
    def _apply_patience(self) -> int:
        """For how many ticks apply may be silent. A very large entry keeps the apply processes of all members busy, so
        no other member would do better then."""
        return REPORT_TICKS - 1 + self._election_ticks * (1 + self._feed.largest_bytes // LARGE_BYTES)

    def _trouble(self, vitals: Vitals) -> int:
        """Clients are moved before the WAL is full, so that their writes in flight are still applied here. A silent
        apply process gets one more election timeout, in which the others report whether theirs are silent too."""
        if self._reporter.full or self._wal.free_bytes() < HANDOVER_BYTES:
            return DISK_FULL
        if vitals.silent_ticks > self._apply_patience + self._election_ticks or not vitals.store_applies:
            return BEHIND
        return WAL_STALLED if vitals.write_ticks > self._hang_ticks else NO_TROUBLE

    def _admission(self) -> int:
        if self._participation.participates:
            return ADMITTED
        applicant = self._participation.applicant
        return AWAITS_PEERS if applicant is None or applicant.may_be_admitted else AWAITS_NEW_ID
