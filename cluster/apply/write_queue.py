"""Shares the log fairly among the clients of this member.

    a write ──▶ its lane's window has room, and no one waits ──▶ proposed
            └─▶ its client's queue ──the window has room──▶ in the scheduler's order, by estimated cost

Every member applies an entry at once and in the log's order, so a write waits for all that were proposed before it.
Fairness is therefore only possible before the proposal: a *window* bounds the estimated cost of this member's writes in
flight, and the others wait here. There are two lanes with a window each. A transaction that reads ranges costs as much
as it reads keys, and one that exceeds its window goes alone. Other writes cost what their requests bring with them,
and never wait for the first kind here. Costs only order the proposals, so they need not be the same on every member.

All clients wait while such a transaction is applied. So the requests that arrived meanwhile go before the next one, for
up to two ticks. Otherwise each step of a request (its read index, its entry) would wait for another transaction.

A waiting write has not been proposed, so any error is definite. Requests in flight have no order (docs/protocol.md).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from cluster.apply.calls.builder import Calls
from cluster.apply.calls.clients import Client
from cluster.apply.reads.long_reads import REQUEST_BYTES
from cluster.apply.reads.reader import SMALL_BYTES
from cluster.apply.session.builder import Session
from cluster.apply.session.callers import Caller
from cluster.scheduler import Scheduler, Share
from kvorum import errors, wire
from storage.engine.rocks_errors import StoreDamaged
from storage.proposal_format import RESULT_COSTS
from storage.row_keys import exclusive_end
from storage.state.costs import returns_first_keys
from storage.state.ops import Get, Op, Txn

WINDOW = 4096
"""The cost of each lane's writes in flight. A write costs 1, and so do COST_BYTES of it and each key in its ranges."""
COST_BYTES: Final = 2048
RANGE_COST: Final = 32

COUNT_COST: Final = 256
"""The most that counting a range costs. It scans only the keys at its ends."""

Ranges = list[tuple[bytes, bytes, int, int]]
"""The key, the range end and the revision of each, and how many of its keys are read at most."""


def ranges_read(op: Op, found: Ranges) -> Ranges:
    """Add the ranges that either branch of a transaction compares or reads to `found`, and return it."""
    if isinstance(op, Txn):
        for compare in op.compare:
            if compare.range_end:
                found.append((compare.key, compare.range_end, 0, WINDOW))
        for each in op.success:
            ranges_read(each, found)
        for each in op.failure:
            ranges_read(each, found)
    elif isinstance(op, Get) and op.range_end:
        keys_max = 0 if op.count_only else op.limit if returns_first_keys(op) else WINDOW
        found.append((op.key, op.range_end, op.revision, keys_max))
    return found


class Write:
    """An admitted write. `session` is the session record that covers it."""

    def __init__(self, caller: Caller, payload: bytes, session: wire.Record | None, ranges: Ranges | None) -> None:
        self.caller, self.payload, self.session, self.ranges = caller, payload, session, ranges
        self.tick = 0


class _Queue(Share):
    """One client's waiting writes in one lane. `memory` is their share of the process's budget."""

    def __init__(self, connection: Share, client: Client) -> None:
        super().__init__(connection)
        self.memory = Share(client.share)
        self.writes: deque[Write] = deque()


class _Lane:
    def __init__(self, clock: Callable[[], float]) -> None:
        self.order = Scheduler(clock, 0)
        self.queues: dict[Client, _Queue] = {}
        self.unproposed = 0  # the cost of the writes that have passed, until their entries are made


