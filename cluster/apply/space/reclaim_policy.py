"""The decisions of --auto-reclaim: whether to compact, and to which revision.

    size   0 ────────── GOAL ─────── START ─────────── RESUME ── quota
                         ◀── compact ──┘                 └ at or below this, the quota's alarm is cleared

Above START, history that is older than KEEP_SECONDS is compacted down to GOAL. Younger history is the way back from a
mistake, so it goes only when the free quota is less than the `reserve` that the store's `Growth` needs, and only until
twice that is free. If the store grows fast, that compaction too begins at START and ends at GOAL.

`Ages` knows which revisions are old enough, `Savings` what a compaction to each of them frees, and `decide` picks the
oldest one that reaches a goal. If none does, it compacts only when that makes a difference to writers. Pure.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from enum import Enum
from typing import Final, NamedTuple

GOAL: Final = 0.5
START: Final = 0.7
FOLLOWER_START: Final = 0.75
"""The share of the quota above which a follower compacts.

It exceeds START, so that with equal settings only the leader acts.
"""
RESUME: Final = 0.98
FIRST_AID: Final = 0.9
"""The fraction of `resume_size`, the size at which the NOSPACE alarm ends, that a hurried compaction must reach.

While writes are refused, a compaction that shrinks the store this far is proposed at once, without counting what a
compaction to a later revision would free.
"""
GAIN_MIN: Final = 0.01
"""The share of the quota that a compaction must free if it neither reaches the goal nor ends an alarm."""
AGE_SECONDS_MIN: Final = 0.1
"""The lower bound for --auto-reclaim-min-age. It gives events the time to reach the watchers that keep up."""
SAMPLES: Final = 200
"""The number of samples that `Ages` and `Growth` each keep over their interval. It sets their resolution in time."""
KEEP_SECONDS: Final = 24 * 3600.0
GROWTH_SECONDS: Final = 5.0
"""The interval over which the store's growth is measured.

It is shorter than the default of --auto-reclaim-min-age. So if a burst of writes ends with an operator's mistake, the
burst no longer counts as growth by the time that the history before the mistake may be compacted.
"""
RESERVE_SECONDS: Final = 30.0
"""How long the free quota must last at the present growth. Counting the savings, proposing a compaction and deleting
its rows take far less."""


class Growth:
    """The bytes that the store has gained in the last GROWTH_SECONDS. What it has lost is not subtracted."""

    def __init__(self) -> None:
        self._size = -1
        self._gains: deque[tuple[float, int]] = deque()
        self._sum = 0

    def sample(self, now: float, size: int, *, counts: bool = True) -> int:
        """Record the current size, and return the growth.

        If `counts` is false, the gain since the last sample is ignored.
        """
        gains = self._gains
        gain = size - self._size if counts and self._size >= 0 else 0
        self._size = size
        while gains and now - gains[0][0] >= GROWTH_SECONDS:
            self._sum -= gains.popleft()[1]
        if gain > 0:
            self._sum += gain
            if gains and now - gains[-1][0] < GROWTH_SECONDS / SAMPLES:
                gains[-1] = (gains[-1][0], gains[-1][1] + gain)
            else:
                gains.append((now, gain))
        return self._sum


def reserve(quota: int, growth: int) -> float:
    """The share of the quota that must be free for a store that has gained `growth` bytes in GROWTH_SECONDS."""
    return min(1 - RESUME + growth * RESERVE_SECONDS / GROWTH_SECONDS / quota, 1 - START)


def young_goal(size: int, quota: int, resume: int | None, reserved: float, start: float) -> int | None:
    """The size to reach by compacting history younger than KEEP_SECONDS, or None if enough of the quota is free.

    `reserved` is the share of the quota that must be free (the result of `reserve`). `start` is START, or
    FOLLOWER_START on a follower, which then waits a little longer. `resume` is the `resume_size` while the quota's
    alarm is active, and otherwise None.
    """
    # (1 - start) / (1 - START) is 1 on the leader and less on a follower, so the leader reaches its threshold first.
    if resume is None and size <= quota * (1 - reserved * (1 - start) / (1 - START)):
        return None
    return int(max((quota if resume is None else resume) - 2 * reserved * quota, GOAL * quota))


class Ages:
    """Finds the revision that was current at least `seconds` ago.

    It uses only this process's monotonic clock. A revision is committed before it is applied here, so it is at least as
    old as its first sample, whatever the wall clocks, the leader or this member's lag do.
    At startup all history counts as new.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = max(seconds, AGE_SECONDS_MIN)
        self._young: deque[tuple[float, int]] = deque()
        self._old = 0

    def sample(self, now: float, revision: int) -> int:
        """Record the current revision. Returns the newest one that may be compacted to, or 0."""
        young = self._young
        while young and now - young[0][0] >= self.seconds:
            self._old = young.popleft()[1]
        if not young or now - young[-1][0] >= self.seconds / SAMPLES:
            young.append((now, revision))
        return self._old


