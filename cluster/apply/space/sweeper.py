"""Frees compacted space and cleans up after large deletions, interleaved with client requests.

    compaction, large deletion ──begin──▶ steps of Keyspace.sweep ──▶ responses to physical compactions
                                           │  after a step that has kept others waiting, a pause
                                           └◀─────────────────────────────────┘

The *sweep* deletes the rows that a compaction or a large deletion has made obsolete. A *turn* is one pass of the apply
process's loop.

All members sweep at the same time. After 200,000 overwrites they need seconds of CPU time for it, and without pauses
clients would wait for each step. So while there are requests or entries, the sweep takes a quarter of the time. A pause
ends early once the number of new changes reaches half of what one step visits, and a turn with several times as many
gets as many steps. So old values cannot pile up, however busy the node is. In a large store each visit misses the
cache, so steps shrink until they take about STEP_SECONDS, but never below two visits for each new change. No I/O apart
from a failpoint and the log.

The sweep *stalls* while the disk has no space to flush its rows, and continues by itself.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.apply.calls.replies import Replies
from cluster.apply.proposer.callers import Caller
from cluster.apply.proposer.store_health import DAMAGED, StoreHealth
from cluster.runtime import log
from kvorum import errors
from storage.engine.rocks_errors import StoreDamaged
from storage.failpoint import hit
from storage.keyspace import Keyspace, Result
from storage.mvcc.compaction import STEP_CHANGES
from storage.state.commit import Commit

PAUSE = 3
"""The length of a pause, as a multiple of the duration of the preceding step."""
CHANGES_MAX = STEP_CHANGES // 2
"""The number of newly applied changes at which a pause ends early."""
STEP_SECONDS = 0.004
SHARE_MIN = 1 / 32
STALL_SECONDS = 0.1
"""How often a stalled sweep checks for disk space."""


class Sweeper:
    """Runs the steps of the sweep, with pauses between them.

    `before_step` is called before each step, and returns the disk space that it lacks, or "". `on_step` is called
    afterwards, with the times at which it began and ended. Steps are sized by `cost_clock`, so that waiting for a CPU
    does not shrink them.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        replies: Replies,
        health: StoreHealth,
        clock: Callable[[], float],
        cost_clock: Callable[[], float],
        before_step: Callable[[], str],
        on_step: Callable[[float, float], None],
    ) -> None:
        self._health = health
        self._cost_clock = cost_clock
        self._keyspace = keyspace
        self._replies = replies
        self._clock = clock
        self._before_step = before_step
        self._on_step = on_step
        self.sweeping = True  # the previous process might have left a sweep unfinished
        self.urgent = False
        """Whether writes are about to be refused for lack of space.

        Then the sweep does not pause, and does not wait for backups or watchers that still need the compacted history.
        """
        self._served = False  # requests or entries were handled since the last step
        self._next = 0.0
        self._stalled_until = 0.0  # 0 unless the last step lacked disk space
        self._share = 1.0  # the fraction of a whole step that fits into STEP_SECONDS
        self._changes = 0  # applied since the last step
        self._physical: list[tuple[Caller, int]] = []  # the physical compactions that await a response, with revisions

    @property
    def busy(self) -> bool:
        """Whether the next step can be done now."""
        if self._stalled_until and self._clock() < self._stalled_until:
            return False
        if not self.sweeping or self.urgent:
            return self.sweeping
        return not self._keyspace.sweep_held and (self._changes >= CHANGES_MAX or self._clock() >= self._next)

    @property
    def paused(self) -> bool:
        """Whether the sweep is in a pause between two steps, or waits for a backup, a watcher or disk space."""
        return self.sweeping and not self.busy

    def on_commit(self, commit: Commit) -> None:
        if commit.range_tombstones or commit.compacted or commit.upgraded:
            self.sweeping = True
        self._changes += len(commit.changes)  # a later compaction might have to visit each of them

    def respond_when_swept(self, caller: Caller, revision: int) -> None:
        """Respond to this caller of a physical compaction when the sweep has finished."""
        self._physical.append((caller, revision))

    @property
    def has_callers(self) -> bool:
        return bool(self._physical)

    def fail_physical(self, shortage: str) -> None:
        """Tell the callers of physical compactions which disk space the sweep lacks."""
        text = f"kvorum: compacted, but cannot free the space yet: {shortage}"
        self._fail_physical(errors.Ambiguous(text, errors.Code.INTERNAL))

    def _fail_physical(self, error: errors.KvorumError) -> None:
        for caller, _ in self._physical:
            self._replies.fail(caller, error)
        self._physical.clear()

    def turn(self, *, served: bool) -> bool:
        """Run the sweep steps that are due, and return whether responses may have been sent.

        `served` says whether this turn had requests or entries.
        """
        self._served = self._served or served
        if not self.busy:
            self._changes = min(self._changes, CHANGES_MAX)  # catching up on a long wait at once would stall clients
            return False
        # Run enough steps to visit two old changes for each new one.
        for _ in range(max(1, 2 * self._changes // STEP_CHANGES)):
            if self.sweeping:
                self._step()
            if self._stalled_until:
                return True
        self._served = False
        self._changes = 0
        if self.sweeping or not self._physical:
            return False
        for caller, revision in self._physical:
            self._replies.reply(caller, Result(0, revision, b""))
        self._physical.clear()
        return True

    def _step(self) -> None:
        """Run one step of the sweep, and derive the size of the next step and the pause before it from its duration."""
        hit("applyBeforeSweep")
        shortage = self._before_step()
        if shortage:
            if not self._stalled_until:
                log.warn(f"cannot remove deleted data yet: {shortage}")
            self._stalled_until = self._clock() + STALL_SECONDS
            self.fail_physical(shortage)
            return
        self._stalled_until = 0.0
        if self.urgent:
            self._keyspace.sweep_limits.clear()
        # This step's size, as a fraction of a whole one: what fits into STEP_SECONDS, or what the new changes need.
        share = self._keyspace.sweep_share = min(1.0, max(self._share, self._changes / CHANGES_MAX))
        began = self._clock()
        cost_began = self._cost_clock()
        try:
            self.sweeping = self._keyspace.sweep()
        except StoreDamaged as damage:  # the next compaction or large deletion tries this step again
            self._health.found(damage)
            self.sweeping = False
            self._fail_physical(errors.Ambiguous(f"{DAMAGED}, so its space is not freed"))
        now = self._clock()
        self._on_step(began, now)
        # Scale the next step so that it takes STEP_SECONDS, but at most double it.
        self._share = max(SHARE_MIN, share * STEP_SECONDS / max(self._cost_clock() - cost_began, STEP_SECONDS / 2))
        self._next = now + PAUSE * (now - began) if self._served else now
