"""--auto-reclaim: compacts old history when the data nears the quota, and clears the alarms that the quota raised.

    size near the quota ──▶ count what compactions would free, in slices ──▶ propose one ──▶ sweep ──▶ clear the alarm

The *savings* of a revision are the bytes that a compaction to it would free. The *sweep* deletes compacted history in
the background, and only that frees the quota.

cluster/apply/space/reclaim_policy.py decides. Every member that has the setting acts for its own quota, and for that of
any member whose alarm is active, because that member may be down. Several members can propose at once: their targets
are about the same, and a compaction to an older revision changes nothing.

Only alarms that carry a QuotaExcess, the record of the quota that raised them, are cleared (storage/state/alarms.py).
Those of operators and of earlier releases have none, and the alarm of a full disk is not replicated. Nothing here is
stored, so a crash costs only the counted savings and the measured ages of revisions, which start again at zero.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from cluster.apply.proposer.builder import Session
from cluster.apply.proposer.store_health import StoreHealth
from cluster.apply.space import reclaim_policy as policy
from cluster.apply.space.quota import Quota
from cluster.apply.space.reclaim_policy import Action, Ages, Decision, Growth, Savings
from cluster.apply.space.sweeper import Sweeper
from cluster.runtime import log
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.engine.rocks_errors import StoreDamaged
from storage.mvcc.obsolete import obsolete
from storage.state.alarms import NOSPACE

STEP_CHANGES: Final = 500
"""How many changes of the history one turn of the event loop examines, to count what a compaction would free."""
RESOLUTION: Final = 1000
"""The precision with which savings are counted: in steps of the store's size divided by this number."""
URGENT: Final = 0.8
"""The share of the quota above which the sweep can run without pauses.

It does so if the quota has raised an alarm, or if the free quota is less than twice the *reserve*: the space that must
stay free at the store's present rate of growth (`policy.reserve`).
"""
STATUS_PREFIX: Final = "kvorum: no space: "
"""The start of the message in Status.errors that says why a NOSPACE alarm stays active.

kvorum/_shared/overview/diagnosis.py takes the cause from the gauges kvorum_reclaim_blocked_by_*. Earlier releases of
kvorumctl show the text instead, and split it at its first semicolon.
"""

_LIVE_DATA: Final = (
    "live data alone fills the quota, so compaction cannot help; find the largest keys with `kvorumctl du` and delete "
    "some, or raise --quota-backend-bytes"
)
_TOO_YOUNG: Final = (
    "the history that fills the quota is not yet known to be older than --auto-reclaim-min-age ({:.15g}s); wait, "
    "lower that setting, or raise --quota-backend-bytes"
)
_NOT_OURS: Final = (
    "an operator or an earlier release raised NOSPACE, so --auto-reclaim does not clear it; run `kvorumctl alarm "
    "disarm` when writes may resume"
)


