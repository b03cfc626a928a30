"""Reads that wait until this member can serve them: linearizable reads, and after a restart all reads.

    linearizable ──▶ arrived ──one request for all──▶ requested ──leader confirms──▶ confirmed ──applied──▶ served
                        ▲                               │
                        └── failed, or raft restarted ───┘ the next request has a new context

A read index confirms only reads that arrived before it was requested. Each request has its own context, so a late
response to an earlier request cannot confirm a later one (etcd #20418). If the members are near, one request is in
flight at a time, and the reads that arrive meanwhile share the next one. So the busier a node is, the more reads share
a request. If they are distant, that would cost up to a second round trip, so requests overlap. Only this choice depends
on a clock.

A request without a response is *overtaken* by the next one, at the latest after an election timeout. Its reads accept
the response to it or to any later request, so a leader also serves them if its round trips are longer than that.

A process that has just started opens the store as of the last flush, which can be older than what the node has revealed
before. So it serves no reads, not even serializable ones, until one read index is confirmed and applied. Without a
leader, `end_recovery` ends this wait, because serializable reads must work without a quorum
(cluster/apply/reads/recovery.py).

**A single-member cluster needs no read index.** Its store has every acknowledged write, because only this process
responds to clients, and only after it has applied their requests. Raft reports when this state begins (Status.alone),
and the store must have applied everything that was committed until then. Raft reports it only after this process has
confirmed that the store has no other member either. From then on raft ignores all peers, including removed members that
are unaware of their removal. So only this process can request a membership change. Once it has, it uses read indexes
until it is restarted.

Every wait ends. A member that is partitioned, or whose disk hangs, may never apply the confirmed index, so `expire`
removes reads by age, whatever they wait for. Pure.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from cluster.apply.proposer.callers import Caller

DISTANT_SECONDS: Final = 0.001
"""The round trip time from which the members count as distant, so that read index requests may overlap.

They are distant if no request of the last RECENT_SECONDS was faster. The fastest request is used because, unlike the
mean, it hardly slows down under load.
"""
RECENT_SECONDS: Final = 2.0
OVERLAP: Final = 32
"""The threshold for sending a read index request while another is in flight: at least 1 in this many waiting reads must
have arrived since the last request.

This bounds the number of requests in a round trip.
"""


class Read(NamedTuple):
    """A waiting read. `arrived` is the tick in which it arrived."""

    caller: Caller
    payload: bytes
    arrived: int


class _Request(NamedTuple):
    """A request for a read index, and the reads that it is for. `sent` is a tick, and `sent_at` the clock's time."""

    context: int
    reads: list[Read]
    sent: int
    sent_at: float = 0.0
    bound: int = 0
    """An upper bound of the read index, once the leader is confirmed; 0 until then."""


