"""Decides when leases expire. This is the lessor's work, done only in the leader's apply process.

    not leading ──lead──▶ every lease gets its full TTL again ──▶ counting ──stop──▶ not leading
                                          renew ──▶ deadline = now + TTL
                                          deadline passed ──▶ expiring ──entry applied──▶ ended

The timer only decides. A log entry then ends the lease on every member. An apply process becomes the lessor
when it has applied the entry that names it (term, member, epoch). Before that it answers no lease calls.

A *checkpoint* is a log record of a long lease's remaining time. A *batch* is one numbered proposal of this process.

No lease ends too early. Its deadline is at least its TTL after the last answered renewal:

- With one lessor: a renewal is answered after the deadline has moved, and not at all when the lease is expiring.
- After a change of lessor: the new lessor gives every lease its full TTL, or the remaining time of its checkpoint,
  counted from a moment after its own entry was applied. Earlier lessors answered their renewals before that moment.
- With checkpoints: if a checkpoint records less time than a renewal promises, a log entry resets it before the
  renewal is answered. While a checkpoint can still be applied, its lease is not renewed at all. (A checkpoint is
  proposed once. It can be applied until an entry of this process with the same or a higher number is applied.)

No other process can end a lease. Decisions of earlier lessors, including this process in an earlier term, have no
effect when they are applied after the entry that named this lessor (storage/state/write_txn.py). Those applied before
that entry are already in the store.

Every lease ends. If the log has not ended an expired lease after `retry_seconds`, the timer decides again; if the
proposal was refused, at once. If this process was stalled (the clock jumped between two calls), renewals that arrived
meanwhile are handled before any lease expires.

Many leases that expire together do not delay clients for long. An entry ends only some of them, and at most two such
entries are in flight. After each, the timer waits for THROTTLE times as long as the entry took to apply. In this time
the process serves its clients, and members that are slower or share its machine catch up. Without these pauses the
other members would fall behind for as long as leases expire, and their clients would wait.

Times are seconds of a monotonic clock, passed in. The heap has one item for each lease. A renewal changes only the
deadline, and an item that is popped too early is pushed back. A new lessor takes over leases in slices, so a million of
them do not stop the process. Pure.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from storage.state.leases import Changes, Leases, LessorId

SLICE = 20_000
"""The most leases that one call of the timer takes over or examines."""
EXPIRE_WORK = 500
"""The limit for the *work* of one log entry: the number of leases that it ends, plus the number of their keys.

That takes every member 10 to 20 ms. A lease with more keys gets an entry of its own, because all keys of a lease are
deleted at one revision.
"""
THROTTLE = 2.0
"""The pause after an entry that ended leases, as a multiple of the time that it took to apply. With 2, a leader spends
less than half of its time on ending leases. A million leases without keys end in 14 s on one node, and in 22 s on three
nodes that share two cores."""
STALL_SECONDS = 1.0
"""The gap between two calls of `advance` above which the process counts as stalled.

No lease expires for this long afterwards.
"""
CHECKPOINT_SECONDS = 300.0
CHECKPOINT_MAX = 1000
"""The most leases in one checkpoint entry.

