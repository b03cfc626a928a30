"""Shares the log fairly among the clients of this member.

    a write ──▶ its lane has room, and no one waits ──▶ an entry (cluster/apply/entries.py) ──▶ applied, and measured
            └─▶ its client's queue ──in the order of the costs so far──┘

Every member applies an entry at once and in the log's order, so a write waits for all that were proposed before it.
Fairness is therefore only possible before the proposal: a *window* bounds the cost of this member's writes in flight,
and the others wait here. A write costs its operations and bytes, or what the client's last such writes took to apply if
that was more. Costs only order the proposals, so they need not be the same on every member.

A *ranged* write compares, reads or deletes a range, or ends a lease. Its request does not show whether it takes
microseconds or a second, so such writes have a lane of their own with only a few entries in flight. If they are far
more expensive than their client's last ones, the store ends their entry early (storage/mvcc/limits.py), and the rest
returns here with the measured cost.

A waiting write is in no entry that can still be applied, so any error is definite. Requests in flight have no order
(docs/protocol.md).
"""

from __future__ import annotations

from collections import deque

from cluster.apply import entries
from cluster.apply.calls.builder import Calls
from cluster.apply.calls.clients import Client
from cluster.apply.entries import COST_BYTES, COST_SECONDS, Entries
from cluster.apply.session.builder import Session
from cluster.apply.session.callers import Caller, Write
from cluster.scheduler import Scheduler, Share
from cluster.serving.budget import ITEM_BYTES
from kvorum import errors
from storage.mvcc import limits
from storage.state.ops import Delete, Get, Op, Txn

SHORT_OPERATIONS = 16
"""A client's writes with more operations have a queue of their own, so that its short ones do not wait for them."""


def operations_of(op: Op) -> int:
    """Of the longer branch."""
    if not isinstance(op, Txn):
        return 1
    success, failure = [sum([operations_of(each) for each in branch]) for branch in (op.success, op.failure)]
    return max(1, len(op.compare) + max(success, failure))


def is_ranged(op: Op) -> bool:
    if isinstance(op, Txn):
        return any(each.range_end for each in op.compare) or any(is_ranged(each) for each in op.success + op.failure)
    return (isinstance(op, Get) and bool(op.range_end)) or (isinstance(op, Delete) and bool(op.range_end))