class PendingReads:
    """All waiting reads, in lists by what they wait for. `clock` counts seconds."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.recovering = True
        """Whether the store can still be older than what this node revealed before its restart."""
        self.wants_index = True
        """Whether a read index is to be requested even if no read waits (cluster/apply/readiness.py)."""
        self.applied_request_at = -(1 << 30)
        """The tick in which the newest request was sent whose read index has been applied. The store is that recent."""
        self.waiting = 0
        """The number of waiting reads."""
        self._clock = clock
        self._near_at = -math.inf  # when a request last took less than DISTANT_SECONDS
        self._is_distant = False
        self._context = 0
        self._arrived: list[Read] = []
        self._serializable: list[Read] = []  # wait for the end of the recovery
        self._in_flight: _Request | None = None
        self._overtaken: list[_Request] = []  # oldest first; each has reads
        self._confirmed: deque[tuple[int, _Request]] = deque()  # by index

    def add(self, read: Read, *, serializable: bool = False) -> None:
        """Let a read wait for a read index or, if it is `serializable`, only until `recovering` has ended."""
        self.waiting += 1
        (self._serializable if serializable else self._arrived).append(read)

    def start_request(self, now: int) -> int | None:
        """Begin a request for all reads that have arrived. Returns its context, or None if no request is needed now."""
        if self._in_flight is not None:
            # Overlap it with a second request only if the members are distant, and enough reads have arrived since.
            if not (self._is_distant and self._arrived and len(self._arrived) * OVERLAP >= self.waiting):
                return None
            self.retry_request(now)
        if not (self._arrived or self._overtaken or (self.wants_index and not self._confirmed)):
            return None
        self._context += 1
        self._in_flight = _Request(self._context, self._arrived, now, self._clock())
        self._arrived = []
        return self._context

    def confirmed(self, context: int, upto: int) -> None:
        """Record the read index `upto` for request `context` and for the overtaken requests before it.

        Their reads can be served once that entry is applied.
        """
        while self._overtaken and self._overtaken[0].context <= context:
            self._await_index(self._overtaken.pop(0), upto)
        request = self._in_flight
        if request is not None and request.context == context:
            self._in_flight = None
            self._await_index(request, upto)

    def _await_index(self, request: _Request, upto: int) -> None:
        """Let a confirmed request wait until entry `upto` is applied.

        Its round trip also updates whether the members count as distant.
        """
        now = self._clock()
        if now - request.sent_at < DISTANT_SECONDS:
            self._near_at = now
        self._is_distant = now - self._near_at > RECENT_SECONDS
        at = len(self._confirmed)  # normally a later request has a higher index
        while at and self._confirmed[at - 1][0] > upto:
            at -= 1
        self._confirmed.insert(at, (upto, request))

    def delayed(self, context: int, bound: int) -> None:
        """Record that the read index of request `context`, and of earlier overtaken ones, will be at most `bound`.

        Raft reports this when leadership is confirmed, but the read index waits for a follower's disk. The bound
        suffices to serve lease renewals. The request then counts as overtaken, so that another can start and get a
        bound for later renewals.
        """
        if self._in_flight is not None and self._in_flight.context == context:
            self.retry_request(self._in_flight.sent)
        for at, request in enumerate(self._overtaken):
            if request.context <= context and not request.bound:
                self._overtaken[at] = request._replace(bound=bound)

    def failed(self, context: int) -> None:
        """Handle the failure of request `context`: its reads wait for the next request."""
        request = self._in_flight
        if request is not None and request.context == context:
            self._in_flight = None
            self._arrived[:0] = request.reads

    def retry_request(self, sent_before: int | None = None) -> None:
        """Stop waiting for the request in flight, so that another can start.

        With `sent_before`, this happens only if it was sent at or before that tick, and it counts as overtaken.
        Without, it counts as failed.
        """
        request = self._in_flight
        if request is None:
            return
        if sent_before is None:
            self.failed(request.context)
        elif request.sent <= sent_before:
            self._in_flight = None
            if request.reads:
                self._overtaken.append(request)

    def pop_ready(self, applied: int) -> list[Read]:
        """Remove and return the reads that can be served, given that the store has applied entry `applied`."""
        if not self._confirmed and (self.recovering or not self._serializable):
            return []
        ready: list[Read] = []
        while self._confirmed and self._confirmed[0][0] <= applied:
            request = self._confirmed.popleft()[1]
            ready += request.reads
            self.applied_request_at = max(self.applied_request_at, request.sent)
            self.end_recovery()
        if self._serializable and not self.recovering:
            ready += self._serializable
            self._serializable = []
        self.waiting -= len(ready)
        return ready

    def confirmed_upto(self, index: int) -> list[Read]:
        """The waiting reads whose read index is known to be at most `index`. They are not removed."""
        requests = [request for upto, request in self._confirmed if upto <= index]
        requests += [request for request in self._overtaken if 0 < request.bound <= index]
        return [read for request in requests for read in request.reads]

    def end_recovery(self) -> None:
        self.recovering = False

    def expire(self, limit: int) -> list[Read]:
        """Remove and return the reads that arrived at or before tick `limit`."""
        lists = [reads for reads in self._lists() if reads and reads[0].arrived <= limit]  # the first one is the oldest
        return self._remove(lists, lambda read: read.arrived <= limit)

    def remove(self, ids: dict[bytes, set[int]]) -> list[Read]:
        """Remove and return the reads of these calls. `ids` has the call IDs by the identity of their connection."""
        return self._remove(self._lists(), lambda read: read.caller.id in ids.get(read.caller.identity, ()))

    def _lists(self) -> list[list[Read]]:
        request = self._in_flight.reads if self._in_flight is not None else []
        overtaken = [earlier.reads for earlier in self._overtaken]
        return [
            self._arrived,
            self._serializable,
            *overtaken,
            request,
            *[confirmed.reads for _, confirmed in self._confirmed],
        ]

    def _remove(self, lists: list[list[Read]], matches: Callable[[Read], bool]) -> list[Read]:
        removed: list[Read] = []
        for reads in lists:
            removed += [read for read in reads if matches(read)]
            reads[:] = [read for read in reads if not matches(read)]
        if removed:
            self.waiting -= len(removed)
            self._overtaken = [request for request in self._overtaken if request.reads]
            first = list(self._confirmed)[:1] if self.recovering else []  # the recovery still needs this index
            self._confirmed = deque([confirmed for confirmed in self._confirmed if confirmed[1].reads] or first)
        return removed