class WriteQueue:
    def __init__(self, session: Session, calls: Calls) -> None:
        self._keyspace, self._raft, self._metrics = session.keyspace, session.raft, session.metrics
        self._timeout_ticks, self._clock = session.timeout_ticks, session.clock
        self._scheduler, self._clients, self._replies = calls.scheduler, calls.clients, calls.replies
        self._plain, self._ranged = _Lane(session.clock), _Lane(session.clock)
        self.waiting = 0
        self.gives_way = False
        """The ranged lane waits for other requests, after a write that filled its window."""
        self._in_flight_at = 0  # the last tick in which that write was in flight
        calls.clients.on_forget.append(self._forget)

    def passes(self, count: int, size: int) -> bool:
        """Whether so many writes of the plain lane can be proposed at once. If so, they are counted."""
        if self._plain.order.busy or self._plain_load() >= WINDOW:
            return False
        self._plain.unproposed += count + size // COST_BYTES
        return True

    def _plain_load(self) -> int:
        proposals = self._raft.proposals
        return proposals.requests + proposals.bytes // COST_BYTES + self._plain.unproposed

    def add(self, write: Write) -> None:
        """Let a write wait, or refuse it if its client has no room."""
        client, lane = self._clients.of(write.caller), self._ranged if write.ranges else self._plain
        queue = lane.queues.get(client)
        if queue is None:
            queue = lane.queues[client] = _Queue(lane.order.connect(client.account), client)
        if queue.memory.held > SMALL_BYTES and not self._scheduler.has_room(queue.memory):
            self._metrics.refused.add()
            self._replies.fail(write.caller, errors.TooManyRequests())
            return
        write.tick = self._raft.ticks
        queue.writes.append(write)
        queue.memory.hold(REQUEST_BYTES + len(write.payload))
        self.waiting += 1
        lane.order.wake(queue)

    def check_way(self, *, has_requests: bool) -> None:
        """Call at the start of each turn while `gives_way`. `has_requests`: some are new, or await a read index."""
        raft = self._raft
        if raft.proposals.range_cost:
            self._in_flight_at = raft.ticks
        elif not (has_requests or len(raft.proposals)) or raft.ticks >= self._in_flight_at + 2:
            self.gives_way = False

    def release(self) -> list[Write]:
        """Remove and return the writes that fit into the windows. The caller proposes them, and all that passed."""
        released: list[Write] = []
        if self.waiting:
            self._release(self._plain, WINDOW - self._plain_load(), released)
            if self._ranged.order.busy and not self.gives_way:
                self._release(self._ranged, WINDOW - self._raft.proposals.range_cost, released)
        if released:
            self._metrics.write_queue_seconds.observe(self._clock() - min([one.caller.arrived for one in released]))
        self._plain.unproposed = 0
        return released

    def _release(self, lane: _Lane, room: int, released: list[Write]) -> None:
        while room > 0 and lane.order.busy:
            queue, cost = lane.order.pop(), 0
            assert isinstance(queue, _Queue)
            if queue.writes:
                write = queue.writes.popleft()
                self._remove(queue, write)
                released.append(write)
                if write.ranges:
                    write.caller.range_cost = self._range_cost(write.ranges)
                    self.gives_way |= write.caller.range_cost >= WINDOW
                cost = 1 + len(write.payload) // COST_BYTES + write.caller.range_cost
            lane.order.charge(queue, cost, bool(queue.writes))
            room -= cost

    def _range_cost(self, ranges: Ranges) -> int:
        """It is not worth counting beyond WINDOW. The size of a range in the past is unknown."""
        cost, by_result = 0, self._raft.features.level() >= RESULT_COSTS
        for key, end, revision, keys_max in ranges:
            try:
                count = None if revision > 0 else self._keyspace.key_counts.count(key, exclusive_end(key, end))
            except StoreDamaged:  # applying the write reports it
                count = None
            if count is not None and by_result:
                count = min(count, keys_max + COUNT_COST)
            cost += RANGE_COST + (WINDOW if count is None else count)
            if cost >= WINDOW:
                break
        return cost

    def _remove(self, queue: _Queue, write: Write) -> None:
        queue.memory.hold(-REQUEST_BYTES - len(write.payload))
        self.waiting -= 1

    def tick(self, *, cut_off: bool) -> None:
        """Fail the writes that have waited too long and, on a member that is `cut_off`, those that can be resent."""
        if not self.waiting:
            return
        limit = self._raft.ticks - self._timeout_ticks
        error = errors.TooManyRequests if self._raft.status.leader else errors.NoLeader
        for queue in [*self._plain.queues.values(), *self._ranged.queues.values()]:
            if queue.writes and (cut_off or queue.writes[0].tick <= limit):
                writes, queue.writes = queue.writes, deque()
                for write in writes:
                    if write.tick <= limit or (cut_off and write.caller.resendable):
                        self._remove(queue, write)
                        self._metrics.proposals_failed.add()
                        self._replies.fail(write.caller, error())
                    else:
                        queue.writes.append(write)

    def _forget(self, client: Client) -> None:
        for lane in (self._plain, self._ranged):
            if lane.queues.pop(client, None) is not None:
                lane.order.disconnect(client.account)