class Reclaimer:
    """Carries out --auto-reclaim. `min_age` is --auto-reclaim-min-age in seconds, or None to turn it off."""

    def __init__(
        self, session: Session, quota: Quota, sweeper: Sweeper, health: StoreHealth, min_age: float | None
    ) -> None:
        self._health = health
        self._keyspace = session.keyspace
        self._raft = session.raft
        self._clock = session.clock
        self._metrics = session.metrics
        self._quota = quota
        self._sweeper = sweeper
        self.enabled = min_age is not None
        self.busy = False
        """Whether the count of what a compaction would free is unfinished, so that the next turn has work."""
        self._ages = Ages(min_age or 0.0)
        self._savings = Savings()
        self._kept_ages = Ages(max(min_age or 0.0, policy.KEEP_SECONDS))
        self._growth = Growth()
        self._turned_at = self._clock()
        self._current_at = 0.0  # from when the growth is that of the cluster, and not of this member catching up
        self._counting: Iterator[None] | None = None
        self._compacted = 0  # the compaction revision that the savings refer to
        self._proposed: Decision | None = None
        self._proposed_at = 0
        self._clear_at: dict[int, int] = {}  # by member: the tick at which to propose the end of its alarm
        self._clearing: set[int] = set()
        self._obstacle = ""
        self._warnings = log.RateLimited(clock=session.clock)

    def status(self) -> list[str]:
        """The messages for Status.errors that say why a NOSPACE alarm stays active."""
        return [STATUS_PREFIX + self._obstacle] if self._obstacle else []

    def tick(self) -> None:
        if self.enabled:
            now = self._clock()
            newest = self._keyspace.revision
            self._kept_ages.sample(now, newest)
            self._metrics.reclaimable_bytes.set(self._savings.upto(self._ages.sample(now, newest)))

    def turn(self, *, recovering: bool) -> None:
        """Clear the alarms for which there is space and, near the quota, count savings or propose a compaction.

        Call it only if `enabled`. `recovering` means that the log is being replayed, so the store is out of date.
        """
        keyspace = self._keyspace
        raft = self._raft
        self._follow_compactions()
        size = keyspace.size_bytes
        quota, resume = self._limits()
        is_leader = raft.status.leader == raft.member_id
        start = policy.START if is_leader else policy.FOLLOWER_START
        may_propose = bool(raft.status.leader) and not recovering and not keyspace.alarms.corrupt
        growth = self._measure_growth(size, is_leader=is_leader, is_in_touch=may_propose)
        reserve = policy.reserve(quota, growth) if quota else 0.0
        # Sweep without pauses above URGENT of the quota, if there is an alarm or less than twice the reserve is free.
        self._sweeper.urgent = 0 < max(URGENT, 0.0 if resume else 1 - 2 * reserve) * quota < size
        if may_propose and (resume is not None or self._clear_at):
            self._clear_alarms(size)
        action = Action.WAIT
        if may_propose and quota and (size > start * quota or resume is not None) and self._is_settled():
            try:
                action = self._act(size, quota, resume, policy.young_goal(size, quota, resume, reserve, start))
            except StoreDamaged as damage:  # the other members reclaim for the cluster
                self._health.found(damage)
                self.enabled = False
                self._metrics.reclaimable_bytes.set(0)
        self.busy = action is Action.COUNT
        if not self.busy:
            self._counting = None  # an unfinished count's iterator pins files of the store
            self._explain(action)

    def _measure_growth(self, size: int, *, is_leader: bool, is_in_touch: bool) -> int:
        """Sample the store's size, and return its recent growth in bytes.

        A follower that was cut off (not `is_in_touch`) or paused applies a long backlog of writes at once. That is not
        counted as growth.
        """
        now = self._clock()
        if not is_in_touch or now - self._turned_at > policy.GROWTH_SECONDS:
            self._current_at = now + policy.GROWTH_SECONDS
        self._turned_at = now
        return self._growth.sample(now, size, counts=is_leader or now >= self._current_at)

    def _limits(self) -> tuple[int, int | None]:
        """The quota to stay below, and the size of the data at which all alarms that a quota raised can be cleared.

        The quota is the lowest of this member's and those of the members with such an alarm; 0 means none. The size is
        None if there is no such alarm.
        """
        quota = self._quota.quota_bytes
        resume: int | None = None
        for member, excess in self._keyspace.alarms.by_quota.items():
            member_quota, size = self._limits_of(member, excess)
            quota = min(quota, member_quota) if quota and member_quota else quota or member_quota
            resume = size if resume is None else min(resume, size)
        return quota, resume

    def _limits_of(self, member: int, excess: pb.QuotaExcess) -> tuple[int, int]:
        """The quota that applies to a member's alarm, and the size at which the alarm ends."""
        is_other = member != self._raft.member_id and member not in self._keyspace.membership.removed
        quota = excess.quota if is_other else self._quota.quota_bytes
        return quota, policy.resume_size(quota, excess.refused) if quota else self._keyspace.size_bytes

    # ---- compaction

    def _follow_compactions(self) -> None:
        """After a compaction, drop the savings that it has freed. Log and count it if this member proposed it."""
        compacted = self._keyspace.compacted
        proposed = self._proposed
        if compacted <= self._compacted:
            return
        self._compacted = compacted
        self._counting = None
        self._savings.forget(compacted)
        if proposed is not None and proposed.revision <= compacted:
            self._proposed = None
            self._metrics.reclaim_compactions.add()
            self._metrics.reclaimed_bytes.add(proposed.freed)
            log.info(
                f"the data is near the quota: --auto-reclaim has compacted the history before revision "
                f"{proposed.revision}, which frees {proposed.freed} bytes"
            )

    def _is_settled(self) -> bool:
        """Whether the size is final: no compaction is being proposed or swept."""
        is_pending = self._proposed is not None and self._raft.ticks - self._proposed_at <= self._raft.election_ticks
        return not is_pending and not self._keyspace.sweeping

    def _decide(self, size: int, quota: int, resume: int | None, young_goal: int | None) -> Decision:
        """Choose the next action.

        `young_goal` is the size to reach if space is so short that history younger than a day (`policy.KEEP_SECONDS`)
        may go. If it is None, only older history may be compacted. `resume` is the size at which the alarms end, or
        None without an alarm.
        """
        now = self._clock()
        newest = self._keyspace.revision
        savings = self._savings
        old = self._ages.sample(now, newest)  # the newest revision that is older than --auto-reclaim-min-age
        if young_goal is not None:
            return policy.decide(size, young_goal, quota, resume, savings, old, newest)
        beyond_keep = self._kept_ages.sample(now, newest)  # the newest revision that is older than KEEP_SECONDS
        decision = policy.decide(size, int(policy.GOAL * quota), quota, None, savings, beyond_keep, newest)
        # Count the younger savings in advance, so that a burst of writes does not have to wait for the count.
        if decision.action is Action.WAIT and savings.counted < old:
            return Decision(Action.COUNT, old)
        return decision

    def _act(self, size: int, quota: int, resume: int | None, young_goal: int | None) -> Action:
        """Decide, and then count a slice of the savings or propose a compaction. Returns the chosen action."""
        decision = self._decide(size, quota, resume, young_goal)
        if decision.action is Action.COUNT:
            if self._counting is None:
                self._counting = self._count(decision.revision, size // RESOLUTION)
            if next(self._counting, True):  # the generator yields None, so True means that it has ended
                self._counting = None
        elif decision.action is Action.COMPACT:
            self._proposed = decision
            self._proposed_at = self._raft.ticks
            self._raft.propose(Method.COMPACT, pb.CompactionRequest(revision=decision.revision))
        return decision.action

    def _count(self, last: int, resolution: int) -> Iterator[None]:
        """Add the revisions up to `last` to the savings, in steps. Only whole revisions are added."""
        keyspace = self._keyspace
        savings = self._savings
        current = savings.counted
        total = 0
        sizes = obsolete(keyspace.engine, keyspace.tombstones, current + 1, last)
        for number, (revision, size) in enumerate(sizes, 1):
            if revision != current:
                if total:
                    savings.add(current, total, resolution)
                current = revision
                total = 0
            total += size
            if number % STEP_CHANGES == 0:
                yield None
        if total:
            savings.add(current, total, resolution)
        savings.counted = last

    # ---- alarms

    def _clear_alarms(self, size: int) -> None:
        """Propose the end of each quota alarm for which the data, of `size` bytes, is small enough again.

        For another member's alarm, first wait an election timeout. That member should clear it itself, because its own
        sweep may not have freed the space yet.
        """
        raft = self._raft
        active = self._keyspace.alarms.by_quota
        # Forget the alarms that have ended, and log those whose end this member has proposed.
        for ended in [member for member in self._clear_at if member not in active]:
            del self._clear_at[ended]
            if ended in self._clearing and not self._keyspace.alarms.is_active(NOSPACE, ended):
                self._metrics.reclaim_alarms.add()
                log.info(f"there is space again: --auto-reclaim has cleared the NOSPACE alarm of member {ended:x}")
            self._clearing.discard(ended)
        for member, excess in active.items():
            if size > self._limits_of(member, excess)[1]:
                continue
            delay = 0 if member == raft.member_id else raft.election_ticks
            if raft.ticks >= self._clear_at.setdefault(member, raft.ticks + delay):
                self._clear_at[member] = raft.ticks + raft.election_ticks
                self._clearing.add(member)
                action = pb.AlarmRequest.DEACTIVATE
                request = pb.AlarmRequest(action=action, memberID=member, alarm=pb.NOSPACE, excess=excess)
                raft.propose(Method.ALARM, request, once=True)

    def _explain(self, action: Action) -> None:
        """Set the status message and the gauges that say why a NOSPACE alarm stays active, and log a new reason."""
        alarms = self._keyspace.alarms
        obstacle = ""
        if action is Action.LIVE_DATA:
            obstacle = _LIVE_DATA
        elif action is Action.TOO_YOUNG:
            obstacle = _TOO_YOUNG.format(self._ages.seconds)
        elif alarms.raised and any(kind == NOSPACE and id not in alarms.by_quota for kind, id in alarms.raised):
            obstacle = _NOT_OURS
        if obstacle == self._obstacle:
            return
        self._obstacle = obstacle
        self._metrics.reclaim_live_data.set(int(action is Action.LIVE_DATA))
        self._metrics.reclaim_too_young.set(int(action is Action.TOO_YOUNG))
        self._metrics.reclaim_foreign_alarm.set(int(obstacle == _NOT_OURS))
        if action is Action.TOO_YOUNG:  # under a heavy load it recurs many times a second
            self._warnings.warn(f"writes are refused: {obstacle}")
        elif obstacle:
            log.warn(f"writes are refused: {obstacle}")