As in etcd, the remaining time of each lease longer than CHECKPOINT_SECONDS is written to the log at that interval.
"""

_MASK = (1 << 64) - 1


class _Expiry(NamedTuple):
    """The decision, made at time `since`, to end a lease.

    `work` estimates the cost of ending it: 1 for the lease, and 1 for each of its first EXPIRE_WORK keys.
    """

    since: float
    work: int


class LeaseTimer:
    """The deadlines of all leases.

    Args:
      leases: the leases of the store. After each commit that changes them, `changed` must be called.
      retry_seconds: seconds after which an expiry that has not been applied is retried.
      tick_seconds: the usual gap between two calls of `advance`. A stall lasts at least twice as long.
    """

    def __init__(self, leases: Leases, *, retry_seconds: float, tick_seconds: float = 0.1) -> None:
        self._stall_seconds = max(STALL_SECONDS, 2 * tick_seconds)
        self._leases = leases
        self._retry_seconds = retry_seconds
        self.leading = False
        self._deadlines: dict[int, int] = {}  # ms, by id
        self._heap: list[int] = []  # deadline ms << 64 | id, as one number: a third of a tuple's size
        self._taking_over: Iterator[int] = iter(())
        self._expiring: dict[int, _Expiry] = {}  # by id
        self._work = 0  # of all expiring leases
        self._last = 0.0  # the last call of `advance`
        self._stalled_until = 0.0
        self._throttled_until = 0.0
        self._checkpoint_at = 0.0
        self._checkpointing: Iterator[int] = iter(())
        self._lessor = LessorId()
        self._proposed: deque[tuple[int, float, Sequence[int]]] = deque()  # checkpoints in flight: number, time, ids
        self._proposed_last: dict[int, int] = {}  # the number of the last checkpoint in flight, by id

    def lead(self, now: float) -> None:
        """Begin to act as the lessor, because this process has applied the entry that names it.

        The existing leases get their deadlines in the next calls of `advance`.
        """
        self.stop()
        if self._lessor != self._leases.lessor:  # for the same lessor, earlier decisions can still take effect
            self._expiring = {}
            self._work = 0
        self._lessor = self._leases.lessor
        self.leading = True
        self._last = now
        self._stalled_until = now
        self._throttled_until = now
        self._checkpoint_at = now + CHECKPOINT_SECONDS
        self._taking_over = iter(list(self._leases.granted))

    def stop(self) -> None:
        self.leading = False
        self._deadlines = {}
        self._heap = []
        self._taking_over = self._checkpointing = iter(())

    def changed(self, changes: Changes, now: float) -> None:
        """Give the leases that a commit has granted their deadlines, and forget the leases that it has ended."""
        for id, ttl in changes.granted.items():
            expiry = self._expiring.pop(id, None)
            if expiry is not None:
                self._work -= expiry.work
            self._deadlines.pop(id, None)  # `advance` skips its stale heap item
            if ttl is not None and self.leading:
                self._set(id, now + ttl)  # perhaps earlier than the deadline of a previous lease with this id

    def throttle(self, seconds: float, now: float) -> None:
        """Pause expiry for THROTTLE times `seconds`, the time that a commit which ended leases took to apply."""
        self._throttled_until = now + THROTTLE * seconds

    def _set(self, id: int, deadline: float) -> None:
        ms = int(deadline * 1000) + 1  # rounded up: never early
        if id not in self._deadlines:
            heapq.heappush(self._heap, ms << 64 | id & _MASK)
        self._deadlines[id] = ms

    def _take_over(self, now: float) -> None:
        """Give the next SLICE leases their first deadline under this lessor.

        A lease gets the remaining time that its checkpoint records or, without one, its full TTL.
        """
        granted = self._leases.granted
        remaining = self._leases.remaining
        for _ in range(SLICE):
            id = next(self._taking_over, None)
            if id is None:
                return
            if id in granted and id not in self._deadlines and id not in self._expiring:
                self._set(id, now + (remaining.get(id) or granted[id]))

    # ---- clients' calls

    def renew(self, id: int, now: float) -> int | None:
        """Restart a lease's TTL. Returns the TTL, or 0 if there is no such lease.

        Returns None if the lease cannot be renewed now: its expiry or a checkpoint is in flight, or a checkpoint must
        be reset first (`needs_reset`).
        """
        ttl = self._leases.granted.get(id)
        if ttl is None:
            return 0
        if id in self._expiring or id in self._leases.remaining or id in self._proposed_last:
            return None
        self._set(id, now + ttl)
        return ttl

    def extend(self, id: int, arrived: float) -> None:
        """Keep a lease for its TTL after the arrival of a renewal that is not answered yet. This promises nothing, so
        it needs neither a confirmed leadership nor the reset of a checkpoint."""
        ttl = self._leases.granted.get(id)
        if ttl is not None and id not in self._expiring and (arrived + ttl) * 1000 > self._deadlines.get(id, 0):
            self._set(id, arrived + ttl)

    def needs_reset(self, id: int) -> bool:
        """Whether a checkpoint records less time than a renewal would promise. It must be reset before the renewal."""
        return id in self._leases.remaining and id not in self._expiring

    def time_left(self, id: int, now: float) -> tuple[int, int]:
        """The remaining and the granted seconds of a lease, or (-1, 0) if there is no such lease."""
        ttl = self._leases.granted.get(id)
        if ttl is None:
            return -1, 0
        deadline = self._deadlines.get(id)
        if id in self._expiring:
            return 0, ttl
        if deadline is None:  # this lessor has not set its deadline yet; it will get this much time
            return self._leases.remaining.get(id) or ttl, ttl
        return max(0, int(deadline / 1000 - now)), ttl

    def expiry(self, id: int) -> int:
        """The lease's deadline in ms, as a sort key.

        A lease that is expiring gets the time of the last `advance`. Any other lease without a deadline, as on a
        follower, gets that time plus the remaining time of its checkpoint or, without one, plus its TTL.
        """
        deadline = self._deadlines.get(id)
        if deadline is not None:
            return deadline
        left = 0 if id in self._expiring else self._leases.remaining.get(id) or self._leases.granted.get(id, 0)
        return int((self._last + left) * 1000)

    # ---- time

    def advance(self, now: float) -> list[int]:
        """Mark the leases that the next log entry should end as expiring, and return their IDs.

        The result has the expiries that must be retried, then leases whose deadline has passed, up to a total of about
        EXPIRE_WORK leases and keys. It is empty just after a stall, and has only retries during a pause. Each call also
        gives a slice of the leases their first deadline under a new lessor.
        """
        if not self.leading:
            return []
        if now - self._last > self._stall_seconds:
            self._stalled_until = now + self._stall_seconds
        self._last = now
        self._take_over(now)
        if now < self._stalled_until:
            return []
        if len(self._heap) > 2 * len(self._deadlines) + SLICE:  # most heap items are stale
            self._heap = [deadline << 64 | id & _MASK for id, deadline in self._deadlines.items()]
            heapq.heapify(self._heap)
        ended, work = self._overdue(now)
        if now < self._throttled_until:
            return ended
        limit = int(now * 1000) << 64  # a heap item is `deadline << 64 | id`, so the items below this are due
        heap = self._heap
        deadlines = self._deadlines
        examined = 0
        while heap and heap[0] < limit and examined < SLICE and self._work < 2 * EXPIRE_WORK:  # limit: two log entries
            examined += 1
            entry = heapq.heappop(heap)
            id = entry & _MASK
            if id >> 63:  # lease IDs are signed
                id -= 1 << 64
            deadline = deadlines.get(id)
            if deadline is None:
                continue  # the lease has ended
            if deadline << 64 >= limit:  # the lease was renewed after this item was pushed
                heapq.heappush(heap, deadline << 64 | id & _MASK)
                continue
            if id not in self._leases.granted:
                del deadlines[id]
                continue
            lease_work = 1 + self._leases.count(id, EXPIRE_WORK)
            if ended and work + lease_work > EXPIRE_WORK:
                heapq.heappush(heap, entry)  # left for the next log entry
                break
            del deadlines[id]
            ended.append(id)
            self._expiring[id] = _Expiry(now, lease_work)
            self._work += lease_work
            work += lease_work
        return ended

    def _overdue(self, now: float) -> tuple[list[int], int]:
        """Retry the expiries that were decided more than `retry_seconds` ago and are not applied.

        Returns the IDs of as many leases as fit into one entry, and the total number of those leases and their keys.
        """
        again: list[int] = []
        work = 0
        for id, (since, lease_work) in self._expiring.items():
            if now - since > self._retry_seconds:
                if again and work + lease_work > EXPIRE_WORK:
                    break
                again.append(id)
                work += lease_work
        for id in again:
            self._expiring[id] = _Expiry(now, self._expiring[id].work)
        return again, work

    def retry_expiries(self, ids: Sequence[int] | None = None) -> None:
        """Retry the expiry of these leases (None: all) at once, because their entry was refused. If that entry is
        applied nevertheless, the second one has no effect."""
        if ids is None:
            ids = list(self._expiring)
        for id in ids:
            if id in self._expiring:
                self._expiring[id] = self._expiring[id]._replace(since=float("-inf"))

    def busy(self, now: float) -> bool:
        """Whether leases may have expired that `advance` can return right now, without waiting for a tick."""
        return self._has_more and now >= self._throttled_until

    def throttled(self, now: float) -> bool:
        """Whether leases may have expired, but must wait for the end of the pause that `throttle` began."""
        return self._has_more and now < self._throttled_until

    @property
    def _has_more(self) -> bool:
        """Whether a deadline in the heap had passed at the last `advance`, and neither a stall nor the limit of two
        entries in flight holds it back."""
        due = bool(self._heap) and self._heap[0] < int(self._last * 1000) << 64
        return due and self._last >= self._stalled_until and self._work < 2 * EXPIRE_WORK

    def checkpoints(self, now: float) -> list[tuple[int, int]]:
        """The ID and the remaining seconds of each long lease that needs a checkpoint now; at most CHECKPOINT_MAX."""
        if not self.leading:
            return []
        if now >= self._checkpoint_at:
            self._checkpoint_at = now + CHECKPOINT_SECONDS
            self._checkpointing = iter(list(self._deadlines))
        due: list[tuple[int, int]] = []
        granted = self._leases.granted
        for id in islice(self._checkpointing, SLICE):
            ttl = granted.get(id, 0)
            deadline = self._deadlines.get(id)
            if ttl > CHECKPOINT_SECONDS and deadline is not None:
                left = int(deadline / 1000 - now)
                if 0 < left < ttl - 1:  # skip a lease that is about to expire, or still has nearly its full TTL
                    due.append((id, left + 1))  # rounded up, so that the lease cannot end early
            if len(due) == CHECKPOINT_MAX:
                break
        return due

    def checkpoints_proposed(self, number: int, ids: Sequence[int], now: float) -> None:
        """Record that checkpoints of these leases are in flight in batch `number`. That blocks their renewal.

        The batch must keep its number, so it must be proposed with `once=True` (cluster/apply/proposer/proposals.py).
        """
        self._proposed.append((number, now, ids))
        self._proposed_last.update(dict.fromkeys(ids, number))

    def batch_applied(self, number: int) -> None:
        """Forget the checkpoints in flight up to batch `number` of this process, which was applied.

        Those in lower batches were applied before it, or never will be.
        """
        while self._proposed and self._proposed[0][0] <= number:
            _, _, ids = self._proposed.popleft()
            for id in ids:
                if self._proposed_last.get(id, 0) <= number:
                    self._proposed_last.pop(id, None)

    def checkpoints_overdue(self, now: float) -> bool:
        """Whether the last checkpoints have been in flight for longer than `retry_seconds`.

        They might be lost. Their leases can be renewed again only when a later batch is applied, so the caller should
        propose one.
        """
        return self.leading and bool(self._proposed) and now - self._proposed[-1][1] > self._retry_seconds