class Savings:
    """The bytes that a compaction to a revision frees, as far as they have been counted. It never overstates them."""

    def __init__(self) -> None:
        self.counted = 0
        """The revision up to which the savings have been counted."""
        self._firsts: list[int] = []  # the first and the last revision of each merged run
        self._revisions: list[int] = []
        self._sums: list[int] = []  # up to and including each run
        self._base = 0  # the part of the sums that is already compacted

    def add(self, revision: int, size: int, resolution: int) -> None:
        """Record that a compaction to `revision` frees `size` bytes more than one to the previously added revision.

        To save memory, adjacent revisions are merged into a *run* while together they free at most `resolution` bytes.
        """
        revisions = self._revisions
        sums = self._sums
        total = (sums[-1] if sums else self._base) + size
        if sums and total - (sums[-2] if len(sums) > 1 else self._base) <= resolution:
            revisions[-1] = revision
            sums[-1] = total
        else:
            self._firsts.append(revision)
            revisions.append(revision)
            sums.append(total)
        self.counted = revision

    def forget(self, compacted: int) -> None:
        """Drop the savings up to revision `compacted`, which a compaction has already freed.

        If `add` has merged that revision with later ones, their savings are dropped too.
        """
        runs = bisect_right(self._firsts, compacted)
        if runs:
            self._base = self._sums[runs - 1]
        del self._firsts[:runs], self._revisions[:runs], self._sums[:runs]
        self.counted = max(self.counted, compacted)

    def upto(self, limit: int) -> int:
        """The bytes that a compaction to revision `limit` frees."""
        runs = bisect_right(self._revisions, limit)
        return self._sums[runs - 1] - self._base if runs else 0

    def oldest(self, needed: int, limit: int) -> tuple[int, int]:
        """Find the oldest revision up to `limit` whose compaction frees `needed` bytes.

        Returns that revision and the bytes that it frees. If none frees enough, it is the one that frees most, or
        (0, 0) if none frees anything.
        """
        at = min(bisect_left(self._sums, self._base + needed), bisect_right(self._revisions, limit) - 1)
        return (self._revisions[at], self._sums[at] - self._base) if at >= 0 else (0, 0)


class Action(Enum):
    WAIT = 0
    COUNT = 1
    """Count the savings up to the decision's revision, or a part of them, and decide again."""
    COMPACT = 2
    TOO_YOUNG = 3
    """Do nothing: writes stay refused until enough history has reached the minimum age."""
    LIVE_DATA = 4
    """Do nothing: writes stay refused, because live data fills the quota and no compaction can change that."""


class Decision(NamedTuple):
    action: Action
    revision: int = 0
    freed: int = 0


def resume_size(quota: int, refused: int) -> int:
    """The size of the data at which the alarm ends after the quota has refused a write of `refused` bytes.

    It leaves room for that write, or else the alarm would return with the client's next attempt. But it is at least
    half of the quota, so that one oversized write cannot keep the alarm active for good.
    """
    return min(int(RESUME * quota), quota - min(refused + 1, quota // 2))


def decide(size: int, goal: int, quota: int, resume: int | None, savings: Savings, old: int, newest: int) -> Decision:
    """Decide whether to compact, to count more savings, or to wait.

    Call it only if the store is above START (FOLLOWER_START on a follower) or has an alarm, and only after the rows of
    its last compaction have been deleted.

    Args:
      goal: the size to reach.
      resume: the `resume_size`, while the quota's alarm is active.
      old: the newest revision that may be compacted to.
      newest: the current revision.
    """
    needed = size - goal
    if needed <= 0:
        return Decision(Action.WAIT)
    target, freed = savings.oldest(needed, old)
    compact = Decision(Action.COMPACT, target, freed)
    if freed >= needed:
        return compact
    # The counted savings miss the goal, but no alarm depends on this compaction. Finish the count, and then compact
    # only if that frees a considerable amount and leaves the store below the quota.
    if resume is None or size <= resume:
        if savings.counted < old:
            return Decision(Action.COUNT, old)
        worthwhile = freed > max((quota - size) / 2, GAIN_MIN * quota) and size - freed < quota
        return compact if worthwhile else Decision(Action.WAIT)
    if savings.counted < old:
        # Writes are refused, so do not finish the count if the savings so far end the alarm with a margin.
        return compact if size - freed <= FIRST_AID * resume else Decision(Action.COUNT, old)
    if size - freed <= resume:  # it misses the goal, but ends the alarm
        return compact
    # Nothing that may be compacted ends the alarm. Find out whether younger history would, to report the obstacle.
    if size - savings.oldest(size - resume, newest)[1] <= resume:
        return Decision(Action.TOO_YOUNG)
    return Decision(Action.COUNT, newest) if savings.counted < newest else Decision(Action.LIVE_DATA)