class _Queue(Share):
    """One client's waiting writes of one kind, and the recent cost of one of their operations."""

    def __init__(self, order: Scheduler, client: Client) -> None:
        super().__init__(order.connect(client.account))
        self.order, self.client = order, client
        self.writes: deque[Write] = deque()
        self.operation_cost = 0.0

    def cost(self, write: Write) -> int:
        return max(write.operations + len(write.payload) // COST_BYTES, int(write.operations * self.operation_cost))


class WriteQueue:
    def __init__(self, session: Session, calls: Calls) -> None:
        self._keyspace, self._raft, self._metrics = session.keyspace, session.raft, session.metrics
        self._timeout_ticks, self._clock = session.timeout_ticks, session.clock
        self._budget, self._clients, self._replies = calls.budget, calls.clients, calls.replies
        self._entries = Entries(session.raft)
        self._plain, self._ranged = Scheduler(session.clock), Scheduler(session.clock)
        self._queues: list[dict[Client, _Queue]] = [{}, {}, {}]  # short, long and ranged writes
        self.waiting = 0
        calls.clients.on_forget.append(self._forget)

    # ---- arrival

    @property
    def is_open(self) -> bool:
        """Whether a plain write can be proposed at once."""
        return not self._plain.busy and self._entries.has_room(False)

    def add_batch(self, batch: bytes, callers: list[Caller]) -> None:
        """Propose encoded writes that do not wait."""
        self._entries.add_batch(batch, callers)

    def add(self, write: Write) -> None:
        """Propose a write, or let it wait. Raises TooManyRequests."""
        queue = self._queue(write)
        holder, write.tick = queue.client.holder, self._raft.ticks
        is_next = not (queue.writes or queue.order.busy) and self._budget.keeps_up(holder)
        if is_next and self._entries.has_room(write.is_ranged):
            self._propose(write, queue.cost(write))
        elif self._budget.admits_request(holder):
            queue.writes.append(write)
            self._count(queue, write, 1)
            queue.order.wake(queue)
        else:
            raise errors.TooManyRequests

    def _queue(self, write: Write) -> _Queue:
        client = self._clients.of(write.caller)
        queues = self._queues[2 if write.is_ranged else int(write.operations > SHORT_OPERATIONS)]
        queue = queues.get(client)
        if queue is None:
            queue = queues[client] = _Queue(self._ranged if write.is_ranged else self._plain, client)
        return queue

    def _count(self, queue: _Queue, write: Write, change: int) -> None:
        queue.client.holder.add_requests(change * (ITEM_BYTES + len(write.payload)))
        self.waiting += change

    # ---- proposing

    def propose(self) -> None:
        """Propose the writes of this turn, and the waiting ones that have room."""
        if self.waiting:
            arrived = min(self._release(self._plain, False), self._release(self._ranged, True))
            if arrived < float("inf"):
                self._metrics.write_queue_seconds.observe(self._clock() - arrived)
        self._entries.propose()

    def _release(self, order: Scheduler, ranged: bool) -> float:
        """Returns when the oldest of the released writes arrived. A client that does not read waits for a tick."""
        arrived = float("inf")
        while order.busy and self._entries.has_room(ranged):
            queue = order.pop()
            assert isinstance(queue, _Queue)
            if not (queue.writes and self._budget.keeps_up(queue.client.holder)):
                order.charge(queue, 0, False)
                continue
            write = queue.writes.popleft()
            cost, arrived = queue.cost(write), min(arrived, write.caller.arrived)
            self._count(queue, write, -1)
            order.charge(queue, cost, bool(queue.writes))
            self._propose(write, cost)
        return arrived

    def _propose(self, write: Write, cost: int) -> None:
        if self._keyspace.auth.on and write.caller.principal is None:  # auth was enabled while it waited
            self._replies.fail(write.caller, errors.UserEmpty())
        else:
            self._entries.add(write, cost)

    # ---- after an entry was applied

    def charge(self, callers: list[Caller], writes: dict[int, Write], seconds: float, costs: dict[int, int]) -> None:
        """Divide the time that these callers' records took, by their operations and by the store's `costs`. Like
        `writes`, those are by the index of the caller."""
        weight = limits.KEY_BYTES * (len(callers) - len(writes)) + sum(costs.values())
        for index, one in writes.items():
            weight += limits.KEY_BYTES * (one.operations if index < len(callers) else 1)
        each = seconds / max(weight, 1)
        for at, caller in enumerate(callers):
            if not caller.identity:
                continue
            write, stored = writes.get(at), costs.get(at, 0)
            taken = each * (stored + limits.KEY_BYTES * (1 if write is None else write.operations))
            self._clients.of(caller).share.seconds += taken
            if write is not None:
                # The second term keeps an entry below the cost at which the store would end it.
                cost = max(taken / COST_SECONDS, entries.ENTRY_COST * stored / limits.ENTRY_BYTES) / write.operations
                queue = self._queue(write)
                queue.operation_cost = max(cost, (queue.operation_cost + cost) / 2)

    def put_back(self, writes: list[Write]) -> None:
        """Their entry has ended before them."""
        for write in reversed(writes):
            queue = self._queue(write)
            queue.writes.appendleft(write)
            self._count(queue, write, 1)
            queue.order.wake(queue)

    # ---- time

    def tick(self, *, cut_off: bool) -> None:
        """Fail the writes that have waited too long and, on a member that is `cut_off`, those that can be resent."""
        if not self.waiting:
            return
        limit = self._raft.ticks - self._timeout_ticks
        error = errors.TooManyRequests if self._raft.status.leader else errors.NoLeader
        for queue in [queue for queues in self._queues for queue in queues.values() if queue.writes]:
            queue.order.wake(queue)
            if cut_off or queue.writes[0].tick <= limit:
                writes, queue.writes = queue.writes, deque()
                for write in writes:
                    if write.tick <= limit or (cut_off and write.caller.resendable):
                        self._count(queue, write, -1)
                        self._metrics.proposals_failed.add()
                        self._replies.fail(write.caller, error())
                    else:
                        queue.writes.append(write)

    def _forget(self, client: Client) -> None:
        for queues in self._queues:
            queue = queues.pop(client, None)
            if queue is not None:
                queue.order.disconnect(client.account)
